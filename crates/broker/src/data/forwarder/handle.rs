//! The handle through which services submit operations to a group's forwarder, and the types of those operations.
//!
//! The forwarder sends operations to the group's leader, and resends them until they are answered. Most operations that
//! no client has numbered get their sequence numbers from the *gateway's session*, which is this node's own session
//! with the group.

use super::budget::{Budget, Permits};
use super::link::Routes;
use super::task::Task;
use crate::cluster::identity::BootCounter;
use crate::data::group_version::check_supported;
use crate::observe::metrics::DataMetrics;
use parking_lot::Mutex;
use quorate_consensus::spawn_supervised;
use quorate_machine::{Op, RenderedReply};
use quorate_types::{GroupId, NodeId, Reason, Refusal, Rope, SessionId};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// The limits and timeouts of a forwarder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwarderOptions {
    /// Maximum number of operations in the task's queue, including those in flight. The same number can wait in the
    /// channel to the task. Further ones are refused with `OVERLOADED`.
    pub(crate) ops_max: usize,
    /// Maximum bytes of queued and in-flight operations. Further ones are refused with `OVERLOADED`.
    pub(crate) bytes_max: usize,
    /// Maximum number of operations in flight. It is below the size of a session's reply cache (10,000), so that a
    /// retry always finds its original result.
    pub(crate) in_flight_ops_max: usize,
    /// A link to another node is dropped if it has operations in flight and answers none for this long. Keepalives
    /// detect a broken connection sooner. The timeout is long so that a leader without a majority is not flooded with
    /// resends.
    pub(crate) answer_timeout: Duration,
    /// The initial delay before a retry. It doubles with each failure, up to 16 times this value.
    pub(crate) backoff: Duration,
}

impl Default for ForwarderOptions {
    fn default() -> Self {
        Self {
            ops_max: 32_768,
            bytes_max: 64 << 20,
            in_flight_ops_max: 8_192,
            answer_timeout: Duration::from_secs(10),
            backoff: Duration::from_millis(20),
        }
    }
}

/// The source of an operation's session and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// The operation gets the next sequence number of the gateway's own session.
    Gateway,
    /// Like `Gateway`, but the operation fails with `UNAVAILABLE` if this session of the gateway has ended. Operations
    /// can be lost with a session, so a later one in the next session would leave a gap.
    GatewaySession(SessionId),
    /// The client has numbered the operation.
    Client {
        /// The client's session.
        session: SessionId,
        /// The sequence number in that session.
        sequence: u64,
    },
    /// The operation has no sequence number, because it opens or closes a session.
    None,
}

impl Numbering {
    /// Whether the gateway's session numbers the operation.
    pub(super) fn is_gateway(self) -> bool {
        matches!(self, Self::Gateway | Self::GatewaySession(_))
    }
}

/// An operation for a group.
#[derive(Debug)]
pub(crate) struct Operation {
    /// How the operation gets its session and sequence number.
    pub(crate) numbering: Numbering,
    /// The operation. In an `Attach`, the consumer has session 0: the forwarder fills in the session that is current
    /// when the operation is sent.
    pub(crate) op: Op,
    /// The operation's payloads, which become part of the entry block. Empty if the operation stores no
    /// messages.
    pub(crate) fragment: Rope,
    pub(crate) reservation: Reservation,
}

/// The resources that are reserved for the messages of an operation until it is answered.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    pub(crate) _memory: Option<OwnedSemaphorePermit>,
    pub(crate) _disk: Option<OwnedSemaphorePermit>,
}

impl Operation {
    pub(crate) fn new(numbering: Numbering, op: Op, fragment: Rope) -> Self {
        Self { numbering, op, fragment, reservation: Reservation::default() }
    }

    /// An operation without payloads, in the gateway's session.
    pub(crate) fn of_gateway(op: Op) -> Self {
        Self::new(Numbering::Gateway, op, Rope::new())
    }
}

/// The handling of an unsent operation when its caller stops waiting for the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnCallerGone {
    /// Send it anyway, for example because it reports something that has already happened on this node.
    Send,
    /// Discard it. The caller has timed out, or has retried on another node. Applied late, the operation would act on a
    /// state that the caller has not seen.
    Discard,
}

/// The final result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Completion {
    /// The gateway's session at the time of the answer, or `SessionId::NONE`.
    pub(crate) session: SessionId,
    /// The state machine's reply, or a reply that this node has made without the group, such as `NO_QUORUM`.
    pub(crate) reply: RenderedReply,
}

/// The receiver of an operation's answer, or the reason why the operation was not queued.
pub(crate) type Submitted = Result<oneshot::Receiver<Completion>, Refusal>;

/// A submitted operation, as the handle sends it to the forwarder's task.
pub(super) struct Command {
    pub(super) operation: Operation,
    pub(super) on_caller_gone: OnCallerGone,
    pub(super) caller: oneshot::Sender<Completion>,
    pub(super) permits: Permits,
}

/// Handle of a group's forwarder.
#[derive(Clone)]
pub(crate) struct Forwarder {
    group: GroupId,
    routes: Arc<dyn Routes>,
    tx: mpsc::Sender<Command>,
    budget: Budget,
    session: watch::Receiver<Option<SessionId>>,
    renew: watch::Sender<Option<SessionId>>,
    backlog: Arc<Backlog>,
}

/// The unfinished work of the task, as its handles see it.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) operations: AtomicUsize,
    pub(super) unanswered_since: Mutex<Option<Instant>>,
    /// When the group last completed an operation, or a part of one.
    pub(super) advanced_at: Mutex<Option<Instant>>,
}

/// The dependencies of a [`Forwarder`].
pub(crate) struct ForwarderParts {
    /// The ID of the group.
    pub(crate) group: GroupId,
    /// This node's ID.
    pub(crate) me: NodeId,
    /// Issues the boot IDs for this node's sessions.
    pub(crate) boots: BootCounter,
    /// Finds the group's leader and opens links to it.
    pub(crate) routes: Arc<dyn Routes>,
    /// The node-wide byte budget for unanswered operations, shared by all forwarders.
    pub(crate) node_budget: Arc<Semaphore>,
    /// Limits and timeouts.
    pub(crate) options: ForwarderOptions,
    /// The data plane's metrics.
    pub(crate) metrics: DataMetrics,
}

impl Forwarder {
    /// Spawns a group's forwarder, which opens the gateway's session at once. It runs until `stop` is cancelled.
    pub(crate) fn spawn(parts: ForwarderParts, stop: CancellationToken) -> Self {
        let (tx, rx) = mpsc::channel(parts.options.ops_max);
        let (session_tx, session) = watch::channel(None);
        let renew = watch::Sender::new(None);
        let backlog = Arc::<Backlog>::default();
        let handle = Self {
            group: parts.group,
            routes: Arc::clone(&parts.routes),
            tx,
            budget: Budget::new(&parts.options, Arc::clone(&parts.node_budget)),
            session,
            renew: renew.clone(),
            backlog: Arc::clone(&backlog),
        };
        spawn_supervised("forwarder", Task::new(parts, rx, session_tx, renew.subscribe(), backlog).run(stop));
        handle
    }

    /// How long a leader on another node has answered none of the operations in flight.
    pub(crate) fn time_without_answer(&self) -> Duration {
        self.backlog.unanswered_since.lock().map(|since| since.elapsed()).unwrap_or_default()
    }

    /// Appends an operation to the queue. Calls from one task keep their order.
    ///
    /// The operation is sent even if the receiver is dropped. The exception is an operation that a client has numbered:
    /// it may then be discarded while the leader is unknown or sends no replies.
    ///
    /// # Errors
    /// `OVERLOADED` if the queue or the node's budget is full; `UNAVAILABLE` if the group has stopped on this node;
    /// `UPGRADING` if the version of the group lacks the operation.
    pub(crate) fn submit(&self, operation: Operation) -> Submitted {
        self.enqueue(operation, OnCallerGone::Send)
    }

    /// Like [`Self::submit`], for a caller that may stop waiting. Dropping the receiver discards the operation if it
    /// has not been sent yet. An operation that has been sent may still be applied.
    ///
    /// # Errors
    /// As `submit`.
    pub(crate) fn submit_while_awaited(&self, operation: Operation) -> Submitted {
        self.enqueue(operation, OnCallerGone::Discard)
    }

    /// Like [`Self::submit`], but waits for room. This is for protocols that cannot ask a client to send an
    /// operation again. Operations keep their order if the caller awaits each call before the next.
    ///
    /// If the future is dropped before it completes, the operation is not queued.
    ///
    /// # Errors
    /// `OVERLOADED` if there is still no room at the deadline; otherwise as `submit`.
    pub(crate) async fn submit_when_room(&self, operation: Operation, deadline: Instant) -> Submitted {
        check_supported(&operation.op, self.routes.machine_version())?;

        let room = async { Some((self.budget.acquire(&operation).await?, self.tx.reserve().await.ok()?)) };
        let room = timeout_at(deadline, room).await.map_err(|_| overloaded(self.group))?;
        let (permits, slot) = room.ok_or_else(|| stopped(self.group))?;

        Ok(self.send(slot, operation, OnCallerGone::Send, permits))
    }

    fn enqueue(&self, operation: Operation, on_caller_gone: OnCallerGone) -> Submitted {
        check_supported(&operation.op, self.routes.machine_version())?;

        let permits = self.budget.try_acquire(&operation).ok_or_else(|| overloaded(self.group))?;
        let slot = self.tx.try_reserve().map_err(|error| match error {
            mpsc::error::TrySendError::Full(()) => overloaded(self.group),
            mpsc::error::TrySendError::Closed(()) => stopped(self.group),
        })?;

        Ok(self.send(slot, operation, on_caller_gone, permits))
    }

    fn send(
        &self,
        slot: mpsc::Permit<'_, Command>,
        operation: Operation,
        on_caller_gone: OnCallerGone,
        permits: Permits,
    ) -> oneshot::Receiver<Completion> {
        let (caller, answer) = oneshot::channel();
        slot.send(Command { operation, on_caller_gone, caller, permits });
        self.backlog.operations.fetch_add(1, Ordering::Relaxed);
        answer
    }

    /// Calls [`Self::submit_while_awaited`] and waits for the answer until the deadline.
    ///
    /// # Errors
    /// As `submit`; `NO_QUORUM` when the deadline passes.
    pub(crate) async fn call(&self, operation: Operation, deadline: Instant) -> Result<Completion, Refusal> {
        let answer = self.submit_while_awaited(operation)?;
        Ok(self.wait_for_answer(answer, deadline, Duration::ZERO).await)
    }

    /// Waits for an answer until the deadline, or until the queue has not advanced for `stall_max`, whichever is later. Then it
    /// returns `NO_QUORUM`: the outcome is unknown.
    ///
    /// The queue is bounded and answered in order, so the wait ends even if the queue keeps advancing.
    pub(crate) fn wait_for_answer(
        &self,
        mut answer: oneshot::Receiver<Completion>,
        mut deadline: Instant,
        stall_max: Duration,
    ) -> impl Future<Output = Completion> + Send + use<> {
        let group = self.group;
        let backlog = Arc::clone(&self.backlog);

        async move {
            // On a busy connection the answer has usually arrived already, so avoid starting a timer.
            let refusal = match answer.try_recv() {
                Ok(completion) => return completion,
                Err(oneshot::error::TryRecvError::Closed) => stopped(group),
                Err(oneshot::error::TryRecvError::Empty) => loop {
                    match timeout_at(deadline, &mut answer).await {
                        Ok(Ok(completion)) => return completion,
                        Ok(Err(_)) => break stopped(group),
                        Err(_) => match backlog.advanced_at.lock().map(|time| time + stall_max) {
                            Some(later) if later > Instant::now() => deadline = later,
                            _ => break no_quorum(group),
                        },
                    }
                },
            };
            Completion { session: SessionId::NONE, reply: Err(refusal) }
        }
    }

    /// Returns a watch of the gateway's session with the group. The value is `None` while no session is open.
    pub(crate) fn session(&self) -> watch::Receiver<Option<SessionId>> {
        self.session.clone()
    }

    /// Reports that the leader does not know `lost_session`. If that is still the current session, a new one is opened.
    pub(crate) fn renew(&self, lost_session: SessionId) {
        self.renew.send_replace(Some(lost_session));
    }

    /// Returns the number of queued and in-flight operations.
    pub(crate) fn pending_operations(&self) -> usize {
        self.backlog.operations.load(Ordering::Relaxed)
    }
}

fn overloaded(group: GroupId) -> Refusal {
    let text =
        format!("this node's queue of unanswered operations for group {group} is full: send again later");
    Refusal::new(Reason::Overloaded, text)
}

pub(super) fn stopped(group: GroupId) -> Refusal {
    let text = format!("group {group} is stopping on this node: retry on another node");
    Refusal::new(Reason::Unavailable, text)
}

fn no_quorum(group: GroupId) -> Refusal {
    let text = format!(
        "no majority of group {group} answered in time, so the outcome of the operation is unknown: send it again"
    );
    Refusal::new(Reason::NoQuorum, text)
}
