//! A test node that can be killed at any moment. A kill drops its runtime with all tasks, and its disks lose unsynced
//! writes.

use super::{CLUSTER, GROUP, MemoryNetwork};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt};
use parking_lot::Mutex;
use quorate_consensus::{
    ConsensusOptions, EffectSink, Group, GroupEvent, RaftService, Registry, StartError, VersionRecord,
};
use quorate_machine::Machine;
use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};
use quorate_types::Voter;
use quorate_wire::{Connection, PEER_STREAMS_MAX, PeerUse, server};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The record of a disk that no older binary will open.
struct NewestVersion;

impl VersionRecord for NewestVersion {
    fn version(&self) -> u32 {
        Machine::VERSION
    }

    fn raise(&self, _: u32) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// Records the events of a node in order.
#[derive(Clone, Default)]
pub struct Events(Arc<Mutex<Vec<GroupEvent>>>);

impl EffectSink for Events {
    fn emit(&self, _group: quorate_types::GroupId, event: GroupEvent) {
        self.0.lock().push(event);
    }
}

impl Events {
    pub fn all(&self) -> Vec<GroupEvent> {
        self.0.lock().clone()
    }

    pub fn has_installed(&self) -> bool {
        self.0.lock().iter().any(|event| matches!(event, GroupEvent::Installed))
    }
}

pub struct TestNode {
    pub me: Voter,
    hub: MemoryNetwork,
    disk: SimDisk,
    store: SimStore,
    pub options: ConsensusOptions,
    running: Option<Running>,
}

struct Running {
    runtime: Runtime,
    registry: Registry,
    storage: Storage,
    events: Events,
}

/// Returns options with fast elections and a short log, so that a few hundred entries cause a purge.
pub fn options() -> ConsensusOptions {
    ConsensusOptions {
        heartbeat_interval: Duration::from_millis(60),
        election_timeout_min: Duration::from_millis(300),
        election_timeout_max: Duration::from_millis(600),
        checkpoint_interval: Duration::from_millis(100),
        checkpoint_bytes: 64 << 10,
        snapshot_entries: 100,
        tail_entries: 10,
        request_timeout: Duration::from_secs(2),
        transfer_idle_timeout: Duration::from_secs(1),
        ..ConsensusOptions::default()
    }
}

impl TestNode {
    pub fn new(me: Voter, hub: MemoryNetwork, seed: u64) -> Self {
        let (disk, store) = (SimDisk::new(seed), SimStore::new(seed));
        Self { me, hub, disk, store, options: options(), running: None }
    }

    /// Starts the node from its state on disk. With `initial_voters`, it may initialize the group.
    pub async fn boot(&mut self, initial_voters: Option<Vec<Voter>>) {
        assert!(self.running.is_none(), "the node is already running");
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (disk, store) = (self.disk.mount(), self.store.mount());
        let (me, hub, options, events) = (self.me, self.hub.clone(), self.options.clone(), Events::default());
        let sink = events.clone();
        let started = runtime.spawn(async move {
            let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();
            let dial = Arc::new(hub.clone());
            let versions = Arc::new(NewestVersion);
            let registry =
                Registry::new(me, CLUSTER, storage.clone(), dial, options, Arc::new(sink), versions);
            tokio::spawn(serve_peers(registry.service(), hub.listen(me.node)));
            match registry.start_group(GROUP, initial_voters.clone()).await {
                Ok(_) => {}
                // The other nodes may have to start first.
                Err(StartError::Damaged(_)) => {
                    drop(tokio::spawn(start_after_repair(registry.clone(), initial_voters)))
                }
                Err(error) => panic!("{error}"),
            }
            (registry, storage)
        });
        let (registry, storage) = started.await.unwrap();
        self.running = Some(Running { runtime, registry, storage, events });
    }

    /// Flips one bit in every occurrence of `bytes` in the log segments.
    pub async fn damage(&self, bytes: &[u8]) {
        let mut found = 0;
        for (path, len, _) in self.disk.files().into_iter().filter(|(path, ..)| path.ends_with(".seg")) {
            let file = self.disk.mount().open(&path, false).await.unwrap();
            let log = file.read_at(0, usize::try_from(len).unwrap()).await.unwrap();
            for at in log.windows(bytes.len()).enumerate().filter(|(_, window)| *window == bytes) {
                self.disk.flip_bit(&path, at.0, 3).unwrap();
                found += 1;
            }
        }
        assert!(found > 0, "the log does not contain these bytes");
    }

    pub fn storage(&self) -> Storage {
        self.running.as_ref().unwrap().storage.clone()
    }

    /// Removes the group and its data from this node, then starts it again as an empty replica.
    pub async fn remove_and_readd_group(&self) {
        let Running { runtime, registry, storage, .. } = self.running.as_ref().unwrap();
        let (registry, storage) = (registry.clone(), storage.clone());
        let returned = runtime.spawn(async move {
            registry.stop_group(GROUP).await;
            storage.remove_group(GROUP).await.unwrap();
            registry.start_group(GROUP, None).await.unwrap();
        });
        returned.await.unwrap();
    }

    /// Makes each call to the row store take up to `latency`.
    pub fn set_store_latency(&self, latency: Duration) {
        self.store.set_latency(latency);
    }

    pub fn registry(&self) -> Registry {
        self.running.as_ref().unwrap().registry.clone()
    }

    pub fn group(&self) -> Group {
        self.try_group().unwrap()
    }

    pub fn try_group(&self) -> Option<Group> {
        self.running.as_ref().and_then(|running| running.registry.group(GROUP))
    }

    pub fn events(&self) -> Events {
        self.running.as_ref().unwrap().events.clone()
    }

    /// Simulates a power failure.
    pub fn kill(&mut self) {
        self.hub.close(self.me.node);
        let runtime = self.running.take().unwrap().runtime;
        // Wait for the runtime to stop, or a running task could still respond to a peer. Use another thread, because a
        // runtime cannot be dropped inside another runtime.
        std::thread::spawn(move || drop(runtime)).join().unwrap();
        self.disk.crash();
        self.store.crash();
    }

    /// Shuts the node down cleanly.
    pub async fn stop(&mut self) {
        let running = self.running.take().unwrap();
        let registry = running.registry.clone();
        running.runtime.spawn(async move { registry.shutdown().await }).await.unwrap();
        self.hub.close(self.me.node);
        running.runtime.shutdown_background();
    }
}

async fn start_after_repair(registry: Registry, initial_voters: Option<Vec<Voter>>) {
    while let Err(StartError::Damaged(_)) = registry.start_group(GROUP, initial_voters.clone()).await {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

impl Drop for TestNode {
    /// A runtime must not be dropped by a task of another one.
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            running.runtime.shutdown_background();
        }
    }
}

/// Serves append connections and gRPC on one address, as a node's peer port does.
async fn serve_peers(service: RaftService, mut incoming: BoxStream<'static, io::Result<Connection>>) {
    let (grpc, grpc_connections) = futures::channel::mpsc::unbounded::<io::Result<Connection>>();
    let router = server(PEER_STREAMS_MAX).add_service(service.clone().into_server());
    tokio::spawn(router.serve_with_incoming(grpc_connections));

    while let Some(Ok(mut connection)) = incoming.next().await {
        let (service, grpc) = (service.clone(), grpc.clone());

        tokio::spawn(async move {
            match connection.read_peer_use().await? {
                PeerUse::Append => service.accept_appends(connection).await?.await,
                _ => drop(grpc.unbounded_send(Ok(connection))),
            }
            io::Result::Ok(())
        });
    }
}
