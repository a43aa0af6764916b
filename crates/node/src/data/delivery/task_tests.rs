//! Tests of the delivery task, with a fake replica and a fake leader.
use super::*;
use crate::data::batcher::LinkResponse;
use crate::data::delivery::replica::{MessageLocations, MessageSource};
use crate::data::forwarder::test_support::{FakeLink, Fixture as ForwarderFixture, TEST_TIMEOUT, remote};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_machine::{Deliver, LeaseRun, ShardOp};
use quorate_types::{LogId, SessionId, TopicId};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::timeout;

#[derive(Default)]
struct Fake {
    cut_off: AtomicBool,
    consumers: Mutex<Vec<ConsumerId>>,
    leases: Mutex<Vec<LeaseRun>>,
}

impl MessageSource for Fake {
    fn locate(&self, _: TopicId, _: u64, _: u64) -> MessageLocations {
        MessageLocations::default()
    }

    fn block(&self, _: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
        Box::pin(std::future::ready(Ok(None)))
    }
}

impl Replica for Fake {
    fn consumers(&self) -> Vec<ConsumerId> {
        self.consumers.lock().clone()
    }

    fn leases(&self, _: ConsumerId) -> Vec<LeaseRun> {
        self.leases.lock().clone()
    }

    fn still_leased(&self, _: ConsumerId, run: &LeaseRun) -> Vec<LeaseRun> {
        vec![*run]
    }

    fn lease_timeout(&self, _: ConsumerId) -> Option<Duration> {
        None
    }

    fn current_as_of(&self) -> Option<Instant> {
        None
    }

    fn may_deliver(&self) -> bool {
        !self.cut_off.load(Ordering::Relaxed)
    }
}

struct Fixture {
    delivery: Arc<Delivery>,
    replica: Arc<Fake>,
    link: FakeLink,
    _forwarder: ForwarderFixture,
    stop: CancellationToken,
}

const SESSION: SessionId = SessionId::new(7);
const ME: NodeId = NodeId::new(1);

fn consumer(number: u64) -> ConsumerId {
    ConsumerId { session: SESSION, number }
}

impl Fixture {
    async fn new() -> Self {
        let mut forwarder = ForwarderFixture::new(Some(remote(2)));
        let mut link = forwarder.link().await;
        link.open(SESSION.get()).await;
        let replica = Arc::new(Fake::default());
        let stop = CancellationToken::new();
        let mut session = forwarder.forwarder.session();
        timeout(TEST_TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
        let delivery = Delivery::spawn(ME, replica.clone(), forwarder.forwarder.clone(), stop.clone());
        Self { delivery, replica, link, _forwarder: forwarder, stop }
    }

    fn attach(&self, number: u64) -> ConsumerChannel {
        let channel = self.delivery.register(number);
        self.delivery.record_attach(consumer(number));
        channel
    }
}

fn run(granted_before: u64, count: u64) -> LeaseRun {
    LeaseRun {
        position: granted_before,
        topic: TopicId::new(1),
        offset: 0,
        count,
        attempt: 1,
        granted_before,
    }
}

fn granted(node: NodeId, number: u64, runs: Vec<LeaseRun>) -> GroupEvent {
    let deliver = Deliver { node, consumer: consumer(number), runs };
    GroupEvent::Effects { at: LogId::default(), effects: vec![Effect::Deliver(deliver)] }
}

async fn closed(channel: ConsumerChannel) -> Refusal {
    timeout(TEST_TIMEOUT, channel.closed).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn leases_reach_the_consumers_of_this_node_only() {
    let fixture = Fixture::new().await;
    let mut channel = fixture.attach(1);
    fixture.delivery.handle_event(granted(NodeId::new(2), 1, vec![run(0, 9)]));
    fixture.delivery.handle_event(granted(ME, 1, vec![run(0, 2)]));
    assert_eq!(timeout(TEST_TIMEOUT, channel.runs.recv()).await.unwrap(), Some(run(0, 2)));
    assert!(channel.runs.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn missed_effect_is_recovered_from_replicated_leases() {
    let fixture = Fixture::new().await;
    let mut channel = fixture.attach(1);
    *fixture.replica.consumers.lock() = vec![consumer(1)];
    *fixture.replica.leases.lock() = vec![run(0, 5), run(5, 2)];
    fixture.delivery.handle_event(granted(ME, 1, vec![run(5, 2)]));
    for expected in [run(0, 5), run(5, 2)] {
        assert_eq!(timeout(TEST_TIMEOUT, channel.runs.recv()).await.unwrap(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_without_a_connection_is_detached() {
    let mut fixture = Fixture::new().await;
    *fixture.replica.consumers.lock() = vec![consumer(9)];
    fixture.delivery.handle_event(GroupEvent::Installed);
    let request = fixture.link.request().await;
    assert_eq!(request.envelope.op, Op::Shard(ShardOp::Detach { consumer: consumer(9), written: 0 }));
}

#[tokio::test(start_paused = true)]
async fn ended_connection_is_detached_with_written_count() {
    let mut fixture = Fixture::new().await;
    let _channel = fixture.attach(1);
    fixture.delivery.record_disconnect(consumer(1), 17);
    let request = fixture.link.request().await;
    assert_eq!(request.envelope.op, Op::Shard(ShardOp::Detach { consumer: consumer(1), written: 17 }));
    assert_eq!(fixture.delivery.connected_count(), 0);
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
    fixture.delivery.record_disconnect(consumer(5), 0);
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
