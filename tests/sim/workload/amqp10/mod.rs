//! The clients of AMQP 1.0. They share the topics with the other clients, and have one exchange to themselves.
//!
//! ```text
//! other publishers ─┬──► t0 ────────┬────────► other queues
//!                   │               └─ a.# ──► amqp10-work ────► consumers
//! 1.0 publishers ───┴──► amqp10-in ─── a.# ──► amqp10-drained ─► drainer
//! ```
//!
//! Only 1.0 publishers use `amqp10-in`. It retains nothing, and its only queue is short and refuses messages when it is full. A message
//! that is released or rejected there must therefore never be delivered.

mod connection;
mod consumer;
mod publisher;
mod receiver;

use super::Shared;
use super::amqp::POLL_INTERVAL;
use crate::oracle::{Queue, Source};
use crate::rng::Rng;
use std::rc::Rc;
use tokio::task::spawn_local;

const WORK: Queue = Queue { name: "amqp10-work", source: Source::Binding("a.#") };
const DRAINED: Queue = Queue { name: "amqp10-drained", source: Source::Binding("a.#") };

/// The exchange of [`DRAINED`].
const EXCHANGE: &str = "amqp10-in";

/// The length limit of [`DRAINED`]. The publishers reach it in about half a second.
const DRAINED_LENGTH_MAX: i64 = 8;

/// Starts the AMQP 1.0 clients of one host.
pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    for queue in [WORK, DRAINED] {
        shared.oracle.borrow_mut().queues.require(queue);
    }

    while shared.topics.borrow().is_empty() {
        shared.pause(POLL_INTERVAL).await;
    }

    // `Shared::rng` would shift the streams of the gRPC clients. The time gives a restarted host new numbers.
    let mut streams = Rng::new(shared.seed, &format!("amqp10 {host} {:?}", super::now()));

    spawn_local(publisher::run(Rc::clone(&shared), host, Rng::new(streams.next(), "publisher")));

    if host == 0 {
        consumer::run(shared, consumer::RECOVERY_CREDIT, streams).await;
    } else {
        spawn_local(consumer::run_drainer(Rc::clone(&shared), Rng::new(streams.next(), "drainer")));

        // The run ends only if the other consumer receives the messages for which this one has withdrawn its credit.
        consumer::run(shared, 0, streams).await;
    }
}
