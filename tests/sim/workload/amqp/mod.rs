//! The AMQP clients. They share the topics with the gRPC clients, so messages cross between the protocols in both
//! directions.
//!
//! ```text
//! gRPC publishers ─┐         ┌──────► queues ─────► gRPC consumers
//!                  ├──► t0 ──┼─ # ──► amqp-work ──► consumers
//! AMQP publishers ─┘         └─ *.a ► amqp-jobs ──► workers ── tx ──┬─────────────────► amqp-results ──► consumer
//!                                                                    └─► amqp-delay ─ expired ─┘
//! ```

pub(crate) mod connection;
mod consumer;
pub(super) mod links;
mod policies;
pub(super) mod publisher;
mod temporary;
mod topologies;
mod worker;

use super::Shared;
use crate::oracle::{Queue, Source};
use crate::rng::Rng;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;

const WORK: Queue = Queue { name: "amqp-work", source: Source::Binding("#") };
const JOBS: Queue = Queue { name: "amqp-jobs", source: Source::Binding("*.a") };
const RESULTS: Queue = Queue { name: "amqp-results", source: Source::ResultsOf(JOBS.name) };

/// A queue without consumers, whose messages expire or overflow into [`RESULTS`].
const DELAY: &str = "amqp-delay";

/// The prefetch after the fault phase. It is large enough to clear any backlog in time.
const RECOVERY_PREFETCH: u16 = 200;

/// Encoded properties of which none is set.
const NO_PROPERTIES: &[u8] = &[0, 0];

/// How often to check whether the first topic exists.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the AMQP clients of one host.
pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    for queue in [WORK, JOBS, RESULTS] {
        shared.oracle.borrow_mut().queues.require(queue);
    }

    shared.oracle.borrow_mut().queues.delay_queue = Some(DELAY);

    while shared.topics.borrow().is_empty() {
        shared.pause(POLL_INTERVAL).await;
    }

    // `Shared::rng` would shift the streams of the gRPC clients. The time gives a restarted host new numbers.
    let mut streams = Rng::new(shared.seed, &format!("amqp {host} {:?}", super::now()));

    spawn_local(publisher::run(Rc::clone(&shared), host, Rng::new(streams.next(), "publisher")));
    spawn_local(consumer::run(Rc::clone(&shared), WORK, Rng::new(streams.next(), "consumer")));
    spawn_local(worker::run(Rc::clone(&shared), Rng::new(streams.next(), "worker")));

    if host == 0 {
        spawn_local(policies::run(Rc::clone(&shared), Rng::new(streams.next(), "policies")));
        consumer::run(shared, RESULTS, streams).await;
    } else {
        spawn_local(topologies::run(Rc::clone(&shared), Rng::new(streams.next(), "topologies")));
        temporary::run(shared, streams).await;
    }
}
