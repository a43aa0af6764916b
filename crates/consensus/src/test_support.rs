//! Helpers for tests of a replica whose peers never answer.

use crate::suite::NoEffects;
use crate::{ConsensusOptions, Registry, VersionRecord};
use futures::future::BoxFuture;
use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};
use quorate_types::{ClusterId, GroupId, NodeId, Voter};
use quorate_wire::{Dial, Socket};
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

pub(crate) const GROUP: GroupId = GroupId::new(1);
pub(crate) const CLUSTER: ClusterId = ClusterId::new(1);

/// A network in which every gRPC call fails, and an append connection only completes its handshake.
pub(crate) struct DeadNetwork;

impl Dial for DeadNetwork {
    fn open(&self, _: NodeId) -> BoxFuture<'static, io::Result<Socket>> {
        let empty_frame: &[u8] = &[0; 4];
        let socket: Socket = Box::pin(tokio::io::join(empty_frame, tokio::io::sink()));

        Box::pin(ready(Ok(socket)))
    }

    fn probe(&self, _: NodeId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(ready(Err(io::ErrorKind::HostUnreachable.into())))
    }
}

impl VersionRecord for AtomicU32 {
    fn version(&self) -> u32 {
        self.load(Ordering::Relaxed)
    }

    fn raise(&self, version: u32) -> BoxFuture<'_, io::Result<()>> {
        self.fetch_max(version, Ordering::Relaxed);
        Box::pin(ready(Ok(())))
    }
}

/// A record in memory that has no version yet.
pub(crate) fn no_version() -> Arc<dyn VersionRecord> {
    Arc::new(AtomicU32::new(0))
}

/// Creates the registry of a node with an empty disk in a [`DeadNetwork`].
pub(crate) async fn isolated_node(me: Voter) -> Registry {
    let disk = SimDisk::new(1).mount();
    let store = SimStore::new(1).mount();
    let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();

    Registry::new(
        me,
        CLUSTER,
        storage,
        Arc::new(DeadNetwork),
        ConsensusOptions::default(),
        Arc::new(NoEffects),
        no_version(),
    )
}
