//! Sends the administrative calls that change a virtual host, such as creating a topic or purging a queue, so that a
//! retry never applies a change twice.
//!
//! A node can apply a change long after the client has timed out and retried it through another node. A purge that is
//! applied twice would drop messages that were published in between. So every change has a sequence number in a
//! session, and all attempts of the change use the same number.

use crate::channel::Channel;
use crate::client::{Attempt, Client};
use crate::error::CallError;
use crate::options::millis;
use quorate_types::Reason;
use quorate_wire::{ChangeRequest, v1};
use tokio::time::{Duration, Instant};

/// Session timeout as a multiple of the call timeout. A session must not end between two attempts of one change.
const SESSION_TIMEOUT_PER_CALL: u32 = 4;
/// Shortest session timeout, so that a program that makes a change every few seconds does not open a session for each.
const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// The session for changes in one virtual host. All clones of a client share it.
#[derive(Debug, Default)]
pub(crate) struct ChangeSession {
    /// The session for the next change.
    open: Option<Session>,
    /// A session in which a delayed change could still be applied. It is closed before the next change.
    abandoned: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Session {
    id: u64,
    next_sequence: u64,
    last_used: Instant,
}

impl Client {
    /// Makes a change: exactly once if the call succeeds, and at most once otherwise. `attempt` sends the request to a node.
    /// Once this has returned `Ok`, no earlier attempt can take effect.
    ///
    /// A client and its clones make their changes one at a time.
    pub(crate) async fn change<Q: ChangeRequest, A: Attempt<Q::Response>>(
        &self,
        request: Q,
        attempt: impl Fn(Channel, Q) -> A,
    ) -> Result<Q::Response, CallError> {
        let mut state = self.changes.lock().await;
        loop {
            let session = self.take_session(&mut state).await?;
            let request_id = v1::RequestId { session: session.id, sequence: session.next_sequence };
            // Set before the call, because the caller can drop this future while the change is in flight.
            state.abandoned = Some(session.id);
            let (result, retried) =
                self.call_reporting_retry(request.clone().with_request_id(request_id), &attempt).await;
            match &result {
                Ok(_) => {
                    state.abandoned = None;
                    let next_sequence = session.next_sequence + 1;
                    state.open = Some(Session { next_sequence, last_used: Instant::now(), ..session });
                }
                Err(CallError::Refused(refusal)) if refusal.reason == Reason::SessionNotFound => {
                    state.abandoned = None;
                    if !retried {
                        // The session had ended before the only attempt, so the change was not made.
                        continue;
                    }
                }
                // The session stays abandoned, so the next change closes it and opens a new one.
                Err(_) => {}
            }
            return result;
        }
    }

    /// Takes the session for the next change out of `state`, or opens a new one.
    async fn take_session(&self, state: &mut ChangeSession) -> Result<Session, CallError> {
        let timeout = (self.options.call_timeout * SESSION_TIMEOUT_PER_CALL).max(SESSION_TIMEOUT_MIN);
        if let Some(session) = state.abandoned {
            self.close_session(session).await?;
            state.abandoned = None;
        }
        if let Some(session) = state.open.take().filter(|open| open.last_used.elapsed() < timeout / 2) {
            return Ok(session);
        }
        let request = v1::OpenSessionRequest { vhost: self.vhost_name(), timeout_ms: millis(timeout) };
        let id = self.call(request, async |node, r| node.publisher().open_session(r).await).await?.session;
        Ok(Session { id, next_sequence: 1, last_used: Instant::now() })
    }

    async fn close_session(&self, session: u64) -> Result<(), CallError> {
        let request = v1::CloseSessionRequest { vhost: self.vhost_name(), session };
        match self.call(request, async |node, r| node.publisher().close_session(r).await).await {
            Err(CallError::Refused(refusal)) if refusal.reason == Reason::SessionNotFound => Ok(()),
            // The session ended with its virtual host.
            Err(CallError::Refused(refusal)) if refusal.reason == Reason::VhostNotFound => Ok(()),
            result => result.map(|_| ()),
        }
    }
}
