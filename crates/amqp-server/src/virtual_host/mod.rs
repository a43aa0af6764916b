//! A virtual host as one connection uses it: its state, the user's permissions, and the connection's exclusive queues.
//!
//! The local replica can lag behind the leader. A check that passes there is trusted, because the virtual host checks the
//! operation again. An error or a count is reported only after the replica has caught up.

mod bindings;
mod consuming;
mod declarations;
mod exchanges;
mod exclusive;

mod permissions;
mod queues;

mod streams;

pub(crate) use consuming::deliveries_of;

use bytes::Bytes;
use exclusive::CreatedQueues;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_amqp::{Exception, Outcomes, ReplyCode};
use quorate_broker::{Caller, EncodedPublish, VhostClient};
use quorate_machine::{RenderedReply, VhostOp, VhostState};
use quorate_types::{Entropy, Reason, Refusal};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The answer to a submitted operation.
pub(crate) type PendingAnswer = BoxFuture<'static, Result<Outcomes, Exception>>;

/// An open virtual host. Its methods check the user's permissions, and fail with RabbitMQ's exceptions. Every method can
/// also fail with 320, if the node cannot serve the connection.
pub(crate) struct VirtualHost {
    /// The name that the client has sent.
    name: String,
    pub(crate) handle: Arc<VhostClient>,
    /// The source of the tokens that name the client's consumers in commits.
    entropy: Arc<dyn Entropy>,
    created_queues: Mutex<CreatedQueues>,
    /// Held while a channel creates an exclusive queue.
    creating_exclusive_queue: tokio::sync::Mutex<()>,
}

impl VirtualHost {
    pub(crate) fn new(name: String, handle: Arc<VhostClient>, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        Arc::new(Self {
            name,
            handle,
            entropy,
            created_queues: Mutex::default(),
            creating_exclusive_queue: tokio::sync::Mutex::default(),
        })
    }

    /// Queues a publish, commit or settle, and returns a future for its final outcome. Waits for the rate quotas and for room.
    pub(crate) async fn submit(&self, op: VhostOp, fragment: Bytes) -> Result<PendingAnswer, Exception> {
        let spans_channels = matches!(op, VhostOp::Publish(_) | VhostOp::SettleAndPublish(_));
        let is_queued;
        let answer = if let VhostOp::Settle { consumer, settlements } = op {
            let pending = self.handle.settle(consumer, Ok(settlements)).await;
            is_queued = pending.early_refusal().is_none();
            pending.outcome().map(|outcome| final_outcome(outcome.map(|_| Vec::new()))).boxed()
        } else {
            let request = EncodedPublish { op, payloads: fragment.into(), refused: BTreeMap::new() };
            let pending = self.handle.publish(Ok(request), None).await;
            is_queued = pending.early_refusal().is_none();
            pending
                .outcome()
                .map(|outcome| final_outcome(outcome.map(|published| published.outcomes)))
                .boxed()
        };

        if is_queued {
            return Ok(answer);
        }
        // An exception must close the connection before a later operation overtakes this one.
        match answer.await? {
            // One channel has just lost a permission. The others must not get an error that their applications take as final.
            Err(refusal) if spans_channels => Err(unavailable(&refusal)),
            refused => Ok(Box::pin(async { Ok(refused) })),
        }
    }

    /// Submits an operation without payloads, and waits for the virtual host's final reply.
    pub(crate) async fn call(&self, op: VhostOp) -> Result<RenderedReply, Exception> {
        final_outcome(self.handle.change(op).await)
    }

    /// See [`VhostClient::change_as_broker`].
    pub(crate) async fn call_as_broker(&self, op: VhostOp) -> Result<RenderedReply, Exception> {
        final_outcome(self.handle.change_as_broker(op).await)
    }

    /// Reads the local replica, which may lag.
    fn read<T>(&self, query: impl FnOnce(&VhostState) -> Result<T, Exception>) -> Result<T, Exception> {
        self.handle.read(query).map_err(|refusal| unavailable(&refusal))?
    }

    /// Reads a state that includes every operation that was confirmed before this call.
    async fn read_current<T>(
        &self,
        query: impl FnOnce(&VhostState) -> Result<T, Exception>,
    ) -> Result<T, Exception> {
        self.handle.catch_up().await.map_err(|refusal| unavailable(&refusal))?;

        self.read(query)
    }

    /// Reads the local replica, and catches up only if the query fails.
    async fn look_up<T>(&self, query: impl Fn(&VhostState) -> Result<T, Exception>) -> Result<T, Exception> {
        if let Ok(found) = self.read(&query) {
            return Ok(found);
        }
        self.read_current(query).await
    }
}

/// The exception for a node that cannot serve a connection now. The client should connect again.
pub(crate) fn unavailable(refusal: &Refusal) -> Exception {
    ReplyCode::ConnectionForced.for_refusal(refusal)
}

/// The exception for a final refusal for which RabbitMQ has no words, such as a limit of the virtual host.
fn refused(refusal: &Refusal) -> Exception {
    match refusal.reason {
        Reason::PermissionDenied => ReplyCode::AccessRefused.for_refusal(refusal),
        _ => ReplyCode::PreconditionFailed.for_refusal(refusal),
    }
}

pub(crate) fn open_exception(name: &str, caller: &Caller, refusal: &Refusal) -> Exception {
    let problem = match refusal.reason {
        Reason::InvalidArgument | Reason::VhostNotFound => format!("vhost {name} not found"),
        Reason::PermissionDenied | Reason::Unauthenticated => {
            format!("access to vhost '{name}' refused for user '{}'", caller.user().unwrap_or_default())
        }
        Reason::QuotaExceeded => {
            let user = caller.user().unwrap_or_default();
            format!("access to vhost '{name}' refused for user '{user}': {}", refusal.message)
        }
        _ => return unavailable(refusal),
    };

    ReplyCode::NotAllowed.because(problem).with_reason(refusal.reason)
}

/// A refusal that is not final closes the connection. A nack for an operation that may have been applied would make the client
/// create a duplicate.
fn final_outcome<T>(outcome: Result<T, Refusal>) -> Result<Result<T, Refusal>, Exception> {
    match outcome {
        Err(refusal) if !refusal.is_final() || refusal.reason == Reason::Unauthenticated => {
            Err(unavailable(&refusal))
        }
        outcome => Ok(outcome),
    }
}
