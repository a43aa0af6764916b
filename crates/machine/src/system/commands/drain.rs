//! Acquires and releases the drain slot. A node holds the cluster's single slot while it is about to stop, so that only
//! one node is drained at a time.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::{Drain, System};
use quorate_types::NodeId;
use std::time::Duration;

/// The shortest drain: long enough to inspect the state of the cluster.
const DURATION_MIN: Duration = Duration::from_secs(1);
/// The longest drain. A node that is down for longer is not just being restarted.
const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);

impl System {
    /// Acquires or extends the slot. Refused while another node holds it and its drain has not expired.
    pub(crate) fn begin_drain(&mut self, node: NodeId, duration: Duration, ctx: &mut Context) -> Reply {
        refuse_if!(!self.nodes.contains_key(&node), OpError::NodeNotFound(node));
        if let Some(other) = self.drain.filter(|drain| drain.node != node && drain.until > ctx.now) {
            let expires_in_s = other.until.get().saturating_sub(ctx.now.get()).div_ceil(1000);
            return Err(OpError::DrainBusy { node: other.node, expires_in_s });
        }
        self.drain = Some(Drain { node, until: ctx.now.after(duration.clamp(DURATION_MIN, DURATION_MAX)) });
        ctx.touch_and_notify(RowKey::Drain);
        Ok(Answer::Done)
    }

    pub(crate) fn end_drain(&mut self, node: NodeId, ctx: &mut Context) -> Reply {
        if self.drain.is_some_and(|drain| drain.node == node) {
            self.release_drain_slot(ctx);
        }
        Ok(Answer::Done)
    }

    pub(crate) fn release_drain_slot(&mut self, ctx: &mut Context) {
        self.drain = None;
        ctx.touch_and_notify(RowKey::Drain);
    }
}
