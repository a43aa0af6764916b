//! Helpers for tests of a replica whose peers never answer.

use crate::suite::NoEffects;
use crate::{ConsensusOptions, Registry};
use futures::future::BoxFuture;
use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};
use quorate_types::{ClusterId, GroupId, Voter};
use quorate_wire::{AddressError, ChannelOptions, Connect, Socket};
use std::future::ready;
use std::io;
use std::sync::Arc;
use tokio::io::DuplexStream;
use tonic::transport::Channel;

pub(crate) const GROUP: GroupId = GroupId::new(1);
pub(crate) const CLUSTER: ClusterId = ClusterId::new(1);
pub(crate) const ADDRESS: &str = "node:7000";

/// A network in which every gRPC call fails, and an append connection only completes its handshake.
pub(crate) struct DeadNetwork;

impl Connect for DeadNetwork {
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError> {
        quorate_wire::channel(address, options, |_| {
            ready(Err::<DuplexStream, _>(io::ErrorKind::HostUnreachable.into()))
        })
    }

    fn open(&self, _address: &str) -> BoxFuture<'static, io::Result<Socket>> {
        let empty_frame: &[u8] = &[0; 4];
        let socket: Socket = Box::pin(tokio::io::join(empty_frame, tokio::io::sink()));

        Box::pin(ready(Ok(socket)))
    }

    fn probe<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(ready(Err(io::ErrorKind::HostUnreachable.into())))
    }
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
    )
}
