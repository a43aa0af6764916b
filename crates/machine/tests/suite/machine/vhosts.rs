//! Property tests of concurrent creation and deletion of a virtual host, with delayed, duplicated and lost requests.
//!
//! A deletion closes the virtual host and then removes it from the system group. A creation adds the virtual host and then
//! opens it. A removed virtual host must be closed and empty, and stay so.

use crate::common::{self, Driver, create_topic, topic};
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{Answer, Op, QueueView, Reply, SystemOp, VhostOp, VhostView};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{GroupId, VhostName};
use std::collections::{BTreeMap, BTreeSet};

/// One step of a test case. Indexes are taken modulo the number of candidates.
#[derive(Clone, Debug)]
enum Action {
    /// A client starts a deletion, based on a view of the virtual host that is this many changes old.
    Delete(usize),
    /// A client starts a creation.
    Create,
    /// The next request of a deletion or creation is applied, and the client receives the reply.
    DeliverNext(usize),
    /// The client sends its next request, receives no reply and stops. The request may arrive later.
    Lose(usize),
    /// An earlier request arrives, possibly for the second time.
    DeliverLate(usize),
    CreateTopic(usize),
    DeleteTopic(usize),
    CreateQueue(usize),
    DeleteQueue(usize),
}

fn any_action() -> impl Strategy<Value = Action> {
    let n = || 0usize..1_000;
    prop_oneof![
        2 => prop_oneof![3 => Just(0usize), 1 => 0usize..4].prop_map(Action::Delete),
        2 => Just(Action::Create),
        12 => n().prop_map(Action::DeliverNext),
        2 => n().prop_map(Action::Lose),
        3 => n().prop_map(Action::DeliverLate),
        2 => n().prop_map(Action::CreateTopic),
        2 => n().prop_map(Action::DeleteTopic),
        1 => n().prop_map(Action::CreateQueue),
        1 => n().prop_map(Action::DeleteQueue),
    ]
}

/// The remaining requests of a creation or deletion. Each is sent after the reply to the previous one.
type Workflow = Vec<(GroupId, Op)>;

struct Cluster {
    system: Driver,
    vhosts: BTreeMap<GroupId, Driver>,
    /// The history of the virtual host, for clients with a stale view.
    views: Vec<VhostView>,
    workflows: Vec<Workflow>,
    sent: Vec<(GroupId, Op)>,
    /// Groups whose virtual host the system group has removed. They still run, as on a node that learns of the
    /// removal late.
    removed: BTreeSet<GroupId>,
}

fn name() -> VhostName {
    VhostName::parse("n").unwrap()
}

fn create() -> (GroupId, Op) {
    (GroupId::SYSTEM, Op::System(SystemOp::CreateVhost { vhost: name(), silent_nodes: Vec::new() }))
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            system: Driver::formed_cluster(1),
            vhosts: BTreeMap::new(),
            views: Vec::new(),
            workflows: Vec::new(),
            sent: Vec::new(),
            removed: BTreeSet::new(),
        };
        cluster.deliver(&create()).unwrap();
        cluster
    }

    /// Applies a request to its group.
    fn deliver(&mut self, (group, op): &(GroupId, Op)) -> Reply {
        if *group != GroupId::SYSTEM {
            return self.vhosts.get_mut(group).unwrap().run_leader(op.clone()).0;
        }
        let before: BTreeSet<GroupId> = self.groups();
        let reply = self.system.run_leader(op.clone()).0;
        let after = self.groups();
        self.removed.extend(before.difference(&after));
        for group in after {
            self.vhosts.entry(group).or_insert_with(|| Driver::new(group));
        }
        if let Some(view) = self.system.machine.system().unwrap().vhost(&name()) {
            self.views.push(view);
        }
        reply
    }

    fn groups(&self) -> BTreeSet<GroupId> {
        self.system.machine.system().unwrap().groups().iter().map(|placement| placement.group).collect()
    }

    fn pick_group(&self, pick: usize) -> GroupId {
        *self.vhosts.keys().nth(pick % self.vhosts.len()).unwrap()
    }

    fn act(&mut self, action: &Action) {
        match action {
            Action::Delete(ago) => {
                let view = self.views[self.views.len().saturating_sub(ago + 1)].clone();
                let revision = view.revision;
                let delete = Op::System(SystemOp::DeleteVhost { vhost: name(), id: view.id, revision });
                let close = Op::Vhost(VhostOp::Close { revision });
                self.workflows.push(vec![(view.group, close), (GroupId::SYSTEM, delete)]);
            }
            Action::Create => self.workflows.push(vec![create()]),
            Action::DeliverNext(pick) if !self.workflows.is_empty() => {
                let at = pick % self.workflows.len();
                let message = self.workflows[at].remove(0);
                self.sent.push(message.clone());
                match self.deliver(&message) {
                    Ok(Answer::VhostCreated { group, revision, .. }) => {
                        self.workflows[at].push((group, Op::Vhost(VhostOp::Open { revision })));
                    }
                    Ok(_) => {}
                    Err(_) => self.workflows[at].clear(),
                }
                self.workflows.retain(|workflows| !workflows.is_empty());
            }
            Action::Lose(pick) if !self.workflows.is_empty() => {
                let lost = self.workflows.swap_remove(pick % self.workflows.len()).remove(0);
                self.sent.push(lost);
            }
            Action::DeliverLate(pick) if !self.sent.is_empty() => {
                let message = self.sent[pick % self.sent.len()].clone();
                drop(self.deliver(&message));
            }
            Action::DeliverNext(_) | Action::Lose(_) | Action::DeliverLate(_) => {}
            Action::CreateTopic(pick) => {
                let group = self.pick_group(*pick);
                drop(self.deliver(&(group, create_topic("t", TopicConfig::default()))));
            }
            Action::DeleteTopic(pick) => {
                let group = self.pick_group(*pick);
                drop(self.deliver(&(
                    group,
                    Op::Vhost(VhostOp::DeleteTopic { topic: topic("t"), if_unused: false }),
                )));
            }
            Action::CreateQueue(pick) => {
                let (queue, config) = (common::queue_name("s"), QueueConfig::default());
                let group = self.pick_group(*pick);
                drop(self.deliver(&(group, common::create_queue(queue.as_str(), config))));
            }
            Action::DeleteQueue(pick) => {
                let group = self.pick_group(*pick);
                drop(self.deliver(&(group, common::delete_queue("s"))));
            }
        }
    }

    fn check(&self) {
        for group in &self.removed {
            let vhost = self.vhosts[group].state();
            assert!(vhost.is_closed(), "group {group} was removed but is open");
            let queues: Vec<QueueView> = vhost.queues();
            assert!(vhost.topics().is_empty() && queues.is_empty(), "group {group} was not empty");
        }
        self.vhosts.values().for_each(Driver::check);
    }

    /// Runs a creation or deletion to completion, without concurrent clients.
    fn finish(&mut self, begin: &Action) {
        self.workflows.clear();
        self.act(begin);
        while !self.workflows.is_empty() {
            self.act(&Action::DeliverNext(0));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(4_000), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn deleted_vhost_stays_closed_and_empty(actions in prop::collection::vec(any_action(), 1..80)) {
        let mut cluster = Cluster::new();
        for act in &actions {
            cluster.act(act);
            cluster.check();
        }
    }

    /// After any interrupted work, a creation opens the virtual host, and a deletion removes it once it is empty.
    #[test]
    fn vhost_can_be_created_and_deleted_after_interrupted_attempts(actions in prop::collection::vec(any_action(), 1..40)) {
        let mut cluster = Cluster::new();
        actions.iter().for_each(|act| cluster.act(act));
        cluster.finish(&Action::Create);
        let group = cluster.views.last().unwrap().group;
        prop_assert!(!cluster.vhosts[&group].state().is_closed());
        for op in [Op::Vhost(VhostOp::DeleteTopic { topic: topic("t"), if_unused: false }), common::delete_queue("s")] {
            drop(cluster.deliver(&(group, op)));
        }
        cluster.finish(&Action::Delete(0));
        prop_assert!(cluster.removed.contains(&group));
        cluster.check();
    }
}
