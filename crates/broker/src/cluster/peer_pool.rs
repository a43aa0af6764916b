//! A cache of gRPC channels to the other nodes (*peers*). Raft does not use it and has its own channels.

use crate::cluster::dialler::Dialler;
use parking_lot::Mutex;
use quorate_types::NodeId;
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::{ChannelOptions, PEER_BYTES_MAX, Traffic, node_channel};
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::transport::Channel;

/// Creates and caches one channel for each node and kind of traffic.
pub(crate) struct PeerPool {
    dialler: Dialler,
    options: ChannelOptions,
    channels: Mutex<BTreeMap<(NodeId, Traffic), Channel>>,
}

impl PeerPool {
    /// Creates an empty pool that connects through `dialler`.
    pub(crate) fn new(dialler: Dialler) -> Self {
        Self::with_options(dialler, ChannelOptions::peer())
    }

    /// Like [`Self::new`], but the channels use `options`.
    pub(crate) fn with_options(dialler: Dialler, options: ChannelOptions) -> Self {
        Self { dialler, options, channels: Mutex::default() }
    }

    pub(crate) fn dialler(&self) -> &Dialler {
        &self.dialler
    }

    /// Returns a client for a node. The connection is made on the first call.
    pub(crate) fn client(&self, node: NodeId) -> PeersClient<Channel> {
        PeersClient::new(self.channel(node, Traffic::Control))
            .max_decoding_message_size(PEER_BYTES_MAX)
            .max_encoding_message_size(PEER_BYTES_MAX)
    }

    /// Returns the channel to a node. The connection is made on the first call.
    pub(crate) fn channel(&self, node: NodeId, traffic: Traffic) -> Channel {
        let new = || node_channel(Arc::new(self.dialler.clone()), node, &self.options.for_traffic(traffic));

        self.channels.lock().entry((node, traffic)).or_insert_with(new).clone()
    }
}
