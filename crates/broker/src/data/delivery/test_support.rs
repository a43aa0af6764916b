//! A delivery with a fake replica and a fake leader, for the tests of delivery and consumers.

use super::{ConsumerChannel, Delivery, MessageLocations, MessageSource, Replica};
use crate::data::forwarder::test_support::{FakeLink, Fixture as ForwarderFixture, TEST_TIMEOUT, remote};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_consensus::GroupEvent;
use quorate_machine::{Deliver, Effect, LeaseRun};
use quorate_types::{ConsumerId, LogId, NodeId, Refusal, SessionId, TopicId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(crate) struct Fake {
    /// Number of times that all consumers were listed.
    pub(crate) scans: AtomicUsize,
    pub(crate) cut_off: AtomicBool,
    pub(crate) consumers: Mutex<Vec<ConsumerId>>,
    pub(crate) leases: Mutex<Vec<LeaseRun>>,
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
        self.scans.fetch_add(1, Ordering::Relaxed);
        self.consumers.lock().clone()
    }

    fn leases(&self, _: ConsumerId) -> Vec<LeaseRun> {
        self.leases.lock().clone()
    }

    fn still_leased(&self, _: ConsumerId, run: &LeaseRun) -> Vec<LeaseRun> {
        vec![*run]
    }

    fn consumer_timeout(&self, _: ConsumerId) -> Option<Duration> {
        None
    }

    fn current_as_of(&self) -> Option<Instant> {
        None
    }

    fn loses_clients(&self) -> bool {
        false
    }

    fn may_deliver(&self) -> bool {
        !self.cut_off.load(Ordering::Relaxed)
    }
}

pub(crate) struct Fixture {
    pub(crate) delivery: Arc<Delivery>,
    pub(crate) replica: Arc<Fake>,
    pub(crate) link: FakeLink,
    _forwarder: ForwarderFixture,
    pub(crate) stop: CancellationToken,
}

const SESSION: SessionId = SessionId::new(7);
pub(crate) const ME: NodeId = NodeId::new(1);

pub(crate) fn consumer(number: u64) -> ConsumerId {
    ConsumerId { session: SESSION, number }
}

impl Fixture {
    pub(crate) async fn new() -> Self {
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

    pub(crate) fn attach(&self, number: u64) -> Arc<ConsumerChannel> {
        let channel = self.delivery.register(number);
        self.delivery.record_attach(consumer(number));
        channel
    }
}

pub(crate) fn run(granted_before: u64, count: u64) -> LeaseRun {
    LeaseRun {
        position: granted_before,
        topic: TopicId::new(1),
        offset: 0,
        count,
        attempt: 1,
        revocations: 0,
        granted_before,
        is_redriven: false,
    }
}

pub(crate) fn granted(node: NodeId, number: u64, runs: Vec<LeaseRun>) -> GroupEvent {
    let deliver = Deliver { node, consumer: consumer(number), runs };
    GroupEvent::Effects { at: LogId::default(), effects: vec![Effect::Deliver(deliver)] }
}
