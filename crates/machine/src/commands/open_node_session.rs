//! Opens the session of a node for a new boot (a start of its process), and ends the node's previous session.

use crate::machine::Machine;
use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::sessions::SessionKind;
use crate::shard::Context;
use quorate_types::{BootId, NodeId};

impl Machine {
    pub(crate) fn open_node_session(&mut self, node: NodeId, boot: BootId, ctx: &mut Context<'_>) -> Reply {
        if let Some((session, current_boot)) = self.sessions.node_session(node) {
            if current_boot >= boot {
                return Err(OpError::StaleBoot { node, boot, current: current_boot });
            }
            self.end_session(session, &OpError::NodeRestarted(node), ctx);
        }
        let session = self.sessions.open(SessionKind::Node { node, boot }, ctx.now, ctx.dirty);
        Ok(Answer::SessionOpened { session })
    }
}
