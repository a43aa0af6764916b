use super::harness::{Harness, consumer, deliveries, encode};
use crate::codec::method::{
    BasicAck, BasicCancel, BasicConsume, BasicGet, BasicNack, BasicQos, BasicReject, ChannelClose,
    QueueDelete,
};
use crate::protocol::Protocol;
use crate::{AttachedConsumer, Call, Pulled, Reply, Request};
use quorate_fuzz::count_allocations;
use quorate_machine::{Settlement, Verdict, VhostOp};
use quorate_types::ConsumerId;
use std::time::Duration;

fn range(first: u64, last: u64, verdict: Verdict) -> Settlement {
    Settlement { first, last, attempt: 1, verdict, failure: None }
}

/// A consumer that holds the positions from 100 on, with the tags from 1 on.
fn holding(count: usize) -> (Harness, ConsumerId) {
    let mut harness = Harness::open();
    let id = harness.consume(false);

    assert!(harness.connection.deliver(1, id, &deliveries(100, count)));
    assert_eq!(harness.output().len(), 2 * count);
    (harness, id)
}

#[test]
fn settlements_of_one_read_are_merged_and_skip_settled_tags() {
    let (mut harness, _) = holding(6);

    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });
    harness.send(1, BasicAck { delivery_tag: 2, multiple: false });
    harness.send(1, BasicReject { delivery_tag: 4, requeue: false });
    harness.send(1, BasicNack { delivery_tag: 5, multiple: true, requeue: true });

    let expected = [
        range(100, 101, Verdict::Ack),
        range(103, 103, Verdict::Reject),
        range(102, 102, Verdict::Return),
        range(104, 104, Verdict::Return),
    ];
    assert_eq!(harness.settlements(), expected);
}

#[test]
fn delivering_and_acking_do_not_allocate_for_each_message() {
    let mut harness = Harness::open();
    let id = harness.consume(false);
    let messages = deliveries(0, 1_000);
    let acks = (1..=1_000).flat_map(|delivery_tag| encode(1, BasicAck { delivery_tag, multiple: false }));
    let acks = Vec::from_iter(acks);

    let allocations = count_allocations(|| {
        harness.connection.deliver(1, id, &messages);
        harness.connection.receive(&acks);
    });

    assert_eq!(harness.settlements(), [range(0, 999, Verdict::Ack)]);
    assert!(allocations < 100, "{allocations} allocations for 1,000 messages");
}

#[test]
fn large_settle_is_split_at_the_limit_of_the_vhost() {
    let (mut harness, _) = holding(25_000);

    harness.send(1, BasicAck { delivery_tag: 0, multiple: true });

    let expected = [(100, 10_099), (10_100, 20_099), (20_100, 25_099)].map(|(first, last)| VhostOp::Settle {
        consumer: consumer(1).id,
        settlements: vec![range(first, last, Verdict::Ack)],
    });
    assert_eq!(harness.operations(), expected);
}

#[test]
fn no_ack_consumer_is_acked_by_the_server() {
    let mut harness = Harness::open();
    let id = harness.consume(true);

    harness.connection.deliver(1, id, &deliveries(7, 2));

    assert_eq!(harness.settlements(), [range(7, 8, Verdict::AutoAck)]);
}

#[test]
fn cancelled_consumer_is_detached_after_its_last_settle() {
    let (mut harness, id) = holding(1);

    harness.send(1, BasicCancel { consumer_tag: b"c", no_wait: false });
    assert_eq!(harness.requests(), [Request::Call { channel: 1, call: Call::Cancel(id) }]);
    assert!(!harness.connection.deliver(1, id, &deliveries(101, 1)));
    harness.connection.replied(1, Ok(Reply::Done));
    assert_eq!(harness.output(), ["1 basic.cancel-ok"]);

    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });
    let requests = harness.requests();
    assert!(matches!(requests[..], [Request::Submit { .. }, Request::Detach(_)]), "{requests:?}");
}

#[test]
fn acks_precede_the_detach_of_a_closing_channel() {
    let (mut harness, id) = holding(2);

    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });
    harness.send(1, ChannelClose::default());

    let requests = harness.requests();
    assert!(matches!(requests[0], Request::Submit { op: VhostOp::Settle { .. }, .. }));
    assert_eq!(requests[1], Request::Call { channel: 1, call: Call::Detach(vec![id]) });
    assert!(harness.output().is_empty());

    harness.connection.replied(1, Ok(Reply::Done));
    assert_eq!(harness.output(), ["1 channel.close-ok"]);
}

#[test]
fn get_waits_for_an_earlier_requeue_and_keeps_its_consumer() {
    let mut harness = Harness::open();
    let get = BasicGet { queue: b"q", ..Default::default() };
    harness.send(1, get);
    harness.requests();
    let pulled = Pulled { consumer: Some(consumer(5)), message: Some(deliveries(3, 1)), remaining: 0 };
    harness.connection.replied(1, Ok(Reply::Pulled(pulled)));
    assert_eq!(harness.output(), ["1 basic.get-ok 1", "1 body of 1"]);

    harness.send(1, BasicReject { delivery_tag: 1, requeue: true });
    harness.send(1, get);
    assert_eq!(harness.settlements(), [range(3, 3, Verdict::Nack)]);

    harness.connection.answered(Ok(Vec::new()));
    let [Request::Call { call: Call::Get { consumer: getter, .. }, .. }] = harness.requests()[..] else {
        panic!("no get")
    };
    assert_eq!(getter, Some(consumer(5).id));
}

#[test]
fn deleted_queue_cancels_its_consumer_and_its_tags_stay_valid() {
    let (mut harness, id) = holding(1);

    harness.connection.queue_deleted(1, id);
    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });

    assert_eq!(harness.output(), ["1 basic.cancel"]);
}

#[test]
fn channel_prefetch_can_change_while_a_consumer_runs() {
    let mut harness = Harness::open();
    let consumer = harness.consume(false);
    harness.connection.deliver(1, consumer, &deliveries(0, 3));
    assert_eq!(harness.connection.room(1, consumer), None);

    harness.send(1, BasicQos { prefetch_count: 2, global: true, ..Default::default() });
    assert_eq!(harness.requests(), [Request::SetCredit { consumer, credit: 2 }]);
    assert_eq!(harness.connection.room(1, consumer), Some(0));

    harness.send(1, BasicAck { delivery_tag: 2, multiple: true });
    harness.settlements();
    assert_eq!(harness.connection.room(1, consumer), Some(1));

    harness.send(1, BasicQos { prefetch_count: 0, global: true, ..Default::default() });
    assert_eq!(harness.requests(), [Request::SetCredit { consumer, credit: u32::MAX }]);
    assert_eq!(harness.connection.room(1, consumer), None);
}

#[test]
fn channel_prefetch_does_not_limit_a_consumer_without_acks() {
    let mut harness = Harness::open();
    let consumer = harness.consume(true);

    harness.send(1, BasicQos { prefetch_count: 2, global: true, ..Default::default() });

    assert_eq!(harness.requests(), []);
    assert_eq!(harness.connection.room(1, consumer), None);
}

/// Advances the time, while the queue has this timeout.
fn tick(harness: &mut Harness, now_s: u64, timeout_s: Option<u64>) {
    harness.connection.tick(Duration::from_secs(now_s));
    harness.connection.check_ack_timeouts(&|_| timeout_s.map(Duration::from_secs));
}

#[test]
fn message_that_stays_unacked_beyond_the_consumers_own_timeout_closes_its_channel() {
    let mut harness = Harness::open();
    let attached =
        AttachedConsumer { ack_timeout: Some(Duration::from_secs(2)), has_own_timeout: true, ..consumer(1) };
    harness.send(1, BasicConsume { queue: b"q", consumer_tag: b"c", ..BasicConsume::default() });
    harness.requests();
    harness.connection.replied(1, Ok(Reply::Attached(attached)));
    let id = consumer(1).id;

    harness.connection.deliver(1, id, &deliveries(0, 1));
    tick(&mut harness, 1, None);
    harness.connection.deliver(1, id, &deliveries(1, 1));
    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });
    harness.requests();

    tick(&mut harness, 2, None);
    assert_eq!(harness.requests(), []);
    assert_eq!(harness.connection.context.next_deadline(), Some(Duration::from_secs(3)));

    tick(&mut harness, 3, None);
    assert_eq!(harness.requests(), [Request::Call { channel: 1, call: Call::Detach(vec![id]) }]);
}

#[test]
fn new_timeout_of_the_queue_applies_to_unacked_messages() {
    let (mut harness, id) = holding(1);
    assert_eq!(harness.connection.context.next_deadline(), Some(Duration::from_secs(5)));

    for (now_s, timeout_s) in [(5, Some(7)), (7, Some(60)), (12, None)] {
        tick(&mut harness, now_s, timeout_s);
        assert_eq!(harness.requests(), []);
    }

    tick(&mut harness, 17, Some(10));
    assert_eq!(harness.requests(), [Request::Call { channel: 1, call: Call::Detach(vec![id]) }]);
}

#[test]
fn channel_that_deletes_a_queue_gets_the_answer_before_the_cancel() {
    let (mut harness, id) = holding(1);
    harness.send(1, QueueDelete { queue: b"q", ..Default::default() });
    harness.requests();

    harness.connection.queue_deleted(1, id);
    harness.connection.replied(1, Ok(Reply::Removed(0)));

    assert_eq!(harness.output(), ["1 queue.delete-ok", "1 basic.cancel"]);
}
