//! A [`Site`] is one installation of a cluster, with its own machines and names. A copy of its volumes is another site.

use super::ledger::{Holdings, Ledger};
use crate::cluster::{ProcessState, SimNode};
use crate::net;
use crate::plan::{CLIENT_PORT, PEER_PORT, Plan};
use quorate_node::{AdvertiseConfig, Config};
use quorate_storage::{SimDisk, SimStore};
use quorate_types::NodeId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use turmoil::Sim;

/// The nodes of one installation.
pub(super) struct Site {
    /// The start of each host name.
    prefix: String,
    /// Part of each DNS name. A move to another namespace changes it.
    namespace: u64,
    /// The nodes up to this ID are in the setting `peers`.
    pub(super) listed: u64,
    /// Whether those nodes run with `--join` too, as in the chart.
    all_join: bool,
    /// Whether that setting includes the standbys. The nodes can then form no new cluster.
    lists_standbys: bool,
    pub(super) pods: BTreeMap<u64, Pod>,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    /// The hosts that the publishers know. Empty once the site is removed.
    pub(super) hosts: Rc<RefCell<Vec<String>>>,
}

/// One node, its volume and its supervisor.
pub(super) struct Pod {
    pub(super) node: SimNode,
    /// The settings of its next process.
    config: Rc<RefCell<Config>>,
    is_registered: bool,
    /// When the supervisor starts the node again after an exit.
    pub(super) restart_at: Option<Duration>,
    /// An operator has removed the node, which refuses to start with its data.
    pub(super) is_removed: bool,
    /// The node has lost some or all of its data since the cluster was last healthy.
    pub(super) has_lost_data: bool,
    pub(super) holdings: Holdings,
    pub(super) snapshot: Option<Snapshot>,
}

/// The content of a volume at one moment.
pub(super) struct Snapshot {
    disk: SimDisk,
    store: SimStore,
    pub(super) holdings: Holdings,
}

impl Site {
    pub(super) fn new(prefix: &str, listed: u64, all_join: bool) -> Self {
        Self {
            prefix: prefix.to_owned(),
            namespace: 0,
            listed,
            all_join,
            lists_standbys: false,
            pods: BTreeMap::new(),
            ledger: Rc::default(),
            hosts: Rc::default(),
        }
    }

    /// A site with the same layout and history, and with empty volumes.
    pub(super) fn blank_copy(&self, prefix: &str, plan: &Plan) -> Self {
        let mut copy = Self::new(prefix, self.listed, self.all_join);
        copy.ledger.replace(self.ledger.borrow().clone());

        self.pods.iter().for_each(|(id, pod)| copy.add_pod(plan, *id, pod.node.is_standby));
        copy.write_configs(plan);
        copy
    }

    /// Adds a stopped node with an empty disk.
    pub(super) fn add_pod(&mut self, plan: &Plan, id: u64, is_standby: bool) {
        let node = SimNode::on_host(plan, id, format!("{}{id}", self.prefix), is_standby);
        net::set_alias(&self.name_of(id), Some(&node.host));
        self.hosts.borrow_mut().push(node.host.clone());

        let pod = Pod {
            config: Rc::new(RefCell::new(self.config_of(plan, &node))),
            node,
            is_registered: false,
            restart_at: None,
            is_removed: false,
            has_lost_data: false,
            holdings: Holdings::default(),
            snapshot: None,
        };
        self.pods.insert(id, pod);
    }

    /// Gives every node a new name, and deletes the old ones. The nodes must be stopped.
    pub(super) fn rename(&mut self, plan: &Plan) {
        self.pods.keys().for_each(|id| net::set_alias(&self.name_of(*id), None));
        self.namespace += 1;

        self.shift_names(0);
        self.write_configs(plan);
    }

    /// Puts all nodes into the setting `peers`, and restarts the running nodes.
    pub(super) fn list_all_peers(&mut self, plan: &Plan, sim: &mut Sim<'_>) {
        self.listed = self.pods.len() as u64;
        self.all_join = true;
        self.lists_standbys = true;
        self.write_configs(plan);

        for pod in self.pods.values_mut().filter(|pod| pod.is_running()) {
            pod.stop(sim);
            pod.start(sim);
        }
    }

    /// Leaves only the founders of a new cluster in the setting `peers`. The nodes must be stopped.
    pub(super) fn list_founders(&mut self, plan: &Plan) {
        self.lists_standbys = false;
        self.write_configs(plan);
    }

    /// Lets the name of each node lead to the host of the node `shift` places later. 0 is correct.
    pub(super) fn shift_names(&self, shift: usize) {
        let hosts = self.pods.values().map(|pod| &pod.node.host).cycle().skip(shift);

        self.pods.keys().zip(hosts).for_each(|(id, host)| net::set_alias(&self.name_of(*id), Some(host)));
    }

    /// The IDs of the nodes whose processes run.
    pub(super) fn running(&self) -> Vec<u64> {
        self.pods.iter().filter(|(_, pod)| pod.is_running()).map(|(id, _)| *id).collect()
    }

    /// Records in the ledger that a node has lost its present data.
    pub(super) fn record_loss(&mut self, id: u64) {
        self.observe();
        self.ledger.borrow_mut().record_loss(NodeId::new(id));

        if let Some(pod) = self.pods.get_mut(&id) {
            pod.has_lost_data = true;
        }
    }

    /// Stops a node, and empties its volume.
    pub(super) fn wipe(&mut self, id: u64, sim: &mut Sim<'_>) {
        self.record_loss(id);

        if let Some(pod) = self.pods.get_mut(&id) {
            pod.stop(sim);
            pod.node.wipe();
            pod.holdings = Holdings::default();
            pod.is_removed = false;
        }
        self.note_total_loss();
    }

    /// Excuses every message if no disk is sure to have the system group, without which no recovery is possible.
    pub(super) fn note_total_loss(&self) {
        if self.pods.values().all(|pod| !pod.holdings.has_system_group() || pod.is_removed) {
            self.ledger.borrow_mut().record_total_loss();
        }
    }

    /// Notes the voters of each group, and the entries on each disk.
    pub(super) fn observe(&mut self) {
        for pod in self.pods.values_mut() {
            let groups = pod.node.groups();

            pod.holdings.observe(&pod.node, &groups);
            self.ledger.borrow_mut().observe(&groups);
        }
    }

    fn name_of(&self, id: u64) -> String {
        format!("pod-{id}.{}{}", self.prefix, self.namespace)
    }

    fn write_configs(&self, plan: &Plan) {
        for pod in self.pods.values() {
            pod.config.replace(self.config_of(plan, &pod.node));
        }
    }

    fn config_of(&self, plan: &Plan, node: &SimNode) -> Config {
        let address = |id| format!("{}:{PEER_PORT}", self.name_of(id));
        let id = node.id.get();
        let is_listed = |peer: &u64| {
            if *peer == id {
                return !node.is_standby;
            }
            self.lists_standbys || self.pods.get(peer).is_none_or(|pod| !pod.node.is_standby)
        };

        Config {
            advertise: AdvertiseConfig {
                client: Some(format!("{}:{CLIENT_PORT}", node.host)),
                peer: Some(address(id)),
                dashboard: None,
            },
            peers: (1..=self.listed).filter(is_listed).map(|id| (NodeId::new(id), address(id))).collect(),
            join: self.all_join || id > self.listed,
            standby: node.is_standby,
            ..plan.config(node.id)
        }
    }
}

impl Pod {
    /// Whether the supervisor keeps a process running.
    pub(super) fn is_running(&self) -> bool {
        self.is_registered && (self.node.process() != ProcessState::Down || self.restart_at.is_some())
    }

    /// Whether the volume has data with which the node can start.
    pub(super) fn has_data(&self) -> bool {
        !self.is_removed && !self.node.disk.files().is_empty()
    }

    /// Whether the operator can confirm that the data which the status misses on this node is gone.
    pub(super) fn is_lost(&self) -> bool {
        self.has_lost_data || !self.has_data() || (self.is_running() && self.holdings.is_empty())
    }

    pub(super) fn start(&mut self, sim: &mut Sim<'_>) {
        self.restart_at = None;

        if !self.is_registered {
            self.is_registered = true;
            self.node.register_with(sim, Rc::clone(&self.config));
        } else if self.node.process() == ProcessState::Down {
            self.node.start(sim);
        }
    }

    pub(super) fn stop(&mut self, sim: &mut Sim<'_>) {
        self.restart_at = None;

        if self.is_registered {
            self.node.kill(sim);
        }
    }

    pub(super) fn take_snapshot(&self) -> Snapshot {
        let snapshot =
            Snapshot { disk: SimDisk::new(0), store: SimStore::new(0), holdings: self.holdings.clone() };

        snapshot.disk.copy_from(&self.node.disk);
        snapshot.store.copy_from(&self.node.store);
        snapshot
    }

    /// Replaces the volume of this stopped node.
    pub(super) fn load(&mut self, snapshot: &Snapshot) {
        self.node.disk.copy_from(&snapshot.disk);
        self.node.store.copy_from(&snapshot.store);
        self.holdings = snapshot.holdings.clone();
        self.is_removed = false;
    }
}
