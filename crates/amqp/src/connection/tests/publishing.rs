use super::harness::{Harness, NO_PROPERTIES, encode_publish, target};
use crate::codec::method::{BasicPublish, BasicQos, ChannelOpen, ConfirmSelect, QueueDeclare};
use crate::protocol::{Block, Protocol};
use crate::{Call, PublishTarget, Reply, ReplyCode, Request};
use quorate_fuzz::{count_allocations, peak_bytes};
use quorate_machine::{Appended, Discarded, VhostOp, block};
use quorate_types::{Reason, Refusal};
use quorate_wire::MessageView;

fn with_confirms() -> Harness {
    let mut harness = Harness::open();
    harness.send(1, ConfirmSelect { no_wait: true });
    harness
}

/// For each operation, the number of messages in each of its publishes.
fn counts(operations: &[VhostOp]) -> Vec<Vec<u64>> {
    let counts = operations.iter().map(|op| match op {
        VhostOp::Publish(publishes) => publishes.iter().map(|publish| publish.count()).collect(),
        other => panic!("unexpected {other:?}"),
    });
    counts.collect()
}

/// Publishes one message and answers the lookup of its exchange with `target`.
fn prepare(harness: &mut Harness, target: PublishTarget) {
    harness.publish(1, "q", b"m");
    harness.requests();
    harness.connection.replied(1, Ok(Reply::Target(target)));
}

#[test]
fn messages_of_one_read_share_an_operation_and_an_ack() {
    let mut harness = with_confirms();
    for key in ["a", "a", "b"] {
        harness.publish(1, key, b"m");
    }

    assert_eq!(counts(&harness.operations()), [[3]]);
    assert!(harness.output().is_empty(), "nothing is confirmed before the answer");

    harness.answer_publish(vec![Ok(Appended::default())]);
    assert_eq!(harness.output(), ["1 basic.ack 3 multiple"]);
}

#[test]
fn message_is_stored_unchanged_however_its_bytes_are_split() {
    let properties = b"\xA0\x00\x01\xFF\x00\x00\x00\x04\x01zt\x07";
    let body = Vec::from_iter((0..=u8::MAX).cycle().take(20_000));
    let mut harness = Harness::open();
    prepare(&mut harness, target(None));
    harness.requests();

    for byte in
        encode_publish(1, BasicPublish { routing_key: b"a.b", ..Default::default() }, properties, &body)
    {
        harness.connection.receive(&[byte]);
    }

    let [Request::Submit { fragment, .. }] = &harness.requests()[..] else { panic!("no publish") };
    let stored = block::bodies(fragment, 0, 1).unwrap();
    let view = MessageView::parse(&stored[0]).unwrap();
    assert_eq!(view.routing_key, "a.b");
    assert_eq!(view.amqp_properties, properties);
    assert_eq!(view.payload, body);
    assert_eq!(harness.connection.buffered_bytes(), Harness::open().connection.buffered_bytes());
}

#[test]
fn publishing_does_not_allocate_for_each_message() {
    let mut harness = Harness::open();
    prepare(&mut harness, target(None));
    harness.requests();
    let frames = [b"a", b"b"].map(|routing_key| {
        encode_publish(1, BasicPublish { routing_key, ..Default::default() }, NO_PROPERTIES, &[0; 100])
    });
    let input = frames.concat().repeat(500);

    let allocations = count_allocations(|| {
        harness.connection.receive(&input);
        assert!(harness.connection.context.next_request().is_some());
    });

    assert!(allocations < 100, "{allocations} allocations for 1,000 messages");
}

#[test]
fn announced_size_allocates_nothing() {
    let mut harness = Harness::open();
    prepare(&mut harness, target(None));
    harness.requests();
    let frames = encode_publish(1, BasicPublish::default(), NO_PROPERTIES, &vec![0; 1_000_000]);

    let ((), peak) = peak_bytes(|| harness.connection.receive(&frames[..100]));

    assert!(peak < 1_000, "allocated {peak} bytes");
}

#[test]
fn oversized_message_closes_its_channel_after_the_earlier_confirms() {
    let mut harness = with_confirms();
    harness.publish(1, "q", b"m");
    harness.publish(1, "q", &vec![0; (16 << 20) + 1]);
    harness.publish(1, "q", b"m");

    assert_eq!(counts(&harness.operations()), [[1]]);
    harness.answer_publish(vec![Ok(Appended::default())]);

    let close = "1 channel.close PRECONDITION_FAILED - message size 16777217 is larger than configured max size 16777216";
    assert_eq!(harness.output(), ["1 basic.ack 1", close]);
    assert_eq!(harness.requests(), []);
}

#[test]
fn return_precedes_the_confirm() {
    let mut harness = with_confirms();
    for routing_key in [b"a", b"b", b"c"] {
        let method = BasicPublish { routing_key, mandatory: true, ..Default::default() };
        harness.connection.receive(&encode_publish(1, method, NO_PROPERTIES, b"body"));
    }
    harness.operations();

    harness.answer_publish(vec![Ok(Appended {
        count: 3,
        discarded: vec![Discarded { first: 1, count: 1 }],
        ..Default::default()
    })]);

    assert_eq!(harness.output(), ["1 basic.return b", "1 body of 4", "1 basic.ack 3 multiple"]);
}

#[test]
fn refused_operation_is_nacked_between_the_acks_of_its_neighbours() {
    let mut harness = with_confirms();
    for _ in 0..3 {
        harness.publish(1, "q", b"m");
        harness.operations();
    }

    harness.answer_publish(vec![Ok(Appended::default())]);
    harness.connection.answered(Err(Refusal::new(Reason::BacklogFull, "full")));
    harness.answer_publish(vec![Ok(Appended::default())]);

    assert_eq!(harness.output(), ["1 basic.ack 1", "1 basic.nack 2", "1 basic.ack 3"]);
}

#[test]
fn no_ack_covers_a_message_for_a_deleted_exchange() {
    let mut harness = with_confirms();
    for _ in 0..2 {
        harness.publish(1, "q", b"m");
        harness.operations();
    }

    harness.connection.answered(Err(Refusal::new(Reason::TopicNotFound, "deleted")));
    harness.answer_publish(vec![Ok(Appended::default())]);

    assert_eq!(harness.output(), ["1 channel.close NOT_FOUND - no exchange 'amq.default' in vhost '/'"]);
}

#[test]
fn batch_ends_before_the_step_limit() {
    let mut harness = Harness::open();
    prepare(&mut harness, PublishTarget { steps_per_message: 1_500_000, ..target(None) });
    harness.publish(1, "q", b"m");
    harness.publish(1, "q", b"m");

    assert_eq!(counts(&harness.operations()), [[2], [1]]);
}

#[test]
fn synchronous_method_waits_only_for_the_publishes_of_its_channel() {
    let mut harness = with_confirms();
    harness.publish(1, "q", b"m");
    harness.send(1, BasicQos::default());
    harness.send(2, BasicQos::default());
    harness.operations();
    assert_eq!(harness.output(), ["2 basic.qos-ok"]);

    harness.answer_publish(vec![Ok(Appended::default())]);

    assert_eq!(harness.output(), ["1 basic.ack 1", "1 basic.qos-ok"]);
}

#[test]
fn blocked_connection_holds_publishes_and_serves_other_channels() {
    let mut harness = Harness::open();
    harness.connection.set_blocked(Some(Block { reason: Reason::DiskLow, allows_settling_commits: true }));
    assert!(harness.output().is_empty(), "only a publisher is notified");
    assert!(harness.connection.context.held_publish_reason().is_none());

    harness.publish(1, "q", b"m");
    harness.publish(1, "q", b"m");
    harness.send(2, BasicQos::default());
    assert_eq!(harness.output(), ["0 connection.blocked", "2 basic.qos-ok"]);
    assert_eq!(harness.connection.context.held_publish_reason(), Some(Reason::DiskLow));
    assert_eq!(harness.requests(), []);

    harness.connection.set_blocked(None);
    assert_eq!(harness.output(), ["0 connection.unblocked"]);
    assert_eq!(counts(&harness.operations()), [[2]]);
}

#[test]
fn changed_permissions_are_checked_before_the_next_publish() {
    let mut harness = Harness::open();
    harness.publish(1, "q", b"m");
    harness.operations();
    harness.answer_publish(vec![Ok(Appended::default())]);

    harness.connection.context.targets.clear();
    harness.publish(1, "q", b"m");
    harness.requests();
    harness.connection.replied(1, Err(ReplyCode::AccessRefused.because("no")));

    assert_eq!(harness.output(), ["1 channel.close ACCESS_REFUSED - no"]);
    assert_eq!(harness.requests(), []);
}

#[test]
fn incomplete_messages_on_many_channels_are_bounded() {
    let mut harness = Harness::open();
    prepare(&mut harness, target(None));
    harness.requests();
    harness.answer_publish(vec![Ok(Appended::default())]);

    for channel in 3..100 {
        let frames = encode_publish(channel, BasicPublish::default(), NO_PROPERTIES, &vec![0; 1_000_000]);
        let last_frame_bytes = 1_000_000 % 8_184 + 8;
        harness.send(channel, ChannelOpen::default());
        harness.connection.receive(&frames[..frames.len() - last_frame_bytes]);

        assert!(harness.connection.buffered_bytes() <= 64 << 20);
    }

    assert!(harness.output().last().unwrap().starts_with("0 connection.close RESOURCE_ERROR"));
}

#[test]
fn exchange_is_looked_up_again_after_a_queue_is_declared() {
    let mut harness = Harness::open();
    harness.publish(1, "q", b"m");
    harness.operations();
    harness.answer_publish(vec![Ok(Appended::default())]);
    harness.send(1, QueueDeclare { queue: b"limited", ..Default::default() });
    harness.requests();
    harness.connection.replied(1, Ok(Reply::Queue(Default::default())));

    harness.publish(1, "q", b"m");

    assert!(matches!(
        harness.connection.context.next_request(),
        Some(Request::Call { call: Call::PreparePublish(_), .. })
    ));
}
