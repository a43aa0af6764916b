//! Records the result of `quorate cluster recover`: the nodes that remain, and the replicas that they have.

use crate::context::Context;
use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, refuse_if};
use crate::rows::RowKey;
use crate::system::{Placement, System};
use quorate_types::{GroupId, NodeId, VhostName, Voter};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes and replicas with which a cluster continues after a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredCluster {
    /// The nodes that remain. All others are removed, and may join again with empty disks.
    pub survivors: BTreeSet<Voter>,
    /// The nodes that have a replica of each group. Only a standby that is listed here becomes an ordinary node.
    pub hosts: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

impl RecoveredCluster {
    /// The name of the virtual host that a recovery creates for a group that the system group has forgotten.
    pub fn name_of_unlisted(group: GroupId) -> String {
        format!("recovered-{group}")
    }
}

impl System {
    /// Removes the lost nodes, and places each group on the nodes that have it. Ends all moves, removals and drains.
    pub(crate) fn recover(&mut self, recovered: &RecoveredCluster, ctx: &mut Context) -> Reply {
        let RecoveredCluster { survivors, hosts } = recovered;
        let is_survivor = |node: &NodeId| survivors.iter().any(|survivor| survivor.node == *node);
        refuse_if!(self.nodes.is_empty() || survivors.is_empty(), Invalid::NoNodes);
        refuse_if!(is_survivor(&NodeId::new(0)), Invalid::ZeroNodeId);
        for (group, nodes) in hosts {
            refuse_if!(nodes.is_empty() || !nodes.iter().all(is_survivor), Invalid::MoveTargets(*group));
        }
        if let Some(group) = self.placements.keys().find(|group| !hosts.contains_key(group)) {
            return Err(Invalid::MoveTargets(*group).into());
        }

        // From now on, the status asks for the replicas that were lost.
        if self.serving_nodes().len() >= self.default_replicas().get().into() {
            self.replicas.get_or_insert_default();
            ctx.touch(RowKey::Replicas);
        }

        let lost: Vec<NodeId> = self.nodes.keys().copied().filter(|node| !is_survivor(node)).collect();
        for node in lost {
            self.remove_record(node, None, ctx);
        }
        for survivor in survivors {
            let is_host = hosts.values().any(|nodes| nodes.contains(&survivor.node));
            self.keep_survivor(*survivor, is_host, ctx);
        }

        self.release_drain_slot(ctx);
        std::mem::take(&mut self.moves).into_keys().for_each(|group| ctx.touch(RowKey::GroupMove(group)));
        for (group, nodes) in hosts {
            self.place_recovered_group(*group, Vec::from_iter(nodes.iter().copied()), ctx);
        }
        Ok(Answer::Done)
    }

    fn keep_survivor(&mut self, Voter { node, incarnation }: Voter, is_host: bool, ctx: &mut Context) {
        // The log may end before the node has joined. The node then records its addresses when it starts.
        let unknown =
            NodeRecord { node, incarnation, peer_address: String::new(), client_address: String::new() };
        self.nodes.entry(node).or_insert(unknown).incarnation = incarnation;
        ctx.touch_and_notify(RowKey::Node(node));

        if self.removed_incarnation(node) == Some(incarnation) {
            self.removed.remove(&node);
            ctx.touch(RowKey::RemovedNode(node));
        }
        if let Some(status) = self.node_statuses.get_mut(&node) {
            status.standby &= !is_host;
            status.leaving = false;
            ctx.touch(RowKey::NodeStatus(node));
        }
    }

    fn place_recovered_group(&mut self, group: GroupId, nodes: Vec<NodeId>, ctx: &mut Context) {
        let vhost = match self.placements.get(&group) {
            Some(placement) => placement.vhost,
            None if group < self.next_group() => return,
            // The system group has gone back to a time before the group was created.
            None => {
                let Some(name) = self.unused_name(&RecoveredCluster::name_of_unlisted(group)) else { return };
                self.last_group = group.get();
                self.add_vhost(name, group, None, ctx).id
            }
        };

        self.placements.insert(group, Placement { group, vhost, initial_voters: Vec::new(), nodes });
        ctx.touch_and_notify(RowKey::Placement(group));
    }

    fn unused_name(&self, wanted: &str) -> Option<VhostName> {
        let numbered = (2..).map(|number| format!("{wanted}-{number}"));
        let names = [wanted.to_owned()].into_iter().chain(numbered);

        names.map_while(|name| VhostName::parse(&name).ok()).find(|name| !self.names.contains_key(name))
    }
}
