//! Uses all features together, and checks the fate of every copy of every message.
//!
//! After each log entry, the test reads the content of all queues and topics. It must be able to justify each copy that has
//! left or has not arrived, from its own requests and from the settings. It does not ask the state machine for the cause.

mod actions;
mod cycle;
mod drain;
mod host;
mod message;
mod oracle;
mod publishes;
mod routes;
mod snapshot;

use host::Host;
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
    (0..15).map(run).for_each(drop);
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn fates_are_right_with_every_setting_and_every_cause() {
    let settings = quorate_topology::table::ALL.iter().map(|setting| setting.key);
    let mut missing = Vec::from_iter(settings.chain(Cause::ALL.map(Cause::code)));

    // A rare cause can need more than the first seeds.
    for seed in 0..1_000 {
        if seed < 100 || !missing.is_empty() {
            let probes = run(seed);
            missing.retain(|name| !probes.contains(*name));
        }
    }
    assert_eq!(missing, [""; 0], "never occurred");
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
