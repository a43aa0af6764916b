//! The order of the publishes and the settlements of a channel.

use super::harness::{Harness, deliveries};
use crate::codec::method::{BasicAck, BasicReject};
use crate::protocol::Protocol;
use quorate_machine::{Settlement, VhostOp};
use quorate_types::{Reason, Refusal};

/// A worker that holds the positions 1 to 9 on channel 1, and has looked up its exchange.
fn worker(may_batch_acks: bool) -> Harness {
    let mut harness = Harness::open();
    let id = harness.consume(false);
    harness.connection.deliver(1, id, &deliveries(1, 9));

    harness.publish(1, "jobs", b"m");
    harness.operations();
    harness.answer_publish(vec![Ok(Default::default())]);
    harness.output();

    if may_batch_acks {
        harness.connection.context.operations.allow_acks_in_batches();
    }
    harness
}

/// Sends `a` as an ack, `r` as a requeue, `p` as a publish and `o` as a publish on another channel, and describes the operations.
fn run(harness: &mut Harness, methods: &str) -> Vec<String> {
    let mut tags = 1..;

    for method in methods.chars() {
        match method {
            'a' => harness.send(1, BasicAck { delivery_tag: tags.next().unwrap(), multiple: false }),
            'r' => harness.send(1, BasicReject { delivery_tag: tags.next().unwrap(), requeue: true }),
            'p' => harness.publish(1, "jobs", b"m"),
            _ => harness.publish(2, "jobs", b"m"),
        }
    }
    harness.operations().iter().map(describe).collect()
}

fn describe(op: &VhostOp) -> String {
    let count = |ranges: &[Settlement]| ranges.iter().map(|range| range.last - range.first + 1).sum::<u64>();

    match op {
        VhostOp::Publish(publishes) => format!("publish {}", publishes.messages()),
        VhostOp::Settle { settlements, .. } => format!("settle {}", count(settlements)),
        VhostOp::SettleAndPublish(both) => {
            let acks: u64 = both.settles.values().map(|ranges| count(ranges)).sum();
            format!("settle {acks} and publish {}", both.publishes.messages())
        }
        other => panic!("unexpected {other:?}"),
    }
}

#[test]
fn publish_follows_earlier_settlements_and_precedes_later_ones() {
    let cases: [(&str, &[&str]); 6] = [
        ("apapap", &["settle 3 and publish 3"]),
        ("papapa", &["settle 2 and publish 3", "settle 1"]),
        ("ppaa", &["publish 2", "settle 2"]),
        ("aprp", &["settle 1 and publish 1", "settle 1", "publish 1"]),
        ("apr", &["settle 1 and publish 1", "settle 1"]),
        ("aoao", &["publish 2", "settle 2"]),
    ];

    for (methods, operations) in cases {
        assert_eq!(run(&mut worker(true), methods), operations, "{methods}");
    }
}

#[test]
fn order_needs_one_operation_for_each_turn_before_an_upgrade_has_finished() {
    assert_eq!(run(&mut worker(false), "aappap"), ["settle 2", "publish 2", "settle 1", "publish 1"]);
}

#[test]
fn connection_ends_if_its_acks_are_refused_with_a_publish() {
    let mut harness = worker(true);
    run(&mut harness, "ap");

    harness.connection.answered(Err(Refusal::new(Reason::LimitReached, "too much work")));

    assert!(harness.output()[0].starts_with("0 connection.close INTERNAL_ERROR"));
}
