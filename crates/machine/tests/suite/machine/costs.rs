//! Tests of the estimates of memory and of routing, by which nodes keep one client from harming others.

use crate::common::{Driver, bind, bind_from, delete_queue, identity, queue_name, reason};
use quorate_machine::{ConsumerIdentity, ConsumerMode, Growth, Settlement, Start, Verdict, VhostOp};
use quorate_types::{ConsumerId, Reason};

#[test]
fn footprint_follows_objects_and_declaring_them_again_is_free() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    let empty = driver.machine.footprint().object_bytes;
    driver.subscribe(session, "s", "t", "#");

    let long_pattern = bind("t", "s", &["*"; 100].join("."));
    let before = driver.machine.footprint().object_bytes;
    let Growth::Objects(bytes @ 10_000..) = driver.machine.growth(&long_pattern) else { panic!("too cheap") };
    driver.run_ok(session, long_pattern.clone());
    assert_eq!(driver.machine.footprint().object_bytes, before + bytes);
    assert_eq!(driver.reloaded().footprint().object_bytes, before + bytes);
    assert_eq!(driver.machine.growth(&long_pattern), Growth::None);

    driver.run_ok(session, delete_queue("s"));
    assert_eq!(driver.machine.footprint().object_bytes, empty);
}

#[test]
fn long_patterns_with_few_wildcards_are_limited_too() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");

    for wildcards in ["*.*", "#"] {
        let patterns =
            Vec::from_iter((0..1_000).map(|number| format!("{wildcards}.{}{number}", "a.".repeat(60))));
        let patterns = Vec::from_iter(patterns.iter().map(String::as_str));
        let (reply, _) = driver.run(session, bind_from("t", "s", &patterns, Start::Latest));

        assert_eq!(reason(&reply), Some(Reason::LimitReached), "{wildcards}");
    }
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn bound_of_a_publish_covers_all_patterns_that_are_accepted() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");

    let pattern = |number: u32| {
        Vec::from_iter((0..30).map(|bit| if number >> bit & 1 == 1 { "a.*.#" } else { "a.#" })).join(".")
    };
    let patterns: Vec<String> = (0..1_000).map(pattern).collect();
    let patterns: Vec<&str> = patterns.iter().map(String::as_str).collect();
    driver.run_ok(session, bind_from("t", "s", &patterns[..700], Start::Latest));
    let (reply, _) = driver.run(session, bind_from("t", "s", &patterns, Start::Latest));
    assert_eq!(reason(&reply), Some(Reason::LimitReached));

    let step = driver.publish_step(session, "t", &[(&["a"; 80].join("."), 1)]);
    let bound = driver.state().publish_steps_per_message_bound("t")
        + 80 * driver.state().publish_steps_per_word_bound("t");
    assert!(driver.machine.steps_of(&step.envelope.op) <= bound);

    driver.run_step(&step).0.unwrap();
    assert_eq!(driver.queue("s").stats.counters.ready, 1);
}

#[test]
fn only_an_unanswered_ack_that_frees_no_needed_credit_can_wait() {
    let can_wait = |mode, credit, epoch, verdict| {
        let (mut driver, session) = Driver::vhost();
        driver.create_topic(session, "t");
        driver.subscribe(session, "s", "t", "#");
        driver.publish(session, "t", &[("a", 1)]);

        let consumer = ConsumerId { session, number: 1 };
        let attach = VhostOp::Attach {
            consumer,
            queue: queue_name("s"),
            credit,
            priority: 0,
            identity: identity(1, epoch),
            mode,
            held: Vec::new(),
        };
        driver.run_ok(session, attach);

        let settlements = vec![Settlement { first: 0, last: 0, attempt: 1, verdict, failure: None }];
        driver.state().can_wait(&VhostOp::Settle { consumer, settlements })
    };

    assert!(can_wait(ConsumerMode::Normal, 2, ConsumerIdentity::LAST_EPOCH, Verdict::Ack));
    assert!(!can_wait(ConsumerMode::Normal, 1, ConsumerIdentity::LAST_EPOCH, Verdict::Ack));
    assert!(!can_wait(ConsumerMode::Normal, 2, ConsumerIdentity::LAST_EPOCH, Verdict::Nack));
    assert!(!can_wait(ConsumerMode::Normal, 2, 1, Verdict::Ack));

    assert!(can_wait(ConsumerMode::Passive, 1, ConsumerIdentity::LAST_EPOCH, Verdict::Ack));
    assert!(!can_wait(ConsumerMode::Passive, 1, ConsumerIdentity::LAST_EPOCH, Verdict::Nack));
    assert!(!can_wait(ConsumerMode::Passive, 1, 1, Verdict::Ack));
}
