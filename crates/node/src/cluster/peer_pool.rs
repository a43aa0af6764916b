//! A cache of gRPC channels to the other nodes (*peers*), one per address. Raft does not use it and has its own channels.

use parking_lot::Mutex;
use quorate_types::Refusal;
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::{ChannelOptions, Connect, PEER_BYTES_MAX};
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::transport::Channel;

/// Creates and caches one channel per peer address.
pub(crate) struct PeerPool {
    connect: Arc<dyn Connect>,
    options: ChannelOptions,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl PeerPool {
    /// Creates an empty pool that connects through `connect`.
    pub(crate) fn new(connect: Arc<dyn Connect>) -> Self {
        Self::with_options(connect, ChannelOptions::peer())
    }

    /// Like [`Self::new`], but the channels use `options`.
    pub(crate) fn with_options(connect: Arc<dyn Connect>, options: ChannelOptions) -> Self {
        Self { connect, options, channels: Mutex::default() }
    }

    /// Returns a client for the peer at `host:port`. The connection is made on the first call.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the address is malformed.
    pub(crate) fn client(&self, address: &str) -> Result<PeersClient<Channel>, Refusal> {
        Ok(PeersClient::new(self.channel(address)?)
            .max_decoding_message_size(PEER_BYTES_MAX)
            .max_encoding_message_size(PEER_BYTES_MAX))
    }

    /// Returns the channel to the peer at `host:port`. The connection is made on the first call.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the address is malformed.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, Refusal> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let result = self.connect.channel(address, &self.options);
        let channel = result.map_err(Refusal::invalid)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
