//! Tests of routing leases to connected consumers, and of reconciling them with the replicated state.
use super::*;
use crate::data::delivery::consumer_channel::runs_max;
use quorate_types::TopicId;
use std::time::Duration;

const SESSION: SessionId = SessionId::new(7);

fn consumer(number: u64) -> ConsumerId {
    ConsumerId { session: SESSION, number }
}

fn run(granted_before: u64, count: u64) -> LeaseRun {
    LeaseRun {
        position: 100 + granted_before,
        topic: TopicId::new(1),
        offset: 1_000 + granted_before,
        count,
        attempt: 1,
        revocations: 0,
        granted_before,
        is_redriven: false,
    }
}

fn attach(registry: &mut ConsumerRegistry, number: u64) -> Arc<ConsumerChannel> {
    registry.session_changed(Some(SESSION));
    let channel = registry.register(number);
    registry.record_attach(consumer(number));
    channel
}

fn received(channel: &ConsumerChannel) -> Vec<LeaseRun> {
    channel.take_runs().into()
}

fn no_leases(_: ConsumerId) -> Vec<LeaseRun> {
    Vec::new()
}

#[test]
fn ack_in_a_commit_is_recorded_only_for_its_consumer() {
    let mut registry = ConsumerRegistry::default();
    let channels = [attach(&mut registry, 1), attach(&mut registry, 2)];
    registry.record_ack(consumer(1));
    registry.record_ack(ConsumerId { session: SessionId::new(6), number: 2 });
    assert_eq!(channels.map(|channel| channel.last_ack.get().is_some()), [true, false]);
}

#[test]
fn leases_granted_before_attach_reply_are_delivered() {
    let mut registry = ConsumerRegistry::default();
    registry.session_changed(Some(SESSION));
    let channel = registry.register(1);
    assert!(!registry.deliver(consumer(1), &[run(0, 3)]));
    registry.record_attach(consumer(1));
    assert_eq!(received(&channel), [run(0, 3)]);
}

#[test]
fn leases_of_an_earlier_session_are_ignored() {
    let mut registry = ConsumerRegistry::default();
    let channel = attach(&mut registry, 1);
    let former = ConsumerId { session: SessionId::new(3), number: 1 };
    assert!(!registry.deliver(former, &[run(0, 3)]));
    assert!(received(&channel).is_empty());
}

#[test]
fn missed_grant_is_detected_and_recovered_by_reconciling() {
    let mut registry = ConsumerRegistry::default();
    let channel = attach(&mut registry, 1);
    assert!(!registry.deliver(consumer(1), &[run(0, 2)]));
    assert!(registry.deliver(consumer(1), &[run(5, 2)]));
    let leases = |_| vec![run(0, 2), run(2, 3), run(5, 2)];
    assert_eq!(registry.reconcile(&[consumer(1)], None, leases), []);
    assert_eq!(received(&channel), [run(0, 2), run(2, 3), run(5, 2)]);
}

#[test]
fn reconciling_delivers_no_duplicates() {
    let mut registry = ConsumerRegistry::default();
    let channel = attach(&mut registry, 1);
    assert!(!registry.deliver(consumer(1), &[run(0, 4)]));
    // The state after two messages were settled, and two more were granted and merged into the remaining run.
    registry.reconcile(&[consumer(1)], None, |_| vec![run(2, 4)]);
    assert!(!registry.deliver(consumer(1), &[run(4, 2)]));
    assert_eq!(received(&channel), [run(0, 4), run(4, 2)]);
}

#[test]
fn consumer_without_connection_is_detached_with_written_count() {
    let mut registry = ConsumerRegistry::default();
    let _channel = attach(&mut registry, 1);
    registry.record_disconnect(1, 42);
    let unconnected = registry.reconcile(&[consumer(1), consumer(2)], None, no_leases);
    assert_eq!(unconnected, [(consumer(1), 42), (consumer(2), 0)]);
    assert_eq!(registry.reconcile(&[], None, no_leases), []);
    assert!(registry.entries.is_empty());
}

#[test]
fn consumers_of_other_sessions_are_not_detached() {
    let mut registry = ConsumerRegistry::default();
    registry.session_changed(Some(SESSION));
    let former = ConsumerId { session: SessionId::new(3), number: 1 };
    assert_eq!(registry.reconcile(&[former], None, no_leases), []);
}

#[test]
fn removed_consumer_is_closed_but_pending_one_is_not() {
    let mut registry = ConsumerRegistry::default();
    let pending = attach(&mut registry, 1);
    let lost = attach(&mut registry, 2);
    registry.reconcile(&[consumer(2)], None, no_leases);
    registry.reconcile(&[], None, no_leases);
    assert_eq!(lost.refusal().unwrap().reason, Reason::ConsumerNotFound);
    assert!(pending.refusal().is_none());
}

#[tokio::test(start_paused = true)]
async fn consumer_that_ended_inside_an_installed_snapshot_is_closed() {
    let mut registry = ConsumerRegistry::default();
    let ended = attach(&mut registry, 1);
    tokio::time::advance(Duration::from_millis(1)).await;
    let current_as_of = Instant::now();
    tokio::time::advance(Duration::from_millis(1)).await;
    let pending = attach(&mut registry, 2);
    // The replica never saw either of them.
    registry.reconcile(&[], Some(current_as_of), no_leases);
    assert_eq!(ended.refusal().unwrap().reason, Reason::ConsumerNotFound);
    assert!(pending.refusal().is_none());
}

#[test]
fn a_new_session_closes_the_consumers_of_the_old_one() {
    let mut registry = ConsumerRegistry::default();
    let channel = attach(&mut registry, 1);
    registry.session_changed(Some(SessionId::new(8)));
    assert_eq!(channel.refusal().unwrap().reason, Reason::Unavailable);
    let late = registry.register(2);
    registry.record_attach(consumer(2));
    assert_eq!(late.refusal().unwrap().reason, Reason::Unavailable);
}

#[test]
fn closed_consumer_receives_the_reason() {
    let mut registry = ConsumerRegistry::default();
    let channel = attach(&mut registry, 1);
    let refusal = Refusal::new(Reason::QueueNotFound, "deleted");
    registry.close(consumer(1), &refusal);
    assert_eq!(channel.refusal(), Some(refusal));
}

#[test]
fn queue_of_a_stalled_connection_is_bounded() {
    let mut registry = ConsumerRegistry::default();
    let channel = attach(&mut registry, 1);
    let runs: Vec<LeaseRun> = (0..runs_max() as u64 + 10).map(|n| run(n, 1)).collect();
    assert!(registry.deliver(consumer(1), &runs));
    assert_eq!(received(&channel).len(), runs_max());
    // Once the connection reads again, reconciling queues the rest.
    registry.reconcile(&[consumer(1)], None, |_| runs.clone());
    assert_eq!(received(&channel).len(), 10);
}

#[test]
fn reconcile_keeps_many_listed_consumers() {
    let mut registry = ConsumerRegistry::default();
    for number in 0..50_000 {
        drop(attach(&mut registry, number));
        registry.record_disconnect(number, 0);
    }
    let listed: Vec<ConsumerId> = (1..50_000).map(consumer).collect();
    assert_eq!(registry.reconcile(&listed, None, no_leases).len(), listed.len());
    assert_eq!(registry.entries.len(), listed.len());
}
