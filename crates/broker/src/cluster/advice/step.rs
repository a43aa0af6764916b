//! The operator's next step as a value, and its words.

use quorate_types::NodeId;
use quorate_wire::v1;
use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

/// The text names at most this many virtual hosts.
const VHOSTS_NAMED_MAX: usize = 5;

type Nodes = BTreeSet<NodeId>;

/// The operator's next action, with its condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The nodes that are silent or run without their data. If that data exists, the operator starts the node with it
    /// instead of taking the action.
    pub(crate) missing_disks: Nodes,
    /// The missing disks whose nodes have no known address.
    pub(crate) without_address: Nodes,
    pub(crate) action: Action,
}

/// The remedy that applies if all missing disks are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Wait(Pending),
    /// Start the nodes with empty disks.
    Start(Nodes, Vacancy),
    Rebuild {
        node: NodeId,
        is_left_behind: bool,
    },
    Replace(NodeId),
    Recover(Recovery),
    /// Start a new cluster, and restore a backup.
    Restore,
}

/// Work that is in progress, and that needs no change to any disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pending {
    Formation,
    Start(Nodes),
    Join(Nodes),
    Election,
    Repair,
    /// The nodes have stopped as planned.
    Stop(Nodes),
    /// The nodes receive new replicas.
    Copy(Nodes),
    /// The nodes differ, and a group needs more voters before it can do without them.
    Voters(Nodes),
    /// The nodes run another version, whose reports this node cannot read or which the cluster refuses.
    Upgrade(Nodes),
}

/// Why a node is to be started with an empty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vacancy {
    /// It runs with the data of another cluster.
    Foreign,
    Standby,
    /// It was removed, and the cluster has too few nodes.
    Removed,
}

/// The arguments and effects of `quorate cluster recover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recovery {
    pub(crate) lost: Nodes,
    /// The virtual hosts without any replica.
    pub(crate) lost_vhosts: Vec<String>,
    pub(crate) promoted: Nodes,
    /// Whether an earlier command has halted nodes, and has not finished.
    pub(crate) is_interrupted: bool,
    /// The survivors that are halted because their peers belong to another cluster. They may be the ones with the wrong data.
    pub(crate) outnumbered: Nodes,
}

impl Step {
    /// A step that depends on no missing disk.
    pub(super) const fn now(action: Action) -> Self {
        Self::unless_found(Nodes::new(), action)
    }

    /// A step whose action applies only if all these disks are lost.
    pub(super) const fn unless_found(missing_disks: Nodes, action: Action) -> Self {
        Self { missing_disks, without_address: Nodes::new(), action }
    }

    pub(super) const fn wait(pending: Pending) -> Self {
        Self::now(Action::Wait(pending))
    }

    pub(crate) fn to_proto(&self) -> v1::Step {
        use v1::step::Action as Kind;

        let ids = |nodes: &Nodes| nodes.iter().map(|node| node.get()).collect();
        let (action, nodes, lost_vhosts) = match &self.action {
            Action::Wait(_) => (Kind::Wait, Vec::new(), Vec::new()),
            Action::Start(nodes, _) => (Kind::Start, ids(nodes), Vec::new()),
            Action::Rebuild { node, .. } => (Kind::Rebuild, vec![node.get()], Vec::new()),
            Action::Replace(node) => (Kind::Replace, vec![node.get()], Vec::new()),
            Action::Recover(recovery) => (Kind::Recover, ids(&recovery.lost), recovery.lost_vhosts.clone()),
            Action::Restore => (Kind::Restore, Vec::new(), Vec::new()),
        };

        v1::Step {
            missing_disks: ids(&self.missing_disks),
            action: action.into(),
            nodes,
            lost_vhosts,
            text: self.to_string(),
        }
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if !self.without_address.is_empty() {
            write!(
                f,
                "no address of {} is known, so add it to the setting `peers` if it runs. Otherwise, ",
                named(&self.without_address)
            )?;
        }

        let missing = &self.missing_disks;
        if !missing.is_empty() {
            let (which, all) = if missing.len() == 1 { ("", "it") } else { ("any of ", "all of it") };
            write!(
                f,
                "if the data of {which}{} still exists, start that node with it or repair its network, and check the status again. Only if {all} is lost for good, ",
                named(missing)
            )?;
        }

        match &self.action {
            Action::Wait(planned @ Pending::Stop(_)) => planned.fmt(f),
            Action::Wait(pending) => write!(f, "wait: {pending}"),
            Action::Start(nodes, Vacancy::Foreign) => write!(
                f,
                "stop {}, and start one node at a time with a new, empty data directory and all nodes in `peers`. Keep the present directory, which has the data of another cluster",
                named(nodes)
            ),
            Action::Start(_, Vacancy::Standby) => {
                f.write_str("start the standby with an empty disk, or remove it with `quorate cluster remove`")
            }
            Action::Start(nodes, Vacancy::Removed) => {
                // Empty nodes that start together can form a new cluster before they hear of this one.
                let order = if nodes.len() > 1 { ", one at a time" } else { "" };
                write!(
                    f,
                    "the cluster has too few nodes. Start {} again{order}, or add other nodes. Each needs `--join`, and an empty disk is enough",
                    named(nodes)
                )
            }
            Action::Rebuild { node, is_left_behind } => {
                let cause =
                    if *is_left_behind { "was left out of a recovery" } else { "differs from the other nodes" };
                write!(
                    f,
                    "run `quorate cluster rebuild {node}`, because node {node} {cause}. It may have the only copy of confirmed messages, so it keeps its data in a subdirectory"
                )
            }
            Action::Replace(node) => write!(
                f,
                "start node {node} with an empty disk, or start a new node with `--join` and run `quorate cluster replace {node} NEW`"
            ),
            Action::Recover(recovery) => {
                if missing.is_empty() {
                    f.write_str("only if no other disk has a newer or intact copy of the data, ")?;
                }
                recovery.fmt(f)
            }
            Action::Restore => f.write_str(
                "and no other node has data, or if the cluster is new, start all nodes with new, empty data directories. They form a new cluster, into which `quorate restore` can load a backup",
            ),
        }
    }
}

impl Display for Pending {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Formation => f.write_str(
                "no node has data, so the nodes form a new cluster. If they do not, their logs say why",
            ),
            Self::Start(nodes) => write!(f, "the start of {} has not finished", named(nodes)),
            Self::Join(nodes) => write!(f, "the cluster is about to admit {}, without data", named(nodes)),
            Self::Election => f.write_str(
                "a group is electing its leader. If that takes more than a few seconds, check the network between the nodes, and their logs",
            ),
            Self::Repair => f.write_str("the nodes are looking for intact copies of damaged entries. Then check the disk"),
            Self::Stop(nodes) => write!(f, "start {} again when your work there is done. The stop was planned, and a node that is being removed can stay stopped", named(nodes)),
            Self::Copy(nodes) => write!(f, "the groups are replacing their replicas on {}. If that does not end, the log there says why, such as too little disk space", named(nodes)),
            Self::Voters(nodes) => write!(
                f,
                "a rebuild of {} needs more voters on other nodes. If the cluster has fewer than three nodes, add one with `quorate serve --join`",
                named(nodes)
            ),
            Self::Upgrade(nodes) => write!(
                f,
                "the answer of {} comes from another version of quorate. Keep all disks, start all nodes with the newest release that any of them runs, and check the status again",
                named(nodes)
            ),
        }
    }
}

impl Display for Recovery {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("run `quorate cluster recover")?;
        if !self.lost.is_empty() {
            write!(f, " --lost {}", join(&self.lost, ","))?;
        }
        if !self.lost_vhosts.is_empty() {
            f.write_str(" --start-empty")?;
        }
        f.write_str(
            "` on a node with data, with `--as-node` if clients must log in. It shows its plan first, because it can lose confirmed messages",
        )?;

        if self.is_interrupted {
            f.write_str(". An earlier recovery has not finished, and this command completes it")?;
        }
        if !self.promoted.is_empty() {
            write!(f, ". It promotes the standby on {}", named(&self.promoted))?;
        }
        if !self.lost_vhosts.is_empty() {
            let names = join(self.lost_vhosts.iter().take(VHOSTS_NAMED_MAX), ", ");
            let more = if self.lost_vhosts.len() > VHOSTS_NAMED_MAX { " and more" } else { "" };
            write!(
                f,
                ". Then use `quorate restore` for the virtual hosts that have no replica left: {names}{more}"
            )?;
        }
        if !self.outnumbered.is_empty() {
            write!(
                f,
                ". But if the other cluster is the right one, start {} with a new, empty data directory instead, and keep the present one",
                named(&self.outnumbered)
            )?;
        }
        Ok(())
    }
}

/// Such as "node 1" or "nodes 1, 2".
pub(crate) fn named(nodes: &Nodes) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, join(nodes, ", "))
}

fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}
