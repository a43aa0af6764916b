//! Records the addresses and the zone of a node, and adds the node to the cluster if it is new.

use super::register_node::check_record;
use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;

/// The most nodes in a cluster. All nodes exchange heartbeats with each other, and every status report lists all of
/// them.
const NODES_MAX: usize = 100;
/// The maximum length of a zone name: longer than the names that cloud providers and data centres use.
const ZONE_BYTES_MAX: usize = 64;

impl System {
    pub(crate) fn join_node(
        &mut self,
        record: &NodeRecord,
        zone: &str,
        allow_new: bool,
        ctx: &mut Context<'_>,
    ) -> Reply {
        check_record(record)?;
        if zone.len() > ZONE_BYTES_MAX {
            return Err(Invalid::ZoneTooLong { bytes: zone.len(), max: ZONE_BYTES_MAX }.into());
        }
        if !self.nodes.contains_key(&record.node)
            && allow_new
            && self.removed_incarnation(record.node) != Some(record.incarnation)
        {
            if self.nodes.len() >= NODES_MAX {
                return Err(Limit::Nodes { max: NODES_MAX }.into());
            }
            self.removed.remove(&record.node);
            ctx.touch(RowKey::RemovedNode(record.node));
            self.nodes.insert(record.node, record.clone());
            ctx.touch(RowKey::Node(record.node));
            Self::notify_placement_changed(&mut ctx.effects);
        }
        self.register_node(record, ctx)?;
        if self.zone(record.node) != zone {
            zone.clone_into(&mut self.places.entry(record.node).or_default().zone);
            ctx.touch(RowKey::NodeStatus(record.node));
            Self::notify_placement_changed(&mut ctx.effects);
        }
        Ok(Answer::Done)
    }
}
