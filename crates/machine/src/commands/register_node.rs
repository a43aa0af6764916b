//! Updates the record of a known node that has started, possibly with a new incarnation or address.

use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use quorate_types::NodeId;

/// The maximum length of an address: a DNS name of up to 253 bytes, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 260;

impl System {
    /// Does not update the initial voters of placements: they record the incarnations on which the groups were created.
    pub(crate) fn register_node(&mut self, record: &NodeRecord, ctx: &mut Context<'_>) -> Reply {
        check_record(record)?;
        let removed = self.removed_incarnation(record.node);
        let Some(stored_record) = self.nodes.get_mut(&record.node) else {
            if removed.is_some() {
                return Err(OpError::NodeRemoved(record.node));
            }
            return Err(Invalid::NotAMember(record.node).into());
        };
        if stored_record != record {
            stored_record.clone_from(record);
            ctx.touch(RowKey::Node(record.node));
            Self::notify_placement_changed(&mut ctx.effects);
        }
        Ok(Answer::Done)
    }
}

pub(super) fn check_record(record: &NodeRecord) -> Result<(), OpError> {
    if record.node == NodeId::new(0) {
        return Err(Invalid::ZeroNodeId.into());
    }
    let too_long =
        [&record.peer_address, &record.client_address].into_iter().find(|a| a.len() > ADDRESS_BYTES_MAX);
    match too_long {
        Some(address) => {
            Err(Invalid::AddressTooLong { node: record.node, bytes: address.len(), max: ADDRESS_BYTES_MAX }
                .into())
        }
        None => Ok(()),
    }
}
