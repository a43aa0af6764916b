//! Forms the cluster, and adds, updates and removes its nodes.

use crate::context::Context;
use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::{Placement, System};
use quorate_types::{Incarnation, NodeId, VhostName};
use std::collections::BTreeMap;

/// The maximum length of an address: a DNS name of up to 253 bytes, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The most nodes in a cluster. All nodes exchange heartbeats with each other, and every status report lists all of
/// them.
pub(super) const NODES_MAX: usize = 100;
/// The maximum length of a zone name: longer than the names that cloud providers and data centres use.
const ZONE_BYTES_MAX: usize = 64;

/// The most removed incarnations that are remembered so that they cannot rejoin. No real cluster reaches this number;
/// beyond it, the lowest node ids are forgotten.
const REMOVED_MAX: usize = 1_000;

impl System {
    /// Initializes a new cluster with its nodes and the virtual host `/`.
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
        if let Ok(default) = VhostName::parse(VhostName::DEFAULT) {
            self.create_vhost(&default, None, &[], ctx)?;
        }
        Ok(Answer::Done)
    }

    /// Updates the record of a known node that has started, possibly with a new incarnation or address.
    ///
    /// Leaves each `Placement::initial_voters` unchanged: it records the incarnations on which the group was created.
    pub(crate) fn register_node(&mut self, record: &NodeRecord, ctx: &mut Context) -> Reply {
        check_record(record)?;
        if self.is_awaited(record.node) {
            self.add_node(record, false, ctx)?;
        }

        let removed = self.removed_incarnation(record.node);
        refuse_if!(removed == Some(record.incarnation), OpError::NodeRemoved(record.node));
        let Some(stored_record) = self.nodes.get_mut(&record.node) else {
            refuse_if!(removed.is_some(), OpError::NodeRemoved(record.node));
            return Err(Invalid::NotAMember(record.node).into());
        };

        let has_lost_data = stored_record.incarnation != record.incarnation;
        if stored_record != record {
            stored_record.clone_from(record);
            ctx.touch_and_notify(RowKey::Node(record.node));
        }
        if has_lost_data {
            self.place_arriving_groups(record.node, ctx);
            self.definitions.forget_node(record.node, ctx);
        }
        Ok(Answer::Done)
    }

    /// Adds a node to the placement of each group that is moving to it. Its former incarnation may have a vote there already,
    /// so the node must not count as ready until it votes again.
    fn place_arriving_groups(&mut self, node: NodeId, ctx: &mut Context) {
        for (group, to) in &self.moves {
            if let Some(placement) = self.placements.get_mut(group)
                && to.contains(&node)
                && !placement.nodes.contains(&node)
            {
                placement.nodes.push(node);
                placement.nodes.sort_unstable();
                ctx.touch_and_notify(RowKey::Placement(*group));
            }
        }
    }

    /// Records the addresses and the zone of a node, and adds an unknown node to the cluster if `allow_new` is set. A
    /// removed node can join again only with a new incarnation. `standby` applies only to a node that is added.
    pub(crate) fn join_node(
        &mut self,
        record: &NodeRecord,
        zone: &str,
        allow_new: bool,
        standby: bool,
        ctx: &mut Context,
    ) -> Reply {
        check_record(record)?;
        refuse_if!(
            zone.len() > ZONE_BYTES_MAX,
            Invalid::ZoneTooLong { bytes: zone.len(), max: ZONE_BYTES_MAX }
        );
        if !self.nodes.contains_key(&record.node)
            && (allow_new || self.is_awaited(record.node))
            && self.removed_incarnation(record.node) != Some(record.incarnation)
        {
            self.add_node(record, standby, ctx)?;
        }
        self.register_node(record, ctx)?;
        if self.zone(record.node) != zone {
            zone.clone_into(&mut self.node_statuses.entry(record.node).or_default().zone);
            ctx.touch_and_notify(RowKey::NodeStatus(record.node));
        }
        Ok(Answer::Done)
    }

    /// Whether a recovery has removed the node as lost. No operator wanted it gone, so it may return without asking to join.
    fn is_awaited(&self, node: NodeId) -> bool {
        !self.nodes.contains_key(&node) && self.removed.get(&node) == Some(&None)
    }

    fn add_node(&mut self, record: &NodeRecord, standby: bool, ctx: &mut Context) -> Result<(), OpError> {
        // With a node, the cluster would count as formed, and its founders would never be recorded.
        refuse_if!(self.nodes.is_empty(), Invalid::NoNodes);
        refuse_if!(self.nodes.len() >= NODES_MAX, Limit::Nodes { max: NODES_MAX });

        self.nodes.insert(record.node, record.clone());
        ctx.touch_and_notify(RowKey::Node(record.node));
        if standby {
            self.node_statuses.entry(record.node).or_default().standby = true;
            ctx.touch(RowKey::NodeStatus(record.node));
        }
        Ok(())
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
        if !self.is_standby(node) {
            let remaining = self.staying_nodes().len() - 1;
            let replicas = self.placements.values().map(|placement| self.replicas_to_keep(placement)).max();
            let replicas = replicas.unwrap_or(1).max(1);
            refuse_if!(remaining < replicas, OpError::TooFewNodes { node, remaining, replicas });
        }

        self.node_statuses.entry(node).or_default().leaving = true;
        ctx.touch_and_notify(RowKey::NodeStatus(node));
        Ok(Answer::Done)
    }

    /// The number of replicas that the removal of a node must leave possible.
    fn replicas_to_keep(&self, placement: &Placement) -> usize {
        // The placement is larger while the group shrinks, and if its move has got new target nodes.
        let wanted = self.wanted_replicas(placement.group);
        let placed = placement.nodes.len().min(wanted.get().into());

        // A group that is still growing counts as complete.
        match self.required_replicas(placement.group) {
            Some(required) => placed.max(required.limited_to(self.staying_nodes().len())),
            None => placed,
        }
    }

    /// Completes the removal of a leaving node. Refuses while the node has a replica. Does nothing for other nodes.
    pub(crate) fn forget_node(&mut self, node: NodeId, ctx: &mut Context) -> Reply {
        if !self.is_leaving(node) {
            return Ok(Answer::Done);
        }
        if let Some(group) = self.placements.keys().find(|group| self.has_replica_on(**group, node)) {
            return Err(OpError::NodeHasReplica { node, group: *group });
        }

        self.remove_record(node, self.nodes.get(&node).map(|record| record.incarnation), ctx);
        Ok(Answer::Done)
    }

    /// Removes a node, and keeps the incarnation `banned` from joining again.
    pub(super) fn remove_record(&mut self, node: NodeId, banned: Option<Incarnation>, ctx: &mut Context) {
        self.nodes.remove(&node);
        ctx.touch(RowKey::Node(node));
        self.removed.insert(node, banned);
        self.definitions.forget_node(node, ctx);
        ctx.touch_and_notify(RowKey::RemovedNode(node));
        self.node_statuses.remove(&node);
        ctx.touch(RowKey::NodeStatus(node));
        if self.removed.len() > REMOVED_MAX
            && let Some((lowest, _)) = self.removed.pop_first()
        {
            ctx.touch(RowKey::RemovedNode(lowest));
        }
        if self.drain.is_some_and(|drain| drain.node == node) {
            self.release_drain_slot(ctx);
        }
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
