//! Creates a namespace and places its shards on nodes.
//!
//! The *revision* is a counter that orders concurrent creations and deletions of a namespace. Creating an existing
//! namespace raises it, which makes a deletion in progress fail.

use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::{NamespaceView, Placement, REPLICAS, System};
use quorate_types::{GroupId, NamespaceId, NamespaceName, Shards};

/// The most namespaces in a cluster.
const NAMESPACES_MAX: usize = 1_000;
/// The revision of a new namespace. A shard starts at revision 0, so it can be opened and closed at this revision.
const FIRST_REVISION: u64 = 1;

impl System {
    pub(crate) fn create_namespace(
        &mut self,
        name: &NamespaceName,
        shards: u32,
        ctx: &mut Context<'_>,
    ) -> Reply {
        self.check_not_restoring(name)?;
        if let Some(existing) = self.names.get(name).and_then(|id| self.namespaces.get_mut(id)) {
            if existing.groups.len() == shards as usize {
                existing.revision += 1;
                ctx.touch(RowKey::Namespace(existing.id));
                let (id, groups, revision) = (existing.id, existing.groups.clone(), existing.revision);
                return Ok(Answer::NamespaceCreated { id, groups, revision });
            }
            return Err(OpError::NamespaceExists { namespace: name.clone(), shards: existing.groups.len() });
        }
        Shards::new(shards).map_err(|_| Invalid::ShardCount(shards))?;
        if self.nodes.is_empty() {
            return Err(Invalid::NoNodes.into());
        }
        if self.namespaces.len() >= NAMESPACES_MAX {
            return Err(Limit::Namespaces { max: NAMESPACES_MAX }.into());
        }
        self.last_namespace += 1;
        let id = NamespaceId::new(self.last_namespace);
        let groups: Vec<GroupId> = (0..shards).map(|_| self.place_new_group(id, ctx)).collect();
        self.names.insert(name.clone(), id);
        let view = NamespaceView { id, name: name.clone(), groups: groups.clone(), revision: FIRST_REVISION };
        self.namespaces.insert(id, view);
        ctx.touch(RowKey::Namespace(id));
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::NamespaceCreated { id, groups, revision: FIRST_REVISION })
    }

    /// Creates a group on the nodes with the fewest replicas, in different zones. Ties go to the lowest node ids.
    fn place_new_group(&mut self, namespace: NamespaceId, ctx: &mut Context<'_>) -> GroupId {
        let nodes = self.choose_nodes(REPLICAS);
        self.last_group += 1;
        let group = GroupId::new(self.last_group);
        let initial_voters =
            nodes.iter().filter_map(|node| self.nodes.get(node)).map(NodeRecord::voter).collect();
        self.placements.insert(group, Placement { group, namespace, initial_voters, nodes });
        ctx.touch(RowKey::Placement(group));
        group
    }
}
