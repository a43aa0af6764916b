//! The batcher's task and its handle. While this node leads a group, the task collects the operations that all nodes
//! submit, proposes them as Raft entries, and answers each operation when its entry has been applied.

use super::entry_builder::{EntryBuilder, EntryContents, QueuedOp, Size, Waiters, message_count};
use super::{Outcome, Proposed, Proposer, ReplyTo};
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::{Kind, Spans, Traces};
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{FuturesOrdered, StreamExt};
use quorate_consensus::spawn_supervised;
use quorate_machine::{Envelope, Op, Reply, VhostOp, entry};
use quorate_types::{Reason, Refusal, Rope};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The fixed overhead in bytes that is counted for each operation, so that the byte limit also bounds many small ones.
pub(super) const OP_OVERHEAD_BYTES: usize = 128;

/// A lingering batch is proposed after this many yields in a row have brought no operation.
const IDLE_YIELDS_MAX: usize = 4;
/// The longest time that a batch lingers. Only a node that is short of CPU time reaches it.
const LINGER_MAX: Duration = Duration::from_millis(5);
/// How long acks for which no client waits are held back. At 500 messages per second or more, they then share the entry of the
/// next publish, which halves the syncs.
const ACK_DELAY: Duration = Duration::from_millis(2);
/// An entry with this many operations shows that several clients are at work, so the next batch lingers.
const BUSY_OPERATIONS_MIN: usize = 3;

/// The limits of a batcher.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatcherOptions {
    /// An entry is full at this size, and is then proposed without waiting for the previous fsync. A larger operation
    /// gets an entry of its own. 4 MiB, because replication never splits an entry.
    pub(crate) entry_bytes_max: usize,
    /// The same limit as a number of messages. 10,000, which bounds the time to apply one entry.
    pub(crate) entry_messages_max: u64,
    /// Maximum steps of work ([`quorate_types::Limits::steps_max`]) in an entry with several operations. The remaining
    /// operations go into the next entry. 1,000,000 steps keep a replica busy for about 50 ms, which bounds the delay
    /// for later operations.
    pub(crate) entry_steps_max: u64,
    /// Maximum number of entries waiting for a majority. 64 is a long queue for entries of 4 MiB, but small entries
    /// need that depth.
    pub(crate) entries_in_flight_max: usize,
    /// Maximum bytes of accepted, unanswered operations. Above it, [`Batcher::submit`] waits.
    pub(crate) bytes_max: usize,
    /// Maximum number of operations queued for an entry. Above it, [`Batcher::submit`] waits.
    pub(crate) ops_max: usize,
}

impl BatcherOptions {
    /// The size limit of one entry.
    fn entry_max(&self) -> Size {
        Size { bytes: self.entry_bytes_max, messages: self.entry_messages_max }
    }
}

impl Default for BatcherOptions {
    fn default() -> Self {
        Self {
            entry_bytes_max: 4 << 20,
            entry_messages_max: 10_000,
            entry_steps_max: 1_000_000,
            entries_in_flight_max: 64,
            bytes_max: 128 << 20,
            ops_max: 65_536,
        }
    }
}

/// An operation that is submitted to the group's leader.
#[derive(Debug)]
pub(crate) struct Submission {
    /// The operation with its session and sequence number.
    pub(crate) envelope: Envelope,
    /// The operation's payloads, which become part of the entry block. Empty if the operation stores no
    /// messages.
    pub(crate) fragment: Rope,
    /// Where to send the outcome.
    pub(crate) reply: ReplyTo,
}

/// Handle of a group's batcher.
#[derive(Clone)]
pub(crate) struct Batcher {
    tx: mpsc::Sender<QueuedOp>,
    budget: Arc<Semaphore>,
    budget_bytes: usize,
    proposer: Arc<dyn Proposer>,
    traces: Traces,
}

impl Batcher {
    /// Spawns the batcher of a group. It runs until `stop` is cancelled.
    pub(crate) fn spawn(
        proposer: Arc<dyn Proposer>,
        options: BatcherOptions,
        metrics: DataMetrics,
        traces: Traces,
        stop: CancellationToken,
    ) -> Self {
        let (tx, rx) = mpsc::channel(options.ops_max);
        let task = Task {
            rx,
            proposer: proposer.clone(),
            options,
            metrics,
            builder: EntryBuilder::default(),
            flushing: None,
            is_busy: false,
            held_until: None,
            in_flight: FuturesOrdered::new(),
        };
        spawn_supervised("batcher", task.run(stop));
        let budget = Arc::new(Semaphore::new(options.bytes_max));
        Self { tx, budget, budget_bytes: options.bytes_max, proposer, traces }
    }

    fn start_spans(&self, submission: &Submission) -> Spans {
        self.traces.begin_for_publishes(
            Kind::Commit,
            submission.envelope.op.publishes(),
            &submission.fragment,
        )
    }

    /// Queues an operation after all earlier ones. If this node does not lead the group, the operation is answered at
    /// once with a retryable refusal.
    ///
    /// If the queue is full, the call waits in FIFO order instead of refusing. A refusal would make the sender resend
    /// all its unanswered operations to keep their order, so they would be written to the log twice. The senders'
    /// in-flight limits bound the number of waiters.
    ///
    /// Dropping the future discards the operation if it has not been queued yet.
    pub(crate) async fn submit(&self, submission: Submission) {
        if let Err(refusal) = self.proposer.check_leader() {
            return submission.reply.send(Outcome::Retry(refusal));
        }
        let spans = self.start_spans(&submission);
        let op = &submission.envelope.op;
        let bytes = submission.fragment.len() + op.heap_bytes() + OP_OVERHEAD_BYTES;
        let size = Size { bytes, messages: message_count(op) };
        // The services limit an operation to far less than u32::MAX bytes. Ask for at most the whole budget, because a
        // larger request would wait forever.
        let permit_bytes = u32::try_from(bytes.min(self.budget_bytes)).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.budget).acquire_many_owned(permit_bytes).await else {
            return submission.reply.send(Outcome::Retry(stopping()));
        };
        let queued = QueuedOp { submission, size, permit, spans };
        if let Err(mpsc::error::SendError(queued)) = self.tx.send(queued).await {
            queued.submission.reply.send(Outcome::Retry(stopping()));
        }
    }
}

fn stopping() -> Refusal {
    Refusal::new(Reason::Unavailable, "the leader of the group is stopping: send again")
}

fn outcome_unknown() -> Refusal {
    Refusal::new(Reason::NoQuorum, "the leader changed before the operation was decided: send it again")
}

type EntryResult = (Waiters, Result<Vec<Reply>, Refusal>);

struct Task {
    rx: mpsc::Receiver<QueuedOp>,
    proposer: Arc<dyn Proposer>,
    options: BatcherOptions,
    metrics: DataMetrics,
    builder: EntryBuilder,
    /// The newest entry has at least [`BUSY_OPERATIONS_MIN`] operations.
    is_busy: bool,
    /// Set while all queued operations can wait for another one.
    held_until: Option<Instant>,
    /// Resolves when the leader has synced the newest entry to its own disk.
    flushing: Option<oneshot::Receiver<()>>,
    /// Entries that are waiting for a majority. Ordered, so that operations are answered in log order.
    in_flight: FuturesOrdered<BoxFuture<'static, EntryResult>>,
}

impl Task {
    async fn run(mut self, stop: CancellationToken) {
        loop {
            while self.should_propose() {
                self.linger().await;
                self.propose_entry().await;
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(result) = self.in_flight.next(), if !self.in_flight.is_empty() => self.answer(result),
                // A dropped sender counts as flushed, because the entry's outcome reports any failure.
                Some(_) = OptionFuture::from(self.flushing.as_mut()) => self.flushing = None,
                queued = self.rx.recv(), if !self.is_full() => match queued {
                    Some(queued) => self.enqueue(queued),
                    None => break,
                },
                Some(()) = OptionFuture::from(self.held_until.map(sleep_until)) => self.held_until = None,
            }
        }
        self.rx.close();
        self.builder.abandon().for_each(|reply| reply.send(Outcome::Retry(stopping())));
        while let Some(queued) = self.rx.recv().await {
            queued.submission.reply.send(Outcome::Retry(stopping()));
        }
    }

    /// Adds an operation, and all others already in the channel, to the next entry, so that one wake-up makes one
    /// entry.
    fn enqueue(&mut self, queued: QueuedOp) {
        self.push(queued);
        while !self.is_full()
            && let Ok(queued) = self.rx.try_recv()
        {
            self.push(queued);
        }
    }

    fn push(&mut self, queued: QueuedOp) {
        if self.builder.is_empty() {
            self.held_until = Some(Instant::now() + ACK_DELAY);
        }
        self.held_until.take_if(|_| match &queued.submission.envelope.op {
            Op::Vhost(op @ VhostOp::Settle { .. }) => !self.proposer.can_wait(op),
            _ => true,
        });

        self.builder.push(queued, self.options.entry_max());
    }

    fn is_full(&self) -> bool {
        self.builder.is_full(self.options.entry_max())
    }

    /// A full entry is proposed at once. Any other entry waits for the previous fsync, and an entry of only settlements
    /// also waits until no entry is in flight and it is no longer held. `entries_in_flight_max` applies to all of them.
    fn should_propose(&self) -> bool {
        let may_propose_early = self.flushing.is_none()
            && self.held_until.is_none()
            && (self.in_flight.is_empty() || !self.builder.can_linger());
        !self.builder.is_empty()
            && self.in_flight.len() < self.options.entries_in_flight_max
            && (may_propose_early || self.is_full())
    }

    /// Lets other tasks run while they keep submitting operations, because a small entry costs as many fsyncs and
    /// network messages as a large one. It never waits for a timer, and never delays a lone publisher.
    async fn linger(&mut self) {
        let deadline = Instant::now() + LINGER_MAX;
        let mut idle_yields = 0;

        while (self.is_busy || self.builder.can_linger())
            && !self.is_full()
            && idle_yields < IDLE_YIELDS_MAX
            && Instant::now() < deadline
        {
            tokio::task::yield_now().await;

            if let Ok(queued) = self.rx.try_recv() {
                self.enqueue(queued);
                idle_yields = 0;
            } else {
                idle_yields += 1;
            }
        }
    }

    /// How many queued operations stay within the steps of one entry. At least one.
    fn operations_within_entry(&self) -> usize {
        match self.builder.ops().as_slice() {
            [_] => 1,
            ops => self.proposer.operations_within(ops, self.options.entry_steps_max).max(1),
        }
    }

    async fn propose_entry(&mut self) {
        let count = self.operations_within_entry();
        self.held_until = None;

        let EntryContents { ops, fragments, waiters } = self.builder.take(count, self.options.entry_max());
        let bytes = entry::encode_parts(self.proposer.timestamp(), &ops, &fragments);
        let has_block = !fragments.is_empty();
        self.is_busy = ops.len() >= BUSY_OPERATIONS_MIN;
        self.metrics.entry_proposed(ops.len(), bytes.len());
        match self.proposer.propose(bytes, has_block).await {
            Ok(Proposed { flushed, outcome }) => {
                self.flushing = Some(flushed);
                self.in_flight.push_back(Box::pin(async move { (waiters, outcome.await) }));
            }
            Err(refusal) => refuse_all(waiters, &refusal),
        }
    }

    fn answer(&mut self, (waiters, result): EntryResult) {
        match result {
            Ok(replies) if replies.len() == waiters.len() => {
                for ((reply, _permit, spans), answer) in waiters.into_iter().zip(replies) {
                    let answer = answer.map_err(Refusal::from);
                    spans.end(answer.as_ref().err());
                    reply.send(Outcome::Replied(answer));
                }
            }
            // The state machine returns one reply per operation. If the counts differ, replies must not go to the wrong
            // operations.
            Ok(_) => refuse_all(waiters, &outcome_unknown()),
            Err(refusal) => refuse_all(waiters, &refusal),
        }
    }
}

fn refuse_all(waiters: Waiters, refusal: &Refusal) {
    for (reply, _permit, spans) in waiters {
        spans.end(Some(refusal));
        reply.send(Outcome::Retry(refusal.clone()));
    }
}

#[cfg(test)]
#[path = "task_tests.rs"]
mod tests;
