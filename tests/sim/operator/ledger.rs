//! [`Ledger`]: the confirmed messages of a site, and the events that may take them away.
//!
//! It relies on what the simulator has done to the disks and has seen in the replicas, and never on a survey. A confirmed message
//! may be missing in three cases:
//!
//! - Its group has lost a majority of its disks, no remaining disk had the message, and a plan has named the group or no disk was left.
//! - A disk of its group has gone back in time.
//! - An entry of its group was destroyed on a disk, and a plan has named the group.

use crate::cluster::SimNode;
use crate::rng::Rng;
use quorate_consensus::Group;
use quorate_types::{GroupId, LogId, NodeId, Voter};
use std::collections::{BTreeMap, BTreeSet};

/// A message whose publisher has received a confirm.
#[derive(Clone, Debug)]
pub(super) struct Confirmed {
    pub(super) vhost: &'static str,
    pub(super) payload: String,
    pub(super) group: GroupId,
    pub(super) entry: LogId,
}

/// The history of one site since it was last healthy.
#[derive(Clone, Default)]
pub(super) struct Ledger {
    pub(super) confirmed_count: usize,
    messages: Vec<Confirmed>,
    /// The payloads that no remaining disk had when their groups were taken back.
    excused: BTreeSet<String>,
    /// The voters of each group according to its last leader, and whether they were changing.
    voters: BTreeMap<GroupId, (BTreeSet<Voter>, bool)>,
    known_disks: BTreeSet<Voter>,
    lost_disks: BTreeSet<Voter>,
    without_majority: BTreeSet<GroupId>,
    /// The groups that may lose any message, because a disk has gone back in time or no disk is left.
    unreliable: BTreeSet<GroupId>,
    /// The groups with a damaged entry on some disk. The damage can stay unnoticed for any time.
    damaged: BTreeSet<GroupId>,
    /// The groups that a plan has named as taken back or empty.
    named: BTreeSet<GroupId>,
}

/// The entries that one disk is sure to have.
#[derive(Clone, Debug, Default)]
pub(super) struct Holdings {
    synced: BTreeMap<GroupId, LogId>,
    applied: BTreeMap<GroupId, LogId>,
    /// The number of files that the node has set aside.
    files_aside: usize,
}

impl Ledger {
    pub(super) fn record_confirm(&mut self, message: Confirmed) {
        self.confirmed_count += 1;
        self.messages.push(message);
    }

    /// Notes the members of the groups that run on one node.
    pub(super) fn observe(&mut self, groups: &[Group]) {
        for group in groups {
            let members = group.members();
            self.known_disks.extend(members.all());

            if group.quorum_ack_age().is_some() {
                let applied = group.applied_members();
                let is_changing = members.is_changing || applied.voters != members.voters;
                self.voters.insert(group.id(), (&members.voters | &applied.voters, is_changing));
            }
        }
        self.note_lost_majorities();
    }

    pub(super) fn record_loss(&mut self, node: NodeId) {
        self.lost_disks.extend(self.known_disks.iter().filter(|voter| voter.node == node));
        self.note_lost_majorities();
    }

    /// Records that a disk with these entries is not what its groups believe it to be.
    pub(super) fn record_unreliable(&mut self, node: NodeId, holdings: &Holdings) {
        let voting =
            self.voters.iter().filter(|(_, (voters, _))| voters.iter().any(|voter| voter.node == node));

        self.unreliable.extend(voting.map(|(group, _)| group).chain(holdings.applied.keys()));
    }

    /// Records a plan that takes `groups` back, while `disks` remain.
    pub(super) fn record_plan<'a>(
        &mut self,
        groups: impl Iterator<Item = GroupId>,
        disks: impl Iterator<Item = &'a Holdings> + Clone,
    ) {
        self.named.extend(groups);

        for message in &self.messages {
            let is_held = disks.clone().any(|disk| disk.synced.get(&message.group) >= Some(&message.entry));
            let is_gone = !is_held && self.without_majority.contains(&message.group);

            if (is_gone || self.damaged.contains(&message.group)) && self.named.contains(&message.group) {
                self.excused.insert(message.payload.clone());
            }
        }
    }

    /// The payload of a random message.
    pub(super) fn any_payload(&self, rng: &mut Rng) -> Option<String> {
        Some(self.messages.get(rng.index(self.messages.len()))?.payload.clone())
    }

    /// Records that a copy of a message is destroyed. If no disk can repair its block, all messages of that block lose their
    /// content. The leader merges blocks, so these can be any messages of the group.
    pub(super) fn record_destroyed(&mut self, payload: &str) {
        self.damaged.extend(
            self.messages.iter().find(|message| message.payload == payload).map(|message| message.group),
        );
    }

    /// Records that no disk with data is left.
    pub(super) fn record_total_loss(&mut self) {
        self.unreliable.extend(self.voters.keys());
    }

    /// The number of messages that [`Self::settle`] can check against a read that begins now.
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Checks the first `count` messages against the payloads of a healthy cluster, and then forgives no later loss of them.
    ///
    /// # Errors
    /// The first message that is missing without an excuse.
    pub(super) fn settle(&mut self, count: usize, stored: &BTreeSet<String>) -> Result<(), String> {
        let recent = self.messages.split_off(count);
        let (kept, missing): (Vec<_>, Vec<_>) =
            self.messages.drain(..).partition(|message| stored.contains(&message.payload));

        let is_excused = |message: &&Confirmed| {
            self.excused.contains(&message.payload) || self.unreliable.contains(&message.group)
        };
        if let Some(Confirmed { vhost, payload, group, entry }) =
            missing.iter().find(|message| !is_excused(message))
        {
            return Err(format!(
                "message {payload} of virtual host {vhost} was confirmed in entry {entry} of group {group}, and is missing. Groups without a majority: {:?}. Named by a plan: {:?}",
                self.without_majority, self.named
            ));
        }

        self.messages = [kept, recent].concat();
        self.excused.clear();
        self.lost_disks.clear();
        self.without_majority.clear();
        self.unreliable.clear();
        self.named.clear();
        Ok(())
    }

    fn note_lost_majorities(&mut self) {
        for (group, (voters, is_changing)) in &self.voters {
            let lost = voters.intersection(&self.lost_disks).count();

            // While the voters change, one disk can be half of the old or the new ones.
            if 2 * lost >= voters.len() || (*is_changing && lost > 0) {
                self.without_majority.insert(*group);
            }
        }
    }
}

impl Holdings {
    /// Whether the disk is sure to have had a replica all the time since an earlier observation.
    pub(super) fn has_replica_since(&self, earlier: &Self, node: &SimNode) -> bool {
        !earlier.synced.is_empty()
            && !self.synced.is_empty()
            && count_files_aside(node) == earlier.files_aside
    }

    /// Whether the disk has never been seen with a replica.
    pub(super) fn is_empty(&self) -> bool {
        self.applied.is_empty()
    }

    /// Whether the disk is sure to have a replica of the system group.
    pub(super) fn has_system_group(&self) -> bool {
        self.synced.contains_key(&GroupId::SYSTEM)
    }

    /// Notes the entries that a node has applied, and forgets the replicas that it may have deleted or set aside.
    pub(super) fn observe(&mut self, node: &SimNode, groups: &[Group]) {
        let files_aside = count_files_aside(node);
        if files_aside != self.files_aside {
            *self = Self { files_aside, ..Self::default() };
        }

        self.applied.extend(groups.iter().filter_map(|group| Some((group.id(), group.status().applied?))));

        let Some(system) = groups.iter().find(|group| group.id() == GroupId::SYSTEM) else { return };
        let is_placed = |id: &GroupId| {
            *id == GroupId::SYSTEM
                || system.read(|machine| {
                    machine.system().is_some_and(|system| system.has_replica_on(*id, node.id))
                })
        };
        self.applied.retain(|id, _| is_placed(id));
        self.synced.retain(|id, _| is_placed(id));
    }

    /// Counts the entries of the last observation as synced, in the replicas that still run.
    pub(super) fn age(&mut self, node: &SimNode) {
        let running = node.groups().into_iter().map(|group| group.id());

        self.synced.extend(running.filter_map(|id| Some((id, *self.applied.get(&id)?))));
    }
}

fn count_files_aside(node: &SimNode) -> usize {
    node.disk.files().iter().filter(|(path, ..)| path.starts_with("aside-")).count()
}
