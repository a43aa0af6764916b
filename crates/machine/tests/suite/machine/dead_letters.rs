//! Tests of the dead letters that a queue retains.

use crate::common::{self, Driver, VHOST, bind, bind_from, queue_name, selector, topic};
use quorate_machine::{Answer, DeadLetterRange, DeathReason, Declare, Op, Start, Verdict, VhostOp};
use quorate_topology::{AppliedPolicies, Declaration, QueueConfig, Settings};
use quorate_types::{Limits, SessionId};
use std::time::Duration;

/// Creates 20 dead letters, each in its own block, with a budget of 4 transitions per entry. They stay in queue
/// `s`, or wait in queue `triage` if `use_topic` is set.
fn twenty_dead_letters(use_topic: bool) -> (Driver, SessionId) {
    let mut driver = Driver::with_limits(VHOST, Limits { transitions_max: 4, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    driver.create_topic(session, "failed");
    driver.subscribe(session, "triage", "failed", "#");
    let config = QueueConfig { dead_letter_topic: use_topic.then(|| topic("failed")), ..Default::default() };
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, bind("t", "s", "#"));
    let (consumer, _) = driver.attach(session, 1, "s", 100);
    for position in 0..20 {
        driver.time += 1;
        driver.publish(session, "t", &[("a", 1)]);
        driver.settle(consumer, position, position, 1, Verdict::Reject);
        driver.move_dead_letters();
    }
    (driver, session)
}

/// Repeats an operation with the remaining range until it is complete. Returns the number of messages.
fn run_in_steps(
    driver: &mut Driver,
    session: SessionId,
    op: fn(Vec<DeadLetterRange>) -> Op,
    last: u64,
) -> u64 {
    let (mut range, mut total) = (DeadLetterRange { first: 0, last }, 0);
    for _ in 0..20 {
        let (reply, _) = driver.run(session, op(vec![range]));
        driver.check();
        let Ok(Answer::DeadLetters { messages, remaining }) = reply else { panic!("{reply:?}") };
        total += messages;
        let Some(remaining) = remaining else { return total };
        range = remaining;
    }
    panic!("the work must depend on the number of dead letters, not on the width of the range");
}

/// Lets one message fail for each reason, and returns the reasons for which it is then a dead letter of its queue.
fn surviving_reasons(queue_type: &str, own: &Settings, policy: &Settings) -> Vec<DeathReason> {
    let causes = [
        (DeathReason::MaxAttempts, Settings::new().delivery_limit(0), Some(Verdict::Nack)),
        (DeathReason::Rejected, Settings::new(), Some(Verdict::Reject)),
        (DeathReason::Expired, Settings::new().message_ttl(Duration::from_millis(1)), None),
        (DeathReason::BacklogFull, Settings::new().max_length(0).overflow("drop-head"), None),
    ];

    let surviving = causes.into_iter().filter(|(_, settings, verdict)| {
        let (mut driver, session) = Driver::vhost();
        let policies = AppliedPolicies { definition: policy.clone(), ..AppliedPolicies::default() };
        let declaration = Declaration::new(&settings.changed_by(own).queue_type(queue_type));
        driver.create_topic(session, "t");
        driver.run_ok(session, Declare::queue(queue_name("s"), Declaration { policies, ..declaration }));
        driver.run_ok(session, bind("t", "s", "#"));

        driver.publish(session, "t", &[("a", 1)]);
        if let Some(verdict) = *verdict {
            let (consumer, _) = driver.attach(session, 1, "s", 1);
            driver.settle(consumer, 0, 0, 1, verdict);
        }
        driver.advance(10);
        driver.queue("s").stats.counters.dead == 1
    });
    surviving.map(|(reason, ..)| reason).collect()
}

#[test]
fn failed_message_has_one_rule_in_every_type_of_queue() {
    use DeathReason::{BacklogFull, Expired, MaxAttempts, Rejected};
    let none = Settings::new();

    for queue_type in ["standard", "classic", "quorum"] {
        let by_default =
            if queue_type == "standard" { vec![MaxAttempts, Rejected] } else { vec![MaxAttempts] };
        let cases = [
            (none.clone(), by_default),
            (none.clone().keep_rejected(true), vec![MaxAttempts, Rejected]),
            (none.clone().keep_rejected(false), vec![MaxAttempts]),
            (none.clone().keep_rejected(true).dead_letter_messages_max(0), vec![]),
            (none.clone().dead_letter_age(Duration::from_millis(5)), vec![]),
            (none.clone().dead_letter_exchange("failed"), vec![MaxAttempts, Rejected, Expired, BacklogFull]),
        ];

        for (settings, expected) in cases {
            assert_eq!(
                surviving_reasons(queue_type, &settings, &none),
                expected,
                "{queue_type}: {settings:?}"
            );
            assert_eq!(
                surviving_reasons(queue_type, &none, &settings),
                expected,
                "{queue_type}: {settings:?}"
            );
        }
    }
}

#[test]
fn one_wide_range_selects_exactly_the_dead_letters_up_to_its_end() {
    for (use_topic, op) in [
        (false, (|numbers| common::redrive(queue_name("s"), numbers)) as fn(_) -> _),
        (false, |numbers| common::discard(queue_name("s"), numbers)),
        (true, |positions| common::redrive_to_origin(queue_name("triage"), positions)),
        (true, |positions| common::discard_queued(queue_name("triage"), positions)),
    ] {
        let (mut driver, session) = twenty_dead_letters(use_topic);
        let left = |driver: &Driver| {
            driver.queue("s").stats.counters.dead + driver.queue("triage").stats.counters.ready
        };
        assert_eq!((run_in_steps(&mut driver, session, op, 14), left(&driver)), (15, 5));
        assert_eq!(run_in_steps(&mut driver, session, op, 14), 0, "the remaining five are above the range");
        assert_eq!((run_in_steps(&mut driver, session, op, 1 << 40), left(&driver)), (5, 0));
    }
}

#[test]
fn seek_removes_dead_letters_of_messages_that_were_routed_twice() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    driver.publish(session, "t", &[("a", 5)]);
    driver.run_ok(
        session,
        VhostOp::Unbind { topic: topic("t"), queue: queue_name("s"), selector: selector("#") },
    );
    driver.run_ok(session, bind_from("t", "s", &["#"], Start::Offset(0)));
    // Offsets 0 to 4 are now at positions 0 to 4, and again at positions 5 to 9.
    let (consumer, _) = driver.attach(session, 1, "s", 10);
    driver.settle(consumer, 0, 4, 1, Verdict::Reject);
    driver.settle(consumer, 6, 6, 1, Verdict::Reject);
    assert_eq!(driver.queue("s").stats.counters.dead, 6);
    driver.run_ok(session, VhostOp::Seek { queue: queue_name("s"), to: Start::Offset(3) });
    assert_eq!(driver.queue("s").stats.counters.dead, 4, "offsets 3 and 4 are delivered again");
    driver.check();
}
