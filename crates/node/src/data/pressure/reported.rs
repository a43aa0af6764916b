//! The resource shortages (see [`Shortage`]) that nodes and group leaders last reported.

use super::Shortage;
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct ReportedShortages {
    /// The nodes that have a shortage, including this node.
    nodes: BTreeMap<NodeId, Shortage>,
    /// The groups whose leader refuses publishes, with the reason.
    leaders: BTreeMap<GroupId, Shortage>,
}

impl ReportedShortages {
    pub(super) fn record_node(&mut self, node: NodeId, shortage: Shortage) {
        insert_or_clear(&mut self.nodes, node, shortage);
    }

    pub(super) fn record_leader(&mut self, group: GroupId, shortage: Shortage) {
        insert_or_clear(&mut self.leaders, group, shortage);
    }

    pub(super) fn of_node(&self, node: NodeId) -> Shortage {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn of_leader(&self, group: GroupId) -> Shortage {
        self.leaders.get(&group).copied().unwrap_or_default()
    }

    pub(super) fn any_leader_blocked(&self) -> bool {
        !self.leaders.is_empty()
    }

    /// Returns the shortages because of which the leader `me` must refuse publishes: its own, and any shortage that
    /// affects at least half of the voters.
    pub(super) fn blocking_shortage(&self, me: NodeId, voters: impl IntoIterator<Item = NodeId>) -> Shortage {
        let voters: Vec<NodeId> = voters.into_iter().collect();
        let lacks = |resource: fn(Shortage) -> bool| {
            let short_count = voters.iter().filter(|node| resource(self.of_node(**node))).count();
            (voters.contains(&me) && resource(self.of_node(me))) || voters.len() <= 2 * short_count
        };
        Shortage { disk: lacks(|s| s.disk), memory: lacks(|s| s.memory), slow: false }
    }
}

fn insert_or_clear<K: Ord>(map: &mut BTreeMap<K, Shortage>, key: K, shortage: Shortage) {
    if shortage.is_any() {
        map.insert(key, shortage);
    } else {
        map.remove(&key);
    }
}
