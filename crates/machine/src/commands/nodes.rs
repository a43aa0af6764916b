//! Forms the cluster, and adds, updates and removes its nodes.

use crate::context::Context;
use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::{REPLICAS, System};
use quorate_types::{NamespaceName, NodeId};
use std::collections::BTreeMap;

/// The maximum length of an address: a DNS name of up to 253 bytes, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The most nodes in a cluster. All nodes exchange heartbeats with each other, and every status report lists all of
/// them.
const NODES_MAX: usize = 100;
/// The maximum length of a zone name: longer than the names that cloud providers and data centres use.
const ZONE_BYTES_MAX: usize = 64;

/// The most removed incarnations that are remembered so that they cannot rejoin. No real cluster reaches this number;
/// beyond it, the lowest node ids are forgotten.
const REMOVED_MAX: usize = 1_000;

impl System {
    /// Initializes a new cluster with its nodes and the `default` namespace.
    ///
    /// Succeeds without effect if the cluster has already been formed.
    pub(crate) fn form_cluster(&mut self, nodes: &[NodeRecord], ctx: &mut Context) -> Reply {
        if !self.nodes.is_empty() {
            return Ok(Answer::Done);
        }
        nodes.iter().try_for_each(check_record)?;
        refuse_if!(nodes.len() > NODES_MAX, Limit::Nodes { max: NODES_MAX });
        let records: BTreeMap<_, _> = nodes.iter().map(|record| (record.node, record.clone())).collect();
        refuse_if!(records.is_empty() || records.len() != nodes.len(), Invalid::InitialNodes);
        records.keys().for_each(|id| ctx.touch(RowKey::Node(*id)));
        self.nodes = records;
        if let Ok(default) = NamespaceName::parse(NamespaceName::DEFAULT) {
            self.create_namespace(&default, 1, ctx)?;
        }
        Ok(Answer::Done)
    }

    /// Updates the record of a known node that has started, possibly with a new incarnation or address.
    ///
    /// Leaves each `Placement::initial_voters` unchanged: it records the incarnations on which the group was created.
    pub(crate) fn register_node(&mut self, record: &NodeRecord, ctx: &mut Context) -> Reply {
        check_record(record)?;
        let removed = self.removed_incarnation(record.node);
        refuse_if!(removed == Some(record.incarnation), OpError::NodeRemoved(record.node));
        let Some(stored_record) = self.nodes.get_mut(&record.node) else {
            refuse_if!(removed.is_some(), OpError::NodeRemoved(record.node));
            return Err(Invalid::NotAMember(record.node).into());
        };
        if stored_record != record {
            stored_record.clone_from(record);
            ctx.touch_and_notify(RowKey::Node(record.node));
        }
        Ok(Answer::Done)
    }

    /// Records the addresses and the zone of a node, and adds an unknown node to the cluster if `allow_new` is set. A
    /// removed node can join again only with a new incarnation.
    pub(crate) fn join_node(
        &mut self,
        record: &NodeRecord,
        zone: &str,
        allow_new: bool,
        ctx: &mut Context,
    ) -> Reply {
        check_record(record)?;
        refuse_if!(
            zone.len() > ZONE_BYTES_MAX,
            Invalid::ZoneTooLong { bytes: zone.len(), max: ZONE_BYTES_MAX }
        );
        if !self.nodes.contains_key(&record.node)
            && allow_new
            && self.removed_incarnation(record.node) != Some(record.incarnation)
        {
            refuse_if!(self.nodes.len() >= NODES_MAX, Limit::Nodes { max: NODES_MAX });

            self.nodes.insert(record.node, record.clone());
            ctx.touch_and_notify(RowKey::Node(record.node));
        }
        self.register_node(record, ctx)?;
        if self.zone(record.node) != zone {
            zone.clone_into(&mut self.node_statuses.entry(record.node).or_default().zone);
            ctx.touch_and_notify(RowKey::NodeStatus(record.node));
        }
        Ok(Answer::Done)
    }

    /// Marks a node as leaving. [`Self::forget_node`] completes the removal once its replicas have moved to other
    /// nodes.
    pub(crate) fn remove_node(&mut self, node: NodeId, ctx: &mut Context) -> Reply {
        if !self.nodes.contains_key(&node) {
            refuse_if!(!self.removed.contains_key(&node), OpError::NodeNotFound(node));
            return Ok(Answer::Done);
        }
        if self.is_leaving(node) {
            return Ok(Answer::Done);
        }
        let remaining = self.staying_nodes().len() - 1;
        // If a move gets new target nodes, the placement also lists the former targets and can exceed `REPLICAS`.
        let replicas =
            self.placements.values().map(|p| p.nodes.len().min(REPLICAS)).max().unwrap_or(1).max(1);
        refuse_if!(remaining < replicas, OpError::TooFewNodes { node, remaining, replicas });
        self.node_statuses.entry(node).or_default().leaving = true;
        ctx.touch_and_notify(RowKey::NodeStatus(node));
        Ok(Answer::Done)
    }

    /// Completes the removal of a leaving node. Refuses while the node has a replica. Does nothing for other nodes.
    pub(crate) fn forget_node(&mut self, node: NodeId, ctx: &mut Context) -> Reply {
        let Some(record) = self.nodes.get(&node).filter(|_| self.is_leaving(node)) else {
            return Ok(Answer::Done);
        };
        if let Some(group) = self.placements.keys().find(|group| self.has_replica_on(**group, node)) {
            return Err(OpError::NodeHasReplica { node, group: *group });
        }
        self.removed.insert(node, record.incarnation);
        ctx.touch_and_notify(RowKey::RemovedNode(node));
        self.nodes.remove(&node);
        ctx.touch(RowKey::Node(node));
        self.node_statuses.remove(&node);
        ctx.touch(RowKey::NodeStatus(node));
        if self.removed.len() > REMOVED_MAX
            && let Some((lowest, _)) = self.removed.pop_first()
        {
            ctx.touch(RowKey::RemovedNode(lowest));
        }
        self.end_drain(node, ctx)
    }
}

fn check_record(record: &NodeRecord) -> Result<(), OpError> {
    refuse_if!(record.node == NodeId::new(0), Invalid::ZeroNodeId);
    let (node, max) = (record.node, ADDRESS_BYTES_MAX);
    for bytes in [record.peer_address.len(), record.client_address.len()] {
        refuse_if!(bytes > max, Invalid::AddressTooLong { node, bytes, max });
    }
    Ok(())
}
