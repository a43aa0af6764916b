//! Fakes shared by the tests of forwarder and delivery.

use super::handle::{Completion, Forwarder, ForwarderOptions, ForwarderParts, Numbering, Operation};
use super::link::{Link, LinkEvents, Request, Route, Routes, TaskGuard, link_lost, link_response};
use crate::cluster::identity::BootCounter;
use crate::data::batcher::Outcome;
use crate::observe::metrics::DataMetrics;
use parking_lot::Mutex;
use quorate_consensus::Leadership;
use quorate_machine::{Answer, Op, SessionOp};
use quorate_types::{BootId, GroupId, Incarnation, NodeId, Rope, SessionId, Voter};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A timeout that is long enough on a loaded machine. With paused time it costs nothing.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The leader's end of a link, controlled by the test.
pub(crate) struct FakeLink {
    pub(crate) number: u64,
    pub(crate) route: Route,
    requests: mpsc::Receiver<Request>,
    pub(crate) events: LinkEvents,
}

impl FakeLink {
    pub(crate) async fn request(&mut self) -> Request {
        timeout(TEST_TIMEOUT, self.requests.recv()).await.unwrap().unwrap()
    }

    pub(crate) fn answer(&self, id: u64, outcome: Outcome) {
        drop(self.events.answers.send(link_response(self.number, id, outcome)));
    }

    /// Receives the `OpenNodeSession` request and answers it with the given session.
    pub(crate) async fn open(&mut self, session: u64) {
        let hello = self.request().await;
        assert!(matches!(hello.envelope.op, Op::Session(SessionOp::OpenNodeSession { .. })), "{hello:?}");
        self.answer(
            hello.id,
            Outcome::Replied(Ok(Answer::SessionOpened { session: SessionId::new(session) })),
        );
    }

    pub(crate) fn disconnect(&self) {
        drop(self.events.broken.send((self.number, link_lost())));
    }
}

/// Routes that hand each new link to the test.
pub(crate) struct FakeRoutes {
    pub(crate) route: Mutex<Option<Route>>,
    pub(crate) newest_boot: Mutex<Option<BootId>>,
    pub(crate) machine_version: Mutex<u32>,
    changed: watch::Sender<Leadership>,
    links: mpsc::UnboundedSender<FakeLink>,
}

impl Routes for FakeRoutes {
    fn route(&self) -> Option<Route> {
        self.route.lock().clone()
    }

    fn newest_boot(&self) -> Option<BootId> {
        *self.newest_boot.lock()
    }

    fn machine_version(&self) -> u32 {
        *self.machine_version.lock()
    }

    fn changed(&self) -> watch::Receiver<Leadership> {
        self.changed.subscribe()
    }

    fn open(&self, route: &Route, number: u64, events: LinkEvents) -> Link {
        let (tx, requests) = mpsc::channel(64);
        drop(self.links.send(FakeLink { number, route: route.clone(), requests, events }));
        let task = TaskGuard(tokio::spawn(std::future::pending()));
        Link { requests: tx, _task: task }
    }
}

/// A forwarder whose leader is the test.
pub(crate) struct Fixture {
    pub(crate) forwarder: Forwarder,
    pub(crate) routes: Arc<FakeRoutes>,
    links: mpsc::UnboundedReceiver<FakeLink>,
    pub(crate) stop: CancellationToken,
    pub(crate) node_budget: Arc<Semaphore>,
}

/// The route to another node.
pub(crate) fn remote(node: u64) -> Route {
    let leader = Voter { node: NodeId::new(node), incarnation: Incarnation::new(1) };
    Route::Remote { leader }
}

impl Fixture {
    pub(crate) fn new(route: Option<Route>) -> Self {
        let (links_tx, links) = mpsc::unbounded_channel();
        let routes = Arc::new(FakeRoutes {
            route: Mutex::new(route),
            newest_boot: Mutex::new(None),
            machine_version: Mutex::new(quorate_machine::Machine::VERSION),
            changed: watch::Sender::new(Leadership::default()),
            links: links_tx,
        });
        let (stop, node_budget) = (CancellationToken::new(), Arc::new(Semaphore::new(1 << 20)));
        let parts = ForwarderParts {
            group: GroupId::new(1),
            me: NodeId::new(1),
            boots: BootCounter::new(BootId::new(1)),
            routes: routes.clone(),
            node_budget: Arc::clone(&node_budget),
            options: ForwarderOptions { ops_max: 16, ..ForwarderOptions::default() },
            metrics: DataMetrics::default(),
        };
        let forwarder = Forwarder::spawn(parts, stop.clone());
        Self { forwarder, routes, links, stop, node_budget }
    }

    pub(crate) async fn link(&mut self) -> FakeLink {
        timeout(TEST_TIMEOUT, self.links.recv()).await.unwrap().unwrap()
    }

    pub(crate) fn set_leader(&self, route: Option<Route>) {
        *self.routes.route.lock() = route;
        self.routes.changed.send_modify(|l| l.term += 1);
    }

    pub(crate) fn submit(&self) -> oneshot::Receiver<Completion> {
        let operation = Operation::new(Numbering::Gateway, Op::Tick, Rope::new());
        self.forwarder.submit(operation).unwrap()
    }
}
