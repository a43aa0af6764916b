//! The [`Registry`] starts, finds and stops the Raft groups of a node.

use crate::effects::EffectSink;
use crate::error::{Failure, StartError};
use crate::group::Group;
use crate::heartbeats;
use crate::log_store::LogStore;
use crate::maintenance::maintain;
use crate::network::{ClientFactory, Peers, RaftService};
use crate::options::ConsensusOptions;
use crate::repair;
use crate::replica::{Replica, send_if_changed};
use crate::state_machine::StateMachine;
use crate::status::Leadership;
use crate::supervisor::spawn_supervised;
use crate::tick_schedule::TickSchedule;
use crate::timers;
use crate::type_config::{Membership, Raft, TypeConfig};
use crate::version_record::VersionRecord;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{Fatal, InitializeError, RaftError};
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use quorate_storage::{Storage, StorageError};
use quorate_types::simulation::{self, Fact};
use quorate_types::{ClusterId, GroupId, Voter};
use quorate_wire::Dial;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// The groups that run on this node. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    shared: Arc<RegistryState>,
}

/// The state that all groups of a node share.
pub(crate) struct RegistryState {
    pub(crate) peers: Arc<Peers>,
    pub(crate) storage: Storage,
    effects: Arc<dyn EffectSink>,
    pub(crate) versions: Arc<dyn VersionRecord>,
    running: Mutex<BTreeMap<GroupId, Group>>,
    /// Notified after a group was added to `running`.
    started: watch::Sender<()>,
    /// The initial voters of each group. Repair requests damaged entries from these voters if it
    /// cannot read the group's membership from disk.
    pub(crate) initial_voters: Mutex<BTreeMap<GroupId, BTreeSet<Voter>>>,
    /// Locked while a group starts, so that it cannot start twice or after a shutdown. True once shutdown has begun.
    start_lock: tokio::sync::Mutex<bool>,
    failed: watch::Sender<Option<Failure>>,
    diverged: watch::Sender<BTreeSet<GroupId>>,
}

impl RegistryState {
    pub(crate) fn get(&self, id: GroupId) -> Option<Group> {
        self.running.lock().get(&id).cloned()
    }

    pub(crate) fn groups(&self) -> Vec<Group> {
        self.running.lock().values().cloned().collect()
    }

    /// Returns a guard that prevents all groups from starting, or `None` if group `id` runs or the node is stopping.
    pub(crate) async fn prevent_start(&self, id: GroupId) -> Option<tokio::sync::MutexGuard<'_, bool>> {
        let start_lock = self.start_lock.lock().await;
        (!*start_lock && self.get(id).is_none()).then_some(start_lock)
    }

    pub(crate) fn report_divergence(&self, id: GroupId) {
        self.diverged.send_if_modified(|groups| groups.insert(id));
    }

    pub(crate) fn fail(&self, failure: Failure) {
        tracing::error!(%failure, "the node must stop");
        // Keep only the first failure, which is the cause of any later ones.
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            failed.get_or_insert(failure);
            first
        });
    }
}

impl Registry {
    /// Creates an empty registry for node `me` of `cluster`. Must be called on a tokio runtime.
    pub fn new(
        me: Voter,
        cluster: ClusterId,
        storage: Storage,
        dial: Arc<dyn Dial>,
        options: ConsensusOptions,
        effects: Arc<dyn EffectSink>,
        versions: Arc<dyn VersionRecord>,
    ) -> Self {
        let mut storage_failed = storage.failed();
        let shared = Arc::new(RegistryState {
            peers: Arc::new(Peers::new(me, cluster, dial, options)),
            storage,
            effects,
            versions,
            running: Mutex::new(BTreeMap::new()),
            initial_voters: Mutex::default(),
            start_lock: tokio::sync::Mutex::new(false),
            started: watch::Sender::new(()),
            failed: watch::Sender::new(None),
            diverged: watch::Sender::default(),
        });
        let weak = Arc::downgrade(&shared);
        spawn_supervised("storage watch", async move {
            let error = storage_failed.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
            if let (Some(shared), Some(error)) = (weak.upgrade(), error) {
                shared.fail(Failure::Storage(error));
            }
        });
        spawn_supervised("log repair", repair::run(Arc::downgrade(&shared)));
        spawn_supervised(
            "Raft heartbeats",
            heartbeats::run(Arc::downgrade(&shared), Arc::clone(&shared.peers)),
        );
        Self { shared }
    }

    /// Starts a group from its state on disk.
    ///
    /// If this node is one of `initial_voters` and has never had entries of the group, initializes the group with these
    /// voters. All of them must pass the same list. Any other replica with an empty log waits for a leader to contact
    /// it.
    ///
    /// # Errors
    /// [`StartError`]. On [`StartError::Damaged`] the log is being repaired, and the caller should retry later.
    pub fn start_group(
        &self,
        id: GroupId,
        initial_voters: Option<Vec<Voter>>,
    ) -> BoxFuture<'_, Result<Group, StartError>> {
        // Boxed, so that the large future is not compiled again in every caller.
        Box::pin(self.start(id, initial_voters))
    }

    async fn start(&self, id: GroupId, initial_voters: Option<Vec<Voter>>) -> Result<Group, StartError> {
        let shared = &self.shared;
        let start_lock = shared.start_lock.lock().await;
        if *start_lock {
            return Err(StartError::Stopping);
        }
        if shared.get(id).is_some() {
            return Err(StartError::Running(id));
        }
        let initial_voters = BTreeSet::from_iter(initial_voters.unwrap_or_default());
        shared.initial_voters.lock().insert(id, initial_voters.clone());
        if !repair::can_start(shared, id).await.map_err(|source| StartError::Storage { group: id, source })? {
            return Err(StartError::Damaged(id));
        }
        let (me, options) = (shared.peers.me, Arc::clone(&shared.peers.options));
        let config = Arc::new(options.raft_config(format!("group-{id}"))?);
        let effects = Arc::clone(&shared.effects);
        let versions = Arc::clone(&shared.versions);
        let replica = Replica::recover(me, id, shared.storage.group(id), effects, versions, options).await?;
        let log = LogStore { replica: Arc::clone(&replica), node_storage: shared.storage.clone() };
        let network = ClientFactory::new(Arc::clone(&shared.peers), Arc::clone(&replica));
        let machine = StateMachine::new(Arc::clone(&replica));
        let raft = Raft::new(me, config, network, log, machine)
            .await
            .map_err(|fatal| StartError::Raft { group: id, reason: fatal.to_string() })?;
        replica.mark_running();
        initialize(&raft, &replica, initial_voters).await?;

        let (stop, stopped) = watch::channel(false);
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let (newest_leader_tx, newest_leader) = watch::channel(None);
        spawn_supervised(
            "leader watch",
            watch_leader(
                Arc::clone(shared),
                id,
                raft.clone(),
                newest_leader,
                leadership_sender,
                stopped.clone(),
            ),
        );
        spawn_supervised(
            "replica maintenance",
            maintain(Arc::clone(&replica), raft.clone(), stopped.clone()),
        );
        let group = Group::new(raft, replica, Arc::clone(&shared.peers), leadership, newest_leader_tx, stop);
        spawn_supervised("Raft timers", timers::run(group.clone(), Arc::clone(&shared.peers), stopped));
        shared.running.lock().insert(id, group.clone());
        shared.started.send_replace(());
        drop(start_lock);
        Ok(group)
    }

    /// Returns the group if it runs on this node.
    pub fn group(&self, id: GroupId) -> Option<Group> {
        self.shared.get(id)
    }

    /// Returns all groups that run on this node, ordered by id.
    pub fn groups(&self) -> Vec<Group> {
        self.shared.groups()
    }

    /// Returns the voters according to this node's log of a group: one set, or two while they change. Reads the end of
    /// the log if the group is not running.
    ///
    /// # Errors
    /// If the storage has failed.
    pub async fn voter_sets(&self, id: GroupId) -> Result<Vec<BTreeSet<Voter>>, StorageError> {
        let voter_sets = |membership: &Membership| membership.get_joint_config().clone();
        if let Some(group) = self.group(id) {
            return Ok(group.read_membership(voter_sets));
        }

        let stored = repair::stored_membership(&self.shared.storage, id).await?;
        Ok(stored.as_ref().map(voter_sets).unwrap_or_default())
    }

    /// Returns a watch that changes whenever a group starts on this node.
    pub fn started(&self) -> watch::Receiver<()> {
        self.shared.started.subscribe()
    }

    /// Stops a group's replica and keeps its data on disk. Does nothing if the group is not running.
    pub async fn stop_group(&self, id: GroupId) {
        let group = self.shared.running.lock().remove(&id);
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Records that the state of this node's replica differs from that of the group's other replicas.
    pub fn report_divergence(&self, id: GroupId) {
        self.shared.report_divergence(id);
    }

    /// Watches the groups whose replicas on this node have diverged. The node must stop them and keep their data.
    pub fn diverged(&self) -> watch::Receiver<BTreeSet<GroupId>> {
        self.shared.diverged.subscribe()
    }

    /// Returns the schedule of this node's Raft heartbeats. Other periodic tasks use it to share their wake-ups.
    pub fn tick_schedule(&self) -> TickSchedule {
        self.shared.peers.tick_schedule
    }

    /// The service for this node's peer port.
    pub fn service(&self) -> RaftService {
        RaftService { registry: Arc::clone(&self.shared) }
    }

    /// Watches for a fatal error that requires the node to stop. The value is set at most once.
    pub fn failed(&self) -> watch::Receiver<Option<Failure>> {
        self.shared.failed.subscribe()
    }

    /// Stops all groups, each with a final checkpoint. The caller should transfer leadership first. The storage stays
    /// open.
    pub async fn shutdown(&self) {
        *self.shared.start_lock.lock().await = true;
        let running = std::mem::take(&mut *self.shared.running.lock());
        for group in running.into_values() {
            group.shutdown().await;
        }
    }
}

/// Initializes a new group if this node is one of its initial voters.
async fn initialize(raft: &Raft, replica: &Replica, voters: BTreeSet<Voter>) -> Result<(), StartError> {
    let storage = &replica.storage;
    let is_empty =
        storage.last().is_none() && storage.purged().is_none() && replica.applied_state().0.is_none();
    // A catch-up target means that this node had a replica of the group before, so the group already exists elsewhere.
    let is_new = is_empty && storage.catch_up_target().is_none();
    if !is_new || !voters.contains(&replica.me) {
        return Ok(());
    }
    match raft.initialize(voters).await {
        // `NotAllowed`: another initial voter started first, and has already requested this replica's vote.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(StartError::Raft { group: replica.group, reason: error.to_string() }),
    }
}

/// Publishes changes of the leader until Raft stops. Reports a failure if it stopped unexpectedly.
async fn watch_leader(
    shared: Arc<RegistryState>,
    id: GroupId,
    raft: Raft,
    mut newest_leader: watch::Receiver<Option<(u64, Voter)>>,
    leadership_sender: watch::Sender<Leadership>,
    stop: watch::Receiver<bool>,
) {
    let mut metrics = raft.server_metrics();
    loop {
        let current = leadership(&metrics.borrow_watched(), *newest_leader.borrow_and_update());
        if current.is_leader {
            let (voter, term) = (shared.peers.me, current.term);
            simulation::record(|| Fact::Leading { voter, group: id, term });
        }
        send_if_changed(&leadership_sender, current);
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { break },
            Ok(()) = newest_leader.changed() => {}
        }
    }
    leadership_sender.send_modify(|published| published.is_leader = false);
    let running_state = raft.metrics().borrow_watched().running_state.clone();
    match running_state {
        Ok(()) => {}
        Err(Fatal::Stopped) if *stop.borrow() => {}
        // openraft reports a panic of the state machine like a requested shutdown.
        Err(Fatal::Stopped) => {
            let reason = "its state machine has stopped; the node's log has the cause".to_owned();
            shared.fail(Failure::Replica { group: id, reason });
        }
        Err(fatal) => shared.fail(Failure::Replica { group: id, reason: fatal.to_string() }),
    }
}

/// Determines the current leader. `newest_leader` is the term and id of the newest leader that contacted this node.
///
/// openraft reports that this node has lost the leadership only after it has synced the new vote, which is slow on a
/// slow disk. So if `newest_leader` has a later term, it is reported as the leader at once.
fn leadership(metrics: &RaftServerMetrics<TypeConfig>, newest_leader: Option<(u64, Voter)>) -> Leadership {
    let own_term = metrics.vote.leader_id.term;
    let (term, leader, is_leader) = match newest_leader {
        Some((term, successor)) if metrics.state.is_leader() && term > own_term => {
            (term, Some(successor), false)
        }
        _ => (own_term, metrics.current_leader, metrics.state.is_leader()),
    };
    Leadership { term, leader, is_leader }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::NoEffects;
    use crate::test_support::DeadNetwork;
    use bytes::Bytes;
    use quorate_storage::{SimDisk, SimStore, StorageOptions};
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test]
    async fn panic_of_the_state_machine_stops_the_node() {
        let disk = SimDisk::new(1).mount();
        let storage = Storage::open(disk, SimStore::new(1).mount(), StorageOptions::default()).await.unwrap();
        let me = Voter::from(1);
        let options = ConsensusOptions::default();
        let registry = Registry::new(
            me,
            ClusterId::new(1),
            storage,
            Arc::new(DeadNetwork),
            options,
            Arc::new(NoEffects),
            crate::test_support::no_version(),
        );

        let voters = vec![me];
        let group = registry.start_group(GroupId::new(1), Some(voters)).await.unwrap();
        group.wait_applied(1).await.unwrap();

        let result: Result<(), _> = group.raft().with_state_machine(|_| panic!("a bug")).await;
        assert!(result.is_err());
        // openraft notices the panic when it has the next entry to apply.
        drop(group.propose(Bytes::new(), false).await);

        let mut failed = registry.failed();
        let failure = timeout(Duration::from_secs(5), failed.wait_for(Option::is_some)).await;
        assert!(matches!(*failure.unwrap().unwrap(), Some(Failure::Replica { .. })));
    }
}
