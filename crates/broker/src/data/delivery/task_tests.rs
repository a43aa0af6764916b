//! Tests of the delivery task, with a fake replica and a fake leader.
use super::*;
use crate::data::batcher::LinkResponse;
use crate::data::delivery::test_support::{Fixture, ME, consumer, granted, run};
use crate::data::forwarder::test_support::TEST_TIMEOUT;
use quorate_machine::LeaseRun;
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use tokio::time::{sleep, timeout};

async fn received(channel: &ConsumerChannel) -> Vec<LeaseRun> {
    timeout(TEST_TIMEOUT, poll_fn(|context| channel.poll_runs(context))).await.unwrap().unwrap();
    channel.take_runs().into()
}

async fn closed(channel: Arc<ConsumerChannel>) -> Refusal {
    timeout(TEST_TIMEOUT, poll_fn(|context| channel.poll_closed(context))).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn short_lived_consumers_neither_trigger_nor_delay_reconciling() {
    let fixture = Fixture::new().await;
    // The task reconciles once when it starts.
    sleep(RECONCILE_PERIOD / 100).await;
    fixture.replica.scans.store(0, Ordering::Relaxed);

    for number in 1..=70 {
        drop(fixture.attach(number));
        sleep(RECONCILE_PERIOD / 100).await;
        drop(fixture.delivery.record_disconnect(consumer(number), 0));
        sleep(RECONCILE_PERIOD / 100).await;
    }

    assert_eq!(fixture.replica.scans.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn leases_reach_the_consumers_of_this_node_only() {
    let fixture = Fixture::new().await;
    let channel = fixture.attach(1);
    fixture.delivery.handle_event(granted(NodeId::new(2), 1, vec![run(0, 9)]));
    fixture.delivery.handle_event(granted(ME, 1, vec![run(0, 2)]));
    assert_eq!(received(&channel).await, [run(0, 2)]);
}

#[tokio::test(start_paused = true)]
async fn missed_effect_is_recovered_from_replicated_leases() {
    let fixture = Fixture::new().await;
    let channel = fixture.attach(1);
    *fixture.replica.consumers.lock() = vec![consumer(1)];
    *fixture.replica.leases.lock() = vec![run(0, 5), run(5, 2)];
    fixture.delivery.handle_event(granted(ME, 1, vec![run(5, 2)]));
    assert_eq!(received(&channel).await, [run(0, 5), run(5, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_without_a_connection_is_detached() {
    let mut fixture = Fixture::new().await;
    *fixture.replica.consumers.lock() = vec![consumer(9)];
    fixture.delivery.handle_event(GroupEvent::Installed);
    let request = fixture.link.request().await;
    assert_eq!(
        request.envelope.op,
        Op::Vhost(VhostOp::Detach { consumer: consumer(9), written: 0, is_lost: false })
    );
}

#[tokio::test(start_paused = true)]
async fn a_cut_off_node_closes_its_consumers() {
    let fixture = Fixture::new().await;
    let channel = fixture.attach(1);
    fixture.replica.cut_off.store(true, Ordering::Relaxed);
    assert_eq!(closed(channel).await.reason, Reason::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_nodes_session_closes_its_consumers() {
    let mut fixture = Fixture::new().await;
    let channel = fixture.attach(1);
    drop(fixture.delivery.record_disconnect(consumer(5), 0));
    let request = fixture.link.request().await;
    let gone = Refusal::new(Reason::SessionNotFound, "test");
    let outcome = crate::data::batcher::Outcome::Replied(Err(gone));
    drop(fixture.link.events.answers.send(LinkResponse {
        link: fixture.link.number,
        id: request.id,
        outcome,
        window_permit: None,
    }));
    assert_eq!(closed(channel).await.reason, Reason::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_stop_closes_the_consumers() {
    let fixture = Fixture::new().await;
    let channel = fixture.attach(1);
    fixture.stop.cancel();
    assert_eq!(closed(channel).await.reason, Reason::Unavailable);
}
