//! Shovels: links that move messages from one AMQP connection to another.
//!
//! A shovel acks a message only after the destination has confirmed it. When the destination fails, the shovel keeps its source
//! and its messages, and tries again. It has three ways to store a batch:
//!
//! | ends | way | guarantee |
//! |---|---|---|
//! | In the same local virtual host | One transaction publishes and acks | Exactly once, in order |
//! | Quorate at both ends | A transaction with a [checkpoint] | Exactly once, in order |
//! | Another broker at an end | A transaction, or publisher confirms | At least once |

mod batch_limit;
mod checkpoint;
mod clean_up;
pub(crate) mod collecting;
mod confirms;
mod copy;
mod demand;
#[cfg(test)]
mod fuzz;
mod opening;
pub(crate) mod peer;
mod positions;
pub(crate) mod problem;
mod session;
mod source;
#[cfg(test)]
mod tests;
mod traffic;
mod transactions;

pub(crate) use clean_up::{clean_up, delete_queue};

use crate::context::{Ending, LinkContext, queue_name};
use crate::definition::shovel::{DeleteAfter, Shovel};
use batch_limit::BatchLimit;
use checkpoint::{Progress, Stamp};
use copy::Copier;
use problem::{Failure, Problem};
use quorate_broker::LinkState;
use quorate_machine::LinkKind;
use quorate_types::Backoff;
use source::OpenSource;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use traffic::Traffic;

/// The pause after the first failure. It doubles with each further one.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
/// The longest pause after another broker's exchange has refused a message. Each retry leaves a copy in its queues that have room.
const NACK_DELAY_MAX: Duration = Duration::from_secs(300);
/// A shovel is blocked after this many failures in a row. Fewer are normal during an election, or while it finds the batch that fits.
const FAILURES_UNTIL_BLOCKED: u32 = 4;
/// The time within which a shovel notices that one of its queues can expire.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The state of a shovel that outlasts its connections.
struct Runner<'a> {
    shovel: &'a Shovel,
    context: &'a LinkContext,
    copier: Copier<'a>,
    progress: Progress,
    /// The last message that was sent to the checkpoint queue.
    stamp: Stamp,
    batch_limit: BatchLimit,
    traffic: Traffic,
    /// Number of failures since the last success.
    failures: u32,
    /// Whether both ends were open at some time.
    has_started: bool,
}

/// Runs a shovel until it is asked to stop, or has finished.
pub(crate) async fn run(shovel: &Shovel, context: &LinkContext) -> Ending {
    alongside(Box::pin(move_messages(shovel, context)), Box::pin(keep_queues(shovel, context))).await
}

/// Keeps local queues from expiring with messages: a source while the shovel is blocked, and a destination that must store them.
async fn keep_queues(shovel: &Shovel, context: &LinkContext) -> Infallible {
    let Shovel { source, destination, .. } = shovel;
    let source_queue = queue_name(source, &context.id);
    let ends = [
        (&source.uris, (!source.on_demand).then_some(&*source_queue)),
        (&destination.uris, destination.queue().filter(|_| destination.must_store)),
    ];

    loop {
        let mut pause = RENEWAL_INTERVAL_MAX;

        for (uris, queue) in ends {
            let Some(queue) = queue.filter(|_| uris.iter().all(|uri| uri.is_in(context.term.vhost()))) else {
                continue;
            };
            let expiry = context.term.read(|vhost| {
                let expires_after = vhost.config_of_queue(queue)?.lifetime.expires_after?;
                Some((expires_after, vhost.ready_count(queue)? > 0 && vhost.consumer_count(queue)? == 0))
            });
            let Some((expires_after, is_at_risk)) = expiry.flatten() else { continue };

            pause = pause.min(expires_after / 3);
            if is_at_risk && let Ok(mut peer) = peer::Peer::connect(uris, context).await {
                peer.count_queue(queue).await.ok();
                peer.close().await;
            }
        }
        sleep(pause.max(RETRY_DELAY_MIN)).await;
    }
}

async fn move_messages(shovel: &Shovel, context: &LinkContext) -> Ending {
    let mut runner = Runner {
        shovel,
        context,
        copier: Copier::new(shovel, context),
        progress: Progress::default(),
        stamp: Stamp { writer: context.term.random(), sequence: 0 },
        batch_limit: BatchLimit::new(),
        traffic: Traffic::default(),
        failures: 0,
        has_started: false,
    };
    runner.adopt(Progress::default());
    let mut source = None;

    let ending = loop {
        let failure = match Box::pin(runner.run_session(&mut source)).await {
            Ok(ending) => break ending,
            Err(failure) if is_source_of_move_deleted(&failure, context) => break Ending::Finished,
            Err(failure) => failure,
        };
        if let Some(lost) = source.take_if(|_| matches!(failure, Failure::Source(_)) || shovel.is_atomic()) {
            runner.traffic.record_size(lost.average_bytes(&[]));
        }

        let pause = context.stop.run_until_cancelled(sleep(runner.record(&failure)));
        alongside(pause, run_source(&mut source)).await;
    };

    if let Some(source) = &mut source {
        source.peer.close().await;
    }
    context.monitor.update(|status| {
        status.pending = 0;
        // Before the first start, the count is not that of the checkpoint.
        if runner.has_started {
            status.remaining = runner.progress.remaining;
        }
    });
    ending
}

impl Runner<'_> {
    /// Continues from a checkpoint. The count starts again if the definition has another limit.
    fn adopt(&mut self, mut progress: Progress) {
        let delete_after = self.shovel.delete_after;

        if progress.delete_after != delete_after {
            progress.delete_after = delete_after;
            progress.remaining =
                if let DeleteAfter::Count(count) = delete_after { Some(count) } else { None };
        }
        self.progress = progress;
    }

    /// Reports a failure, and returns the pause before the next attempt.
    fn record(&mut self, failure: &Failure) -> Duration {
        let LinkContext { monitor, term, key, .. } = self.context;
        tracing::debug!(vhost = %term.vhost(), link = %key, %failure, "a link has failed: retrying");

        let is_nack = matches!(failure, Failure::Destination(Problem::Nacked));
        if is_nack {
            self.batch_limit.record_nack(Instant::now());
        } else {
            self.batch_limit.record_failure();
        }

        self.failures = self.failures.saturating_add(1);
        monitor.update(|status| status.failures += 1);
        if self.failures >= FAILURES_UNTIL_BLOCKED {
            monitor.set_refused(failure.to_string(), failure.code());
        } else if monitor.state() != LinkState::Blocked {
            monitor.set_state(LinkState::Starting);
        }

        let may_flood = is_nack && self.shovel.destination.queue().is_none();
        let delay_max =
            self.shovel.reconnect_delay.max(if may_flood { NACK_DELAY_MAX } else { Duration::ZERO });
        let delay = Backoff::new(RETRY_DELAY_MIN, delay_max).after(self.failures);

        // Links that have failed together must not all return at the same moment.
        delay - delay / 1_024 * u32::from(term.random().to_le_bytes()[0])
    }
}

/// A move must then end, or it would take the messages of a later queue with the same name.
fn is_source_of_move_deleted(failure: &Failure, context: &LinkContext) -> bool {
    context.key.kind == LinkKind::Move
        && matches!(failure, Failure::Source(problem) if problem.reply_code() == Some(peer::NOT_FOUND))
}

/// Waits for `work`, and runs `background` in that time.
pub(crate) async fn alongside<T>(
    work: impl Future<Output = T>,
    background: impl Future<Output = Infallible>,
) -> T {
    tokio::select! {
        biased;
        result = work => result,
        never = background => match never {},
    }
}

/// Keeps the connection to the source alive, if there is one.
async fn run_source(source: &mut Option<OpenSource>) -> Infallible {
    match source {
        Some(source) => source.run().await,
        None => pending().await,
    }
}
