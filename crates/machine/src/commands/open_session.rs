//! Opens a client session. Its *owner* is the user or address whose session limit it counts against.

use crate::machine::Machine;
use crate::message::options::KeyHash;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Limit, OpError};
use crate::sessions::SessionKind;
use crate::shard::Context;
use std::time::Duration;

/// The shortest idle timeout. With less, a session could expire between two operations of a slow client.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest idle timeout. An abandoned session occupies memory for its reply cache until it expires.
const TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

impl Machine {
    /// The timeout is clamped to the allowed range.
    pub(crate) fn open_session(&mut self, owner: KeyHash, timeout: Duration, ctx: &mut Context<'_>) -> Reply {
        self.check_session_limit(ctx)?;
        let max = ctx.limits.sessions_per_owner_max;
        if self.sessions.usage_of(owner).sessions >= max {
            return Err(Limit::SessionsOfOwner { max }.into());
        }
        let timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let session = self.sessions.open(SessionKind::Client { owner, timeout }, ctx.now, ctx.dirty);
        Ok(Answer::SessionOpened { session })
    }

    /// Checks that the group has room for one more session.
    pub(super) fn check_session_limit(&self, ctx: &Context<'_>) -> Result<(), OpError> {
        let max = ctx.limits.sessions_max;
        if self.sessions.len() < max as usize {
            return Ok(());
        }
        Err(Limit::Sessions { max }.into())
    }
}
