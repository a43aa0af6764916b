//! Reads the messages of a webhook's consumer, and decides when each is posted.

use super::connection::Connection;
use super::poster::{Finished, Held, Poster};
use super::retries::{Pacing, weight_of};
use super::server::{Answer, Server};
use crate::context::LinkContext;
use crate::memory::LinkMemory;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_broker::{Consumer, ReadLimits};
use quorate_http_api::Received;
use quorate_machine::{Settlement, Verdict};
use quorate_topology::QueueKind;
use quorate_types::Refusal;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Node.js closes an idle connection after 5 s. A firewall may forget one without notice, which would cost a timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The time in which running requests can end after a stop. The others are sent again later.
const FINISH_TIMEOUT: Duration = Duration::from_secs(4);

/// How often a link that holds messages reads the queue's consumer timeout. An operator can shorten it at any time.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a dispatcher has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    Stopped,
    /// The server has answered 410.
    Gone,
}

pub(super) struct Dispatcher<'a> {
    context: &'a LinkContext,
    poster: Poster<'a>,
    consumer: Consumer,
    memory: Arc<LinkMemory>,
    pacing: Pacing,
    /// The messages that are read and not posted yet, in the order of their grants.
    waiting: VecDeque<Held>,
    running: FuturesUnordered<BoxFuture<'a, Finished>>,
    /// The keys of the running requests, if the queue keeps each key in order.
    busy_keys: BTreeSet<String>,
    /// The messages that no server has refused. They are returned without using up an attempt.
    to_release: Vec<Settlement>,
    /// Each has the time at which it is closed. The newest is last.
    idle: VecDeque<(Instant, Connection)>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(
        context: &'a LinkContext,
        server: &'a Server<'a>,
        consumer: Consumer,
        origin: [u8; 16],
        kind: QueueKind,
    ) -> Self {
        let poster = Poster {
            server,
            vhost: Arc::clone(consumer.vhost()),
            consumer: consumer.id(),
            origin: u128::from_be_bytes(origin),
            is_ordered_by_key: kind == QueueKind::KeyOrdered,
        };

        Self {
            context,
            poster,
            pacing: Pacing::new(consumer.credit() as usize),
            consumer,
            memory: LinkMemory::new(&context.memory),
            waiting: VecDeque::new(),
            running: FuturesUnordered::new(),
            busy_keys: BTreeSet::new(),
            to_release: Vec::new(),
            idle: VecDeque::new(),
        }
    }

    /// Posts the messages of `queue`, and detaches the consumer in the end.
    pub(super) async fn run(mut self) -> Result<Exit, Refusal> {
        let exit = self.dispatch().await;

        let finishing = async {
            while let Some(finished) = self.running.next().await {
                self.record(finished).ok();
            }
        };
        timeout(FINISH_TIMEOUT, finishing).await.ok();

        // If one of these steps fails, a message only uses up an attempt.
        self.to_release.extend(self.waiting.iter().map(|held| held.settlement(Verdict::Release)));
        self.poster.settle(self.to_release).await.ok();
        self.consumer.detach().await.ok();
        exit
    }

    async fn dispatch(&mut self) -> Result<Exit, Refusal> {
        let context = self.context;
        let mut extended_at = None;
        let mut check_at = None;

        loop {
            self.start_requests()?;

            let held = self.waiting.len() + self.running.len();
            context.monitor.update(|status| status.pending = held as u64);

            // An idle link has no timer.
            let now = Instant::now();
            extended_at = (held > 0).then(|| extended_at.unwrap_or(now));
            check_at = (held > 0).then(|| check_at.unwrap_or(now + TIMEOUT_CHECK_INTERVAL));
            self.idle.retain(|(closes_at, _)| now < *closes_at);
            let timers =
                [check_at, self.pacing.pause(now), self.idle.front().map(|(closes_at, _)| *closes_at)];
            let wake_at = timers.into_iter().flatten().min();

            let ready = self.consumer.ready();
            tokio::select! {
                biased;
                () = context.stop.cancelled() => return Ok(Exit::Stopped),
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {
                    if check_at.take_if(|at| *at <= Instant::now()).is_some()
                        && extended_at.take_if(|at| self.needs_extension(*at)).is_some()
                    {
                        self.extend_leases().await?;
                    }
                }
                Some(finished) = self.running.next() => {
                    if let Some(exit) = self.record(finished)? {
                        return Ok(exit);
                    }
                }
                ready = ready, if self.memory.has_room() => {
                    ready?;
                    self.read().await?;
                }
            }
        }
    }

    /// Reads one message, so that the link exceeds its memory by at most that.
    async fn read(&mut self) -> Result<(), Refusal> {
        for run in self.consumer.read(ReadLimits { messages_max: 1, bytes_max: 1 }).await? {
            for message in Received::from_run(&run)? {
                self.waiting.push_back(Held {
                    message,
                    attempts: run.attempt.saturating_sub(run.revocations),
                    granted_end: run.granted_end(),
                    _memory: self.memory.charge(run.messages.bytes),
                });
            }
        }
        Ok(())
    }

    fn start_requests(&mut self) -> Result<(), Refusal> {
        if self.waiting.is_empty() {
            return Ok(());
        }

        // A nack revokes the leases of the later messages with its key.
        let leases = self.poster.leases()?;
        self.waiting.retain(|held| leases.iter().any(|lease| held.is_in(lease)));

        while self.pacing.allows_request(self.running.len(), Instant::now())
            && let Some(index) =
                self.waiting.iter().position(|held| !self.busy_keys.contains(&held.message.key))
            && let Some(held) = self.waiting.remove(index)
        {
            if self.poster.is_ordered_by_key && !held.message.key.is_empty() {
                self.busy_keys.insert(held.message.key.clone());
            }
            self.consumer.set_sent(held.granted_end.max(self.consumer.sent()));

            let connection = self.idle.pop_back().map(|(_, connection)| connection);
            let random = self.context.term.random();
            self.running.push(Box::pin(self.poster.clone().deliver(held, connection, random)));
        }
        Ok(())
    }

    /// Returns the reason to end, if there is one.
    fn record(&mut self, finished: Finished) -> Result<Option<Exit>, Refusal> {
        let Finished { held, answer, connection } = finished;
        let monitor = &self.context.monitor;
        self.busy_keys.remove(&held.message.key);
        self.idle.extend(connection.map(|connection| (Instant::now() + IDLE_TIMEOUT, connection)));

        match answer {
            Ok(Answer::Accepted) => {
                self.pacing.record_success();
                monitor.update(|status| status.moved += 1);
                monitor.set_running();
            }
            Ok(Answer::Failed(failure)) => {
                let pause = if failure.is_rate_limit { failure.retry_after } else { Duration::ZERO };
                monitor.update(|status| status.failures += 1);

                let is_last = self
                    .poster
                    .vhost
                    .read(|vhost| vhost.is_last_attempt(self.poster.consumer, held.attempts))?;
                let weight = weight_of(failure.culprit, held.attempts, is_last);
                if self.pacing.record_failure(weight, pause, Instant::now()) {
                    monitor.set_blocked(failure.reason);
                }
            }
            Ok(Answer::Gone) | Err(_) => {
                self.to_release.push(held.settlement(Verdict::Release));
                return answer.map(|_| Some(Exit::Gone));
            }
        }
        Ok(None)
    }

    fn needs_extension(&self, extended_at: Instant) -> bool {
        self.consumer.consumer_timeout().is_some_and(|timeout| extended_at.elapsed() >= timeout / 3)
    }

    async fn extend_leases(&mut self) -> Result<(), Refusal> {
        let extensions = self.poster.leases()?.into_iter().map(|lease| Settlement {
            first: lease.position,
            last: lease.position + lease.count - 1,
            attempt: lease.attempt,
            verdict: Verdict::Extend,
            failure: None,
        });
        let extensions = extensions.collect();
        self.poster.settle(extensions).await
    }
}
