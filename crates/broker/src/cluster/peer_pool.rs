//! A cache of gRPC channels to the other nodes (*peers*). Raft does not use it and has its own channels.

use parking_lot::Mutex;
use quorate_types::Refusal;
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::{ChannelOptions, Connect, PEER_BYTES_MAX, Traffic};
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::transport::Channel;

/// Creates and caches one channel for each peer address and kind of traffic.
pub(crate) struct PeerPool {
    connect: Arc<dyn Connect>,
    options: ChannelOptions,
    channels: Mutex<BTreeMap<(String, Traffic), Channel>>,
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
        Ok(PeersClient::new(self.channel(address, Traffic::Control)?)
            .max_decoding_message_size(PEER_BYTES_MAX)
            .max_encoding_message_size(PEER_BYTES_MAX))
    }

    /// Returns the channel to the peer at `host:port`. The connection is made on the first call.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the address is malformed.
    pub(crate) fn channel(&self, address: &str, traffic: Traffic) -> Result<Channel, Refusal> {
        let key = (address.to_owned(), traffic);
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }

        let channel =
            self.connect.channel(address, &self.options.for_traffic(traffic)).map_err(Refusal::invalid)?;
        channels.insert(key, channel.clone());

        Ok(channel)
    }
}
