//! `quorate cluster recover`: restarts a cluster from the data of one node, after a majority of its disks was lost.
//! The recovery of a standby is its *promotion*.

use crate::cluster::formation::record_from_proto;
use crate::cluster::identity::{Identity, IdentityError, REPLACED_PATH};
use crate::environment::Environment;
use bytes::Bytes;
use futures::future::join_all;
use quorate_consensus::StartError;
use quorate_consensus::recovery::{GroupRecovery, start_empty};
use quorate_machine::{Envelope, Link, NodeRecord, Op, Origin, System, SystemOp, VhostOp, VhostState, entry};
use quorate_storage::{OpenError, Storage, StorageError, file};
use quorate_types::{ClusterId, GroupId, Millis, NodeId};
use quorate_wire::ChannelOptions;
use quorate_wire::peer::IdentifyRequest;
use quorate_wire::peer::peers_client::PeersClient;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::time::timeout;

/// A node counts as lost if it accepts no connection within this time, which allows for one lost packet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The opened data directory of a stopped node, from which a cluster can be recovered. Until [`Recovery::run`] is
/// called, the directory is changed no more than by a normal start of the node.
pub struct Recovery {
    environment: Environment,
    identity: Identity,
    storage: Storage,
    /// The newest state of the system group on this disk.
    system: System,
    plans: BTreeMap<GroupId, GroupRecovery>,
    groups: Vec<RecoverableGroup>,
}

/// The choices of an operator for a recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryOptions {
    /// Removes all other nodes from the cluster, and pauses all links. A promotion always does so.
    pub forget_others: bool,
    /// Lets the [missing groups](Recovery::missing) start without data when the other nodes are removed.
    pub start_empty: bool,
}

/// A group that can be recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RecoverableGroup {
    /// The ID of the group.
    pub id: GroupId,
    /// The group's virtual host. Empty for the system group, and for a group that the system group does not list. The node
    /// deletes an unlisted group when it starts.
    pub vhost: String,
    /// Index of the last entry that is kept.
    pub last_index: u64,
    /// The timestamp of the newest kept entry. Newer messages of the group are lost. `None` if nothing was ever
    /// written.
    #[serde(rename = "written_ms")]
    pub written: Option<Millis>,
    /// Number of entries whose message payloads are lost although the state still needs them.
    pub damaged_entries: usize,
    /// Number of entries that are discarded from the end of the log, because an entry is missing or unreadable.
    pub cut_entries: u64,
    /// The links of the group. They are not serialized, because their definitions can contain passwords.
    #[serde(skip)]
    pub links: Vec<Arc<Link>>,
}

/// An attempt to connect to another node of the cluster.
#[derive(Debug)]
pub struct NodeProbe {
    /// The ID of the node.
    pub node: NodeId,
    /// Its peer address.
    pub address: String,
    /// Succeeds if the connection was accepted. An error does not prove that the node has stopped.
    pub outcome: io::Result<()>,
}

/// Why a cluster cannot be recovered from a data directory.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// The identity cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The directory never belonged to a cluster.
    #[error("the data directory never belonged to a cluster: check the path")]
    Empty,
    /// The data was moved elsewhere, because other nodes had agreed to rebuild this node.
    #[error("the data of this node was moved to its subdirectory {aside}: recover from there")]
    MovedAside {
        /// The subdirectory, relative to the data directory.
        aside: String,
    },
    /// The directory has no replica of the system group, which stores the nodes, virtual hosts and users.
    #[error(
        "the data directory has no replica of the system group, without which no cluster can run: recover from another node"
    )]
    NoSystemGroup,
    /// A standby is not promoted while its cluster may still run.
    #[error(
        "node {node} accepts connections at {address}, so the cluster may still run and confirm messages. Stop all its nodes and standbys, or block this machine's access to them, and repeat the command"
    )]
    NodeAnswers {
        /// The node that has answered.
        node: NodeId,
        /// Its peer address.
        address: String,
    },
    /// Another node runs with data that the recovery would discard.
    #[error(
        "node {node} still runs at {address} with its data, which a recovery would discard. If a majority of the disks exists, start this node again, or replace its data with `quorate cluster rebuild`. Otherwise, stop all nodes and standbys that have data, and recover the one with the newest entries"
    )]
    NodeHasData {
        /// The node that has answered.
        node: NodeId,
        /// Its peer address.
        address: String,
    },
    /// Another node accepts connections, but is frozen or requires a certificate.
    #[error(
        "node {node} accepts connections at {address}, but does not say whether it has data that a recovery would discard. If the nodes use TLS, add --config with the configuration file of this node. Otherwise, check node {node}, and stop it only if a majority of the disks is lost"
    )]
    NodeUnidentified {
        /// The node that has accepted a connection.
        node: NodeId,
        /// Its peer address.
        address: String,
    },
    /// Groups would lose all their data, and the operator has not agreed.
    #[error(
        "{count} group(s) have no replica on this node. Add --start-empty to continue without their queues and messages"
    )]
    MissingGroups {
        /// The number of these groups.
        count: usize,
    },
    /// The data cannot be opened.
    #[error("the data directory cannot be opened: {0}")]
    Open(#[from] OpenError),
    /// The disk failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state of a group cannot be read.
    #[error(transparent)]
    State(#[from] StartError),
}

impl Recovery {
    /// Opens the data directory of a stopped node.
    ///
    /// # Errors
    /// [`RecoveryError`] if the directory cannot be read, or lacks the data that a recovery needs.
    pub async fn open(environment: Environment) -> Result<Self, RecoveryError> {
        let identity = Identity::read(&*environment.disk).await?.ok_or(RecoveryError::Empty)?;
        if let Some(aside) = identity.moving_aside {
            return Err(RecoveryError::MovedAside { aside });
        }
        if identity.cluster.is_none() {
            return Err(RecoveryError::Empty);
        }

        let (disk, store) = (Arc::clone(&environment.disk), Arc::clone(&environment.store));
        let (storage, cuts_by_group) = Storage::salvage(disk, store).await?;
        let mut recovery = Self {
            environment,
            identity,
            storage,
            system: System::default(),
            plans: BTreeMap::new(),
            groups: Vec::new(),
        };

        // The system group comes first. It has the virtual hosts, which the later groups need.
        for (id, cut_entries) in cuts_by_group {
            recovery.plan_group(id, cut_entries).await?;
        }
        if recovery.system.nodes().is_empty() {
            return Err(RecoveryError::NoSystemGroup);
        }
        Ok(recovery)
    }

    async fn plan_group(&mut self, id: GroupId, cut_entries: u64) -> Result<(), RecoveryError> {
        let Some(plan) = GroupRecovery::plan(&self.storage, id, cut_entries).await? else { return Ok(()) };
        let state = plan.newest_state().await?;
        if let Some(system) = state.system() {
            self.system = system.clone();
        }

        // The end of a restore has reached the system group but not the restored group, which could never be opened.
        let vhost = self.system.vhost_of(id);
        let is_open = vhost.is_some_and(|vhost| !self.system.is_restoring(vhost.id));
        if is_open && state.vhost().is_some_and(VhostState::is_restoring) {
            return Ok(());
        }

        self.groups.push(RecoverableGroup {
            id,
            vhost: vhost.map(|vhost| vhost.name.to_string()).unwrap_or_default(),
            last_index: plan.last_index,
            written: Some(state.now()).filter(|time| time.get() > 0),
            damaged_entries: state
                .live_blocks()
                .iter()
                .filter(|index| plan.lost_blocks.contains(index))
                .count(),
            cut_entries: plan.cut_entries,
            links: state.vhost().into_iter().flat_map(|vhost| vhost.links().iter()).cloned().collect(),
        });
        self.plans.insert(id, plan);
        Ok(())
    }

    /// Whether the log lacks writes that this node has synced.
    pub fn has_lost_writes(&self) -> bool {
        self.storage.log().has_lost_writes()
    }

    /// Describes the links with an end in another virtual host of the cluster. The two groups can go back to different moments.
    pub fn links_between_vhosts(&self, vhosts_of: fn(&Link) -> Vec<String>) -> Vec<String> {
        let links = self.groups.iter().flat_map(|group| group.links.iter().map(|link| (&group.vhost, link)));
        let crossing = links.filter(|(own, link)| vhosts_of(link).iter().any(|vhost| vhost != *own));

        crossing.map(|(vhost, link)| format!("{} of virtual host {vhost}", link.key)).collect()
    }

    /// The ID of the node that owns this directory.
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// The ID of the cluster before the recovery.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity.cluster
    }

    /// Whether the recovery promotes a standby. A node whose log ends before it has joined counts as one.
    pub fn is_promotion(&self) -> bool {
        self.system.is_standby(self.node()) || self.system.node(self.node()).is_none()
    }

    /// The groups that have a replica on this disk, ordered by ID.
    pub fn groups(&self) -> &[RecoverableGroup] {
        &self.groups
    }

    /// Groups without a usable replica on this disk, with their virtual hosts. They stay lost, unless they
    /// [start empty](RecoveryOptions::start_empty).
    pub fn missing(&self) -> Vec<(GroupId, String)> {
        let groups = self.system.groups().into_iter().map(|placement| placement.group);
        let missing = groups.filter(|id| self.groups.iter().all(|present| present.id != *id));

        missing.filter_map(|id| Some((id, self.system.vhost_of(id)?.name.to_string()))).collect()
    }

    /// Checks that [`Self::run`] may proceed. This tries for a few seconds to connect to the other nodes.
    ///
    /// # Errors
    /// [`RecoveryError::NodeAnswers`], [`RecoveryError::NodeHasData`], [`RecoveryError::NodeUnidentified`] or
    /// [`RecoveryError::MissingGroups`].
    pub async fn check(&self, options: RecoveryOptions) -> Result<(), RecoveryError> {
        for probe in self.probe_other_nodes().await.into_iter().filter(|probe| probe.outcome.is_ok()) {
            self.check_running_node(probe.node, probe.address).await?;
        }

        let count = self.missing().len();
        if count > 0 && !options.start_empty {
            return Err(RecoveryError::MissingGroups { count });
        }
        Ok(())
    }

    /// Accepts only a node that has lost its data. In a group of three, one other node with data is a majority with this one.
    async fn check_running_node(&self, node: NodeId, address: String) -> Result<(), RecoveryError> {
        // Another standby counts too, because it may have been promoted already.
        if self.is_promotion() {
            return Err(RecoveryError::NodeAnswers { node, address });
        }

        let identify = async {
            let channel = self.environment.connect.channel(&address, &ChannelOptions::peer()).ok()?;
            Some(PeersClient::new(channel).identify(IdentifyRequest {}).await.ok()?.into_inner())
        };
        let Ok(Some(answer)) = timeout(PROBE_TIMEOUT, identify).await else {
            return Err(RecoveryError::NodeUnidentified { node, address });
        };

        // The identity lists only committed disks. The end of the log can name the empty disk of a node that tried to rejoin.
        let mut known_disks = self.identity.first.iter().chain(&self.identity.nodes).map(NodeRecord::voter);

        // The first condition covers a node that is still starting, and the second one that was rebuilt after this node had stopped.
        let voter = answer.self_.as_ref().and_then(record_from_proto).map(|record| record.voter());
        let has_same_disk = known_disks.any(|known| Some(known) == voter);
        let mut cluster_ids = answer.former_cluster_ids.iter().chain([&answer.cluster_id]);
        let is_member = cluster_ids.any(|id| ClusterId::parse(id) == self.identity.cluster);

        if has_same_disk || (is_member && answer.has_data) {
            return Err(RecoveryError::NodeHasData { node, address });
        }
        Ok(())
    }

    /// Whether a recovery with these options removes all other nodes from the cluster.
    pub fn forgets_others(&self, options: RecoveryOptions) -> bool {
        let is_repetition = !self.identity.former_clusters.is_empty() && self.system.nodes().len() == 1;

        // The nodes of a missing group would otherwise wait for it forever.
        options.forget_others || self.is_promotion() || is_repetition || !self.missing().is_empty()
    }

    /// Tries for a few seconds to connect to each other node.
    ///
    /// An accepted connection is enough, because a node that is frozen, or refuses this node's certificate, may serve again.
    pub async fn probe_other_nodes(&self) -> Vec<NodeProbe> {
        let others = self.system.nodes().into_iter().filter(|record| record.node != self.node());
        let probes = others.map(|record| async move {
            let outcome = timeout(PROBE_TIMEOUT, self.environment.connect.probe(&record.peer_address))
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()));
            NodeProbe { node: record.node, address: record.peer_address, outcome }
        });

        join_all(probes).await
    }

    /// Makes this node the only voter of all its groups, under a new cluster ID. Durable on return. An interrupted
    /// recovery can be repeated.
    ///
    /// # Errors
    /// As [`Self::check`], in which case nothing is changed, or if writing to the disk fails.
    pub async fn run(mut self, options: RecoveryOptions) -> Result<ClusterId, RecoveryError> {
        if let Err(error) = self.check(options).await {
            self.close().await;
            return Err(error);
        }

        let me = self.identity.voter();
        let forgets_others = self.forgets_others(options);
        if forgets_others {
            let others =
                self.system.nodes().into_iter().map(|record| record.node).filter(|node| *node != me.node);
            self.identity.removed_nodes = others.chain(self.system.removed_nodes()).collect();
        }

        let (disk, entropy) = (&*self.environment.disk, &*self.environment.entropy);
        let number = u128::from(entropy.next_u64()) << 64 | u128::from(entropy.next_u64());
        let cluster = ClusterId::new(number);
        self.identity.former_clusters.extend(self.identity.cluster.replace(cluster));
        self.identity.first.clear();
        self.identity.is_recovering = true;
        // Save the new cluster ID before changing the voters. From then on the former voters are ignored, so it is safe
        // for this node to decide alone.
        self.identity.save(disk).await?;
        self.storage.accept_salvage().await?;

        if forgets_others {
            for (id, _) in self.missing() {
                start_empty(&self.storage, id, me, self.first_batch(id, true)).await?;
            }
        }
        // The system group comes last, so that the repetition of an interrupted promotion is a promotion too.
        while let Some((id, plan)) = self.plans.pop_last() {
            plan.run(me, self.first_batch(id, forgets_others)).await?;
        }

        file::remove_if_exists(disk, REPLACED_PATH).await?;
        self.identity.is_recovering = false;
        self.identity.save(disk).await?;
        self.storage.close().await;
        Ok(cluster)
    }

    /// The operations with which a group continues. They are part of the log before the node starts, so no
    /// link can run first. `None` for a group that is deleted or being restored.
    fn first_batch(&self, id: GroupId, forgets_others: bool) -> Option<Bytes> {
        let ops: Vec<Op> = if id == GroupId::SYSTEM {
            vec![forgets_others.then(|| SystemOp::KeepOnlyNode { survivor: self.identity.voter() })?.into()]
        } else {
            let vhost = self.system.vhost_of(id).filter(|vhost| !self.system.is_restoring(vhost.id))?;

            // The log may end before the virtual host was opened.
            let open = VhostOp::Open { revision: vhost.revision };
            vec![
                open.into(),
                VhostOp::BeginTimeline { at: self.environment.clock.now(), is_copy: forgets_others }.into(),
            ]
        };

        // This timestamp leaves the log time as it is.
        let envelopes: Vec<Envelope> =
            ops.into_iter().map(|op| Envelope { origin: Origin::Unnumbered, op }).collect();
        Some(entry::encode_parts(Millis::new(0), &envelopes, &[]))
    }

    /// Closes the directory without recovering.
    pub async fn close(self) {
        self.storage.close().await;
    }
}
