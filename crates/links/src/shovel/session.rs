//! Moves batches of messages while both ends of a shovel are open.
//!
//! The destination stores one batch at a time. The source delivers the next batch, and stores the acks of the last, in that time.

use super::demand::Demand;
use super::opening::OpenDestination;
use super::problem::{Failure, Problem};
use super::source::{Held, OpenSource};
use super::{Runner, alongside};
use crate::context::Ending;
use crate::definition::shovel::DeleteAfter;
use quorate_amqp::client::{Event, Input};
use quorate_broker::LinkState;
use quorate_machine::LinkKind;
use quorate_types::simulation;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// A batch ends at this size, unless it has only one message.
const BATCH_BYTES_MAX: usize = 2 << 20;

/// A shovel counts as blocked while a batch has been unconfirmed for this long.
const CONFIRM_WARNING_AFTER: Duration = Duration::from_secs(10);
/// After this time without a message, a shovel has recovered from its failures, or checks whether its source is empty.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// The same check at another broker. A lost connection keeps its messages there until its heartbeats are missed.
const FOREIGN_IDLE_AFTER: Duration = Duration::from_secs(30);
/// The shortest time between two looks for demand, so that a busy virtual host does not wake each shovel for each entry.
const DEMAND_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest time between two such looks while the shovel consumes.
const POLL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Runner<'_> {
    /// Opens the ends, and moves messages until one of them fails.
    pub(super) async fn run_session(&mut self, kept: &mut Option<OpenSource>) -> Result<Ending, Failure> {
        let stop = &self.context.stop;
        let Some(opened) = stop.run_until_cancelled(Box::pin(self.open(kept))).await else {
            return Ok(Ending::Stopped);
        };
        let (source, mut destination) = opened?;

        let ending = loop {
            match stop.run_until_cancelled(self.wait_for_messages(source, &mut destination)).await {
                None => break Ending::Stopped,
                Some(Ok(Some(ending))) => break ending,
                Some(Ok(None)) => self.move_batch(source, &mut destination).await?,
                Some(Err(failure)) => return Err(failure),
            }
        };

        if let OpenDestination::Confirms(peer, _) | OpenDestination::Transactions(peer, _) = &mut destination
        {
            peer.close().await;
        }
        Ok(ending)
    }

    /// Returns `None` when there is a message to move.
    async fn wait_for_messages(
        &mut self,
        source: &mut OpenSource,
        destination: &mut OpenDestination,
    ) -> Result<Option<Ending>, Failure> {
        let mut applied = self.context.term.applied();
        let mut is_idle = false;

        loop {
            applied.mark_unchanged();
            if self.has_finished(source, is_idle).await.map_err(Failure::Source)? {
                return Ok(Some(Ending::Finished));
            }
            if source.held.is_empty() {
                self.adjust_consumer(source).await.map_err(Failure::Source)?;
            }

            self.report(source);
            if !source.held.is_empty() {
                let Demand { has_workers, room, .. } = self.demand();

                // The workers at the source must get the messages that nobody takes here.
                if !has_workers && (room == 0 || self.failures > 0) {
                    source.peer.close().await;
                    self.failures = 0;
                    return Err(Failure::Source(Problem::NoDemand));
                }
                if room > 0 {
                    return Ok(None);
                }
            }

            let idle_after = self.idle_after(source);
            is_idle = tokio::select! {
                biased;
                problem = destination.failed() => return Err(Failure::Destination(problem)),
                () = source.receive() => false,
                () = vhost_changed(&mut applied), if self.shovel.source.on_demand => self.failures > 0,
                () = sleep(idle_after.unwrap_or_default()), if idle_after.is_some() => true,
            };
            if is_idle && source.held.is_empty() {
                self.failures = 0;
            }
        }
    }

    /// Handles the input of the source, and decides whether the shovel has done its work.
    async fn has_finished(&mut self, source: &mut OpenSource, is_idle: bool) -> Result<bool, Problem> {
        source.receive_available();
        source.check()?;

        let is_counted = self.progress.remaining == Some(0);
        source.take_acked().into_iter().for_each(|position| self.progress.stored.remove(position));

        // After a failover, the source may still deliver messages that are stored. They must not stay there.
        let stored = &self.progress.stored;
        let next = source.held.front().map(|held| held.position);
        let has_moved_all = is_counted && next.map_or(stored.is_empty(), |next| !stored.contains(next));
        if has_moved_all || next.is_some_and(|next| self.shovel.source.excludes(next)) {
            source.confirm_acks().await?;
            return Ok(true);
        }

        // Other consumers, or a time to live, may have taken some of the messages that were counted.
        if is_idle && self.ends_with_source() && source.obstacle.is_none() {
            return Ok(source.count_waiting().await? == 0 && source.held.is_empty());
        }
        Ok(false)
    }

    /// Whether the shovel has finished if its source is empty.
    fn ends_with_source(&self) -> bool {
        self.shovel.delete_after == DeleteAfter::QueueLength
            || self.context.key.kind == LinkKind::Move
            || self.progress.remaining == Some(0)
    }

    /// `None` if the shovel has nothing to check, so that it costs no CPU time while it is idle.
    fn idle_after(&self, source: &OpenSource) -> Option<Duration> {
        let may_end = self.ends_with_source();

        if may_end && !source.peer.is_quorate() {
            return Some(FOREIGN_IDLE_AFTER);
        }
        // The demand of a worker that polls ends without a change of the virtual host.
        let is_active = source.is_consuming() || !source.held.is_empty();
        (may_end || self.failures > 0)
            .then_some(IDLE_AFTER)
            .or((self.shovel.source.on_demand && is_active).then_some(POLL_CHECK_INTERVAL))
    }

    async fn move_batch(
        &mut self,
        source: &mut OpenSource,
        destination: &mut OpenDestination,
    ) -> Result<(), Failure> {
        let mut batch = self.take_batch(source);
        let monitor = &self.context.monitor;
        let warn = async {
            sleep(CONFIRM_WARNING_AFTER).await;
            monitor.set_blocked(
                "destination: the server confirms no message: it may be short of memory or disk space",
            );
            pending().await
        };
        let stored = alongside(self.store(&mut batch, source, destination), warn).await;

        // An ack covers all earlier messages, so those behind a refused one stay held.
        let count = batch.iter().take_while(|held| held.is_stored).count();
        batch.drain(count..).rev().for_each(|held| source.held.push_front(held));
        monitor.update(|status| {
            status.moved += count as u64;
            status.remaining = self.progress.remaining;
            status.discarded += stored.as_ref().map_or(0, |discarded| *discarded);
            status.pending = source.held.len() as u64;
        });

        if stored.is_ok() {
            simulation::reached("link moved a batch");
            self.failures = 0;
            self.batch_limit.record_success(Instant::now());
            self.record_progress(&batch);
            self.traffic.record_size(source.average_bytes(&batch));
            source.expect_size(self.traffic.message_bytes);

            // Before the ack, which lets the source deliver more.
            if source.is_consuming() {
                self.adjust_consumer(source).await.map_err(Failure::Source)?;
            }
        }
        if !matches!(destination, OpenDestination::Atomic(_)) {
            source.ack(&batch).map_err(Failure::Source)?;
        }
        stored.map(drop).map_err(Failure::Destination)
    }

    /// Takes the oldest messages, but no more new ones than remain to be moved.
    fn take_batch(&self, source: &mut OpenSource) -> Vec<Held> {
        let mut remaining = self.progress.remaining.unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut count = 0;

        for held in source.held.iter().take(self.batch_limit.messages().min(self.demand().room.max(1))) {
            let is_new = !self.progress.stored.contains(held.position);
            bytes += held.bytes();
            let is_excess = (is_new && remaining == 0) || self.shovel.source.excludes(held.position);
            if is_excess || (count > 0 && bytes > BATCH_BYTES_MAX) {
                break;
            }
            remaining -= u64::from(is_new);
            count += 1;
        }
        source.held.drain(..count).collect()
    }

    /// Marks the messages that the destination has confirmed. Returns how many of them it has discarded.
    async fn store(
        &mut self,
        batch: &mut [Held],
        source: &mut OpenSource,
        destination: &mut OpenDestination,
    ) -> Result<u64, Problem> {
        let stamp = self.stamp.advance();
        let Self { shovel, copier, progress, .. } = self;

        match destination {
            OpenDestination::Atomic(transactions) => {
                transactions.store(&mut source.peer, batch, copier, progress, stamp).await
            }
            OpenDestination::Transactions(peer, transactions) => {
                peer.check_output()?;
                alongside(transactions.store(peer, batch, copier, progress, stamp), source.run()).await
            }
            OpenDestination::Confirms(peer, confirms) => {
                peer.check_output()?;
                let storing = confirms.store(peer, batch, copier, shovel.destination.may_discard());
                let result = alongside(storing, source.run()).await;

                // Each message counts when it is acked. One behind a refused message could otherwise end the shovel too early.
                let count = batch.iter().take_while(|held| held.is_stored).count();
                progress.remaining =
                    progress.remaining.map(|remaining| remaining.saturating_sub(count as u64));
                result
            }
        }
    }

    pub(super) async fn adjust_consumer(&self, source: &mut OpenSource) -> Result<(), Problem> {
        if source.is_consuming() && self.progress.remaining == Some(0) {
            return Ok(());
        }

        let definition = &self.shovel.source;

        source.set_consuming(self.demand(), definition, &self.context.key.name).await
    }

    fn record_progress(&mut self, batch: &[Held]) {
        if let Some(queue) = self.shovel.destination.queue().filter(|_| self.shovel.source.on_demand)
            && let Some(acked) =
                self.context.term.read(|vhost| Some(vhost.queue_stats(queue)?.counters.acked)).flatten()
        {
            self.traffic.record_progress(batch, acked);
        }
    }

    fn demand(&self) -> Demand {
        Demand::of(self.shovel, &self.context.term, &self.traffic)
    }

    fn report(&self, source: &OpenSource) {
        let monitor = &self.context.monitor;
        monitor.update(|status| {
            status.pending = source.held.len() as u64;
            status.remaining = self.progress.remaining;
        });

        if let Some(obstacle) = source.obstacle.as_ref().filter(|_| source.held.is_empty()) {
            monitor.set_blocked(format!("source: {obstacle}"));
        } else if self.failures == 0 {
            monitor.set_state(if source.is_consuming() && self.demand().room > 0 {
                LinkState::Running
            } else {
                LinkState::Waiting
            });
        }
    }
}

impl OpenDestination {
    /// Keeps an idle connection alive. Returns when it has failed, or its checkpoint queue was deleted. Cancel safe.
    async fn failed(&mut self) -> Problem {
        let (Self::Confirms(peer, _) | Self::Transactions(peer, _)) = self else { return pending().await };
        let cancelled = peer.wait_for(|input| matches!(input, Input::Event(Event::Cancelled { .. })));

        cancelled.await.err().unwrap_or(Problem::Cancelled)
    }
}

async fn vhost_changed(applied: &mut watch::Receiver<u64>) {
    if applied.changed().await.is_err() {
        return pending().await;
    }
    sleep(DEMAND_CHECK_INTERVAL).await;
}
