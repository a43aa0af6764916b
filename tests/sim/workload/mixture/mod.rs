//! The *mixture*: topics and queues whose settings are drawn from the table, and change under traffic.
//!
//! ```text
//! gRPC and AMQP ─► mix-front ─┬─► mix-a, mix-b ─► consumers        dead letters go to either topic, or nowhere
//!                             ├─► mix-stream ─► AMQP reader
//!                             ├─► amq.topic ─► MQTT session
//!                             └─► mix-linked ─ shovel ─► mix-sink
//!                  mix-back ────► mix-c ─► consumer
//! ```
//!
//! [`crate::oracle::fates`] checks the result.

mod consumers;
mod operator;
mod publisher;

use super::{NODES, Phase, Shared};
use crate::oracle::fates::Ledger;
use crate::oracle::traces;
use crate::rng::Rng;
use quorate_client::{Client, v1};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const FRONT: &str = "mix-front";
const BACK: &str = "mix-back";
/// The dead-letter topic of all queues after the faults. Each of the three topics has a witness with its own name.
const LAST: &str = "mix-last";

const CONSUMED: [(&str, &str); 3] = [("mix-a", FRONT), ("mix-b", FRONT), ("mix-c", BACK)];
const STREAM: &str = "mix-stream";
const LINKED: &str = "mix-linked";
const SINK: &str = "mix-sink";
/// The client ID and the user of the device.
const DEVICE: &str = "mix";
const DEVICE_PASSWORD: &str = "simulated";
pub(crate) const SESSION: &str = "mqtt-subscription-mixqos1";

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TRACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Even if faults have delayed the setup until their end, the mixture has this many messages.
const MESSAGES_MIN: usize = 30;

/// Each rejection can copy a message to several queues, so the traffic stops at this many deliveries.
const DELIVERIES_MAX: u64 = 1_500;

struct Mixture {
    shared: Rc<Shared>,
    client: Client,
    ledger: RefCell<Ledger>,
    deliveries: Cell<u64>,
}

/// Runs on a host that does not crash.
pub(crate) async fn run(shared: Rc<Shared>) {
    let mut rng = Rng::new(shared.seed, "mixture");
    let Some(client) = shared.client(&mut rng, None) else { return };
    let mixture = Rc::new(Mixture { shared, client, ledger: RefCell::default(), deliveries: Cell::new(0) });

    mixture.set_up(&mut rng).await;
    let mut consumers = JoinSet::new();
    mixture.start_consumers(&mut consumers, &mut rng);

    mixture.announce("publishes");
    let mut publisher_rng = Rng::new(rng.next(), "publisher");
    futures::join!(mixture.publish(&mut publisher_rng), mixture.operate(&mut rng));

    mixture.drain().await;
    mixture.ledger.borrow_mut().clock_lead = mixture.shared.oracle.borrow().clock_lead;
    mixture.finish_stream(&mut rng).await;
    consumers.shutdown().await;
    mixture.check_traces(&mut rng).await;

    let mut oracle = mixture.shared.oracle.borrow_mut();
    oracle.check(mixture.ledger.borrow().check());
    oracle.mixture_step = None;
}

impl Mixture {
    /// Whether messages are published, and clients misbehave.
    fn has_traffic(&self) -> bool {
        (self.shared.phase.get() == Phase::Faults || self.ledger.borrow().messages.len() < MESSAGES_MIN)
            && self.deliveries.get() < DELIVERIES_MAX
    }

    /// Traces every confirmed message through two nodes.
    async fn check_traces(&self, rng: &mut Rng) {
        self.announce("traces its messages");
        let clients = Vec::from_iter((1..=NODES).filter_map(|node| self.shared.client(rng, Some(node))));
        let messages = self.ledger.borrow().messages.clone();

        let checks =
            messages.iter().enumerate().filter(|(_, sent)| sent.is_confirmed).map(async |(number, _)| {
                let answers = [trace(&clients, number, 0).await, trace(&clients, number, 1).await];
                self.shared.oracle.borrow_mut().check(traces::check(&self.ledger.borrow(), number, &answers));
            });
        futures::future::join_all(checks).await;
    }

    /// Explains a run that does not end.
    fn announce(&self, step: impl Into<String>) {
        self.shared.oracle.borrow_mut().mixture_step = Some(step.into());
    }
}

/// Asks one node after another, until one answers.
async fn trace(clients: &[Client], number: usize, mut turn: usize) -> v1::TraceResponse {
    let request =
        v1::TraceRequest { id: number.to_string().into(), linearizable: true, ..Default::default() };

    loop {
        if let Ok(Ok(answer)) =
            timeout(TRACE_TIMEOUT, clients[(number + turn) % clients.len()].trace(request.clone(), drop))
                .await
        {
            return answer;
        }
        turn += 1;
        sleep(POLL_INTERVAL).await;
    }
}
