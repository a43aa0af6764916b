//! Uses all features together, and checks the fate of every copy of every message.
//!
//! After each log entry, the test reads the content of all queues and topics. It must be able to justify each copy that has
//! left or has not arrived, from its own requests and from the settings. It does not ask the state machine for the cause.

mod actions;
mod drain;
mod host;
mod message;
mod oracle;
mod routes;
mod snapshot;

use host::Host;
use quorate_fuzz::Effort;
use quorate_machine::Cause;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const ACTIONS: usize = 100;

/// Returns the names of the settings and causes that have occurred.
fn run(seed: u64) -> BTreeSet<String> {
    let mut host = Host::new(seed);
    host.set_up();

    for _ in 0..ACTIONS {
        host.act();
    }

    host.drain();
    std::mem::take(&mut host.probes)
}

#[test]
fn rule_1_every_message_arrives_or_has_a_cause_that_its_user_chose() {
    if Effort::current() == Effort::Quick {
        return (0..15).map(run).for_each(drop);
    }

    let settings = quorate_topology::table::ALL.iter().map(|setting| setting.key);
    let mut missing = Vec::from_iter(settings.chain(Cause::ALL.map(Cause::code)));

    // A rare cause can need more than the first seeds.
    for seed in 0..300 {
        if seed < 100 || !missing.is_empty() {
            let probes = run(seed);
            missing.retain(|name| !probes.contains(*name));
        }
    }
    assert_eq!(missing, [""; 0], "never occurred");
}

#[test]
fn higher_limit_of_a_stream_keeps_no_trimmed_message_on_disk() {
    run(1_349_799_070);
}

#[test]
fn unbound_reader_may_lose_the_messages_of_a_deleted_stream() {
    run(2_664_658_739);
}

#[test]
fn purge_of_the_last_delayed_messages_ends_an_unused_topic() {
    run(2_664_662_980);
}

#[test]
fn size_limit_drops_the_first_dead_letter_before_later_ones_end_by_age() {
    run(2_664_670_369);
}

#[test]
fn queue_or_stream_that_took_an_attempt_skips_its_retry_on_every_path() {
    run(2_664_674_610);
    run(2_664_693_062);
}

/// `SEED` chooses the first seed.
#[test]
#[ignore = "takes ten minutes"]
#[expect(clippy::disallowed_methods, reason = "the clock only decides how many seeds run")]
fn fresh_seeds() {
    let first =
        std::env::var("SEED").map_or_else(|_| rand::random::<u32>().into(), |seed| seed.parse().unwrap());
    let started = Instant::now();

    let count = (first..).take_while(|_| started.elapsed() < Duration::from_secs(600)).map(run).count();
    println!("{count} seeds from {first} have passed");
}
