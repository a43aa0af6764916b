//! The [`Footprint`] of a group's state, and the [`Growth`] that an operation causes. `apply` uses neither.

use crate::sessions::Sessions;
use crate::vhost::{Footprint, Growth, VhostState};
use crate::{Machine, Op, SessionOp, SystemOp};

/// The memory of one more replica, without its state.
const REPLICA_BYTES: u64 = 256 << 10;

impl Machine {
    /// Takes time for each topic and queue.
    pub fn footprint(&self) -> Footprint {
        let mut footprint = self.vhost().map(VhostState::footprint).unwrap_or_default();
        footprint.message_bytes += self.sessions.memory_bytes();
        footprint
    }

    /// How an operation would add to the state if it were applied now. Declaring an existing object adds nothing.
    pub fn growth(&self, op: &Op) -> Growth {
        match op {
            Op::Vhost(op) => self.vhost().map_or(Growth::None, |vhost| vhost.growth(op)),
            // An operator needs the forms of the dashboard to end a shortage.
            Op::Session(SessionOp::OpenProducer { .. }) if self.system().is_some() => Growth::None,
            Op::Session(SessionOp::OpenProducer { .. }) => Growth::of_objects(Sessions::BYTES_EACH),
            Op::System(SystemOp::CreateVhost { vhost, .. }) => {
                let is_new = self.system().is_some_and(|system| !system.names.contains_key(vhost));
                Growth::of_objects(u64::from(is_new) * REPLICA_BYTES)
            }

            // Users, roles, quotas and sessions have fixed limits. An operator needs them to stop a client and to delete its objects.
            Op::System(
                SystemOp::Access(_)
                | SystemOp::PutQuota { .. }
                | SystemOp::DeleteQuota { .. }
                | SystemOp::RecordDefinitions { .. }
                | SystemOp::OfferSigningKey(_)
                | SystemOp::SignOut(_)
                | SystemOp::FormCluster { .. }
                | SystemOp::RegisterNode { .. }
                | SystemOp::JoinNode { .. }
                | SystemOp::RemoveNode { .. }
                | SystemOp::ForgetNode { .. }
                | SystemOp::Recover(_)
                | SystemOp::SetReplicas { .. }
                | SystemOp::BeginDrain { .. }
                | SystemOp::EndDrain { .. }
                | SystemOp::MoveGroup { .. }
                | SystemOp::GroupMoved { .. }
                | SystemOp::DeleteVhost { .. }
                | SystemOp::RestoreVhost(_),
            )
            | Op::Session(
                SessionOp::OpenSession { .. }
                | SessionOp::OpenNodeSession { .. }
                | SessionOp::DeleteProducer { .. }
                | SessionOp::CloseSession { .. }
                | SessionOp::ExpireNode { .. }
                | SessionOp::SetNodeFailure { .. },
            )
            | Op::Tick
            | Op::RaiseVersion { .. } => Growth::None,
        }
    }
}
