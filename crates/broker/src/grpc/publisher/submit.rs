//! Step 4 of a publish: checks the client's session, and queues the encoded operation for the leader of the shard.

use super::Call;
use super::encode::{Contents, Encoded, empty_publish};
use super::request::RequestInfo;
use super::route::Route;
use crate::data::forwarder::{Completion, Numbering, Operation};
use crate::data::gateway::Gateway;
use crate::data::session;
use quorate_types::{GroupId, Refusal, Rope, SessionId};
use quorate_wire::slow_transfer_time;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// An operation whose answer is awaited.
pub(super) struct Submitted {
    pub(super) namespace: Arc<str>,
    pub(super) group: GroupId,
    pub(super) answer: oneshot::Receiver<Completion>,
    /// The time by which the deadline is extended for the size of the messages.
    pub(super) transfer_time: Duration,
    /// The submitted messages; or the refusal of the request, if the operation only uses up its sequence number.
    pub(super) contents: Result<Contents, Refusal>,
}

/// Submits an encoded request to the shard of its route. Requests of one task reach the shard in the order of these calls.
///
/// If `encoded` is a refusal and the request belongs to a client's session, an operation without effect is submitted
/// instead, so that the request's sequence number is used up. A producer keeps its number.
///
/// # Errors
/// Nothing was submitted. The refusal in `encoded` if the request has no session, or `SESSION_NOT_FOUND` if the
/// caller has no such session on this shard. The others are retryable, such as `DISK_LOW` or `MEMORY_HIGH` while the shard
/// takes no publishes, `UNAVAILABLE` while this node drains, and `OVERLOADED` when its queue is full.
pub(super) async fn submit(
    gateway: &Gateway,
    call: Call,
    user: Option<&str>,
    route: &mut Route,
    info: &RequestInfo,
    encoded: Result<Encoded, Refusal>,
) -> Result<Submitted, Refusal> {
    let group = route.shard.group;
    if info.has_publishes && info.has_settlements {
        gateway.pressure().check_settling_commit(group)?;
    } else if info.has_publishes {
        gateway.pressure().check(group)?;
    }
    let replica = match &mut route.replica {
        Some(replica) => replica,
        unknown => unknown.insert(gateway.serving_group(group)?),
    };
    let session = session::from_client(gateway.cluster(), group, info.session)?;
    if session != SessionId::NONE && session != route.checked_session {
        gateway
            .check_client_session(replica, session, user.map(session::owner_of_user), gateway.deadline())
            .await?;
        route.checked_session = session;
    }
    let numbering = match session {
        SessionId::NONE => Numbering::Gateway,
        session => Numbering::Client { session, sequence: info.sequence },
    };
    let (op, fragment, contents) = match encoded {
        Ok(Encoded { op, fragment, contents }) => (op, fragment, Ok(contents)),
        Err(refusal) if numbering == Numbering::Gateway => return Err(refusal),
        Err(refusal) => (empty_publish(), Rope::new(), Err(refusal)),
    };

    let transfer_time = slow_transfer_time(fragment.len());
    let operation = Operation { numbering, op, fragment };
    let answer = match call {
        Call::Unary => replica.forwarder.submit_while_awaited(operation)?,
        Call::Stream => replica.forwarder.submit(operation)?,
    };
    Ok(Submitted { namespace: Arc::clone(&route.namespace), group, answer, transfer_time, contents })
}
