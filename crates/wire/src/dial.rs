//! [`Dial`]: the trait through which a node connects to the other nodes of its cluster.

use crate::net::{ChannelOptions, Socket, configure, lazy_channel};
use futures::future::BoxFuture;
use quorate_types::NodeId;
use std::io;
use std::sync::Arc;
use tonic::transport::{Channel, Endpoint};

/// Opens connections to nodes by their ID. Only the implementation knows their addresses.
pub trait Dial: Send + Sync + 'static {
    /// Opens one connection to the peer port of `node`, within a time limit.
    ///
    /// # Errors
    /// No address of the node leads to it, or the node refuses this process.
    fn open(&self, node: NodeId) -> BoxFuture<'static, io::Result<Socket>>;

    /// Like [`crate::Connect::probe`], for the current address of `node`.
    ///
    /// # Errors
    /// The connection error.
    fn probe(&self, node: NodeId) -> BoxFuture<'_, io::Result<()>>;
}

/// Creates a channel to `node`. It connects on first use, and dials the node again after a failure.
pub fn node_channel(dial: Arc<dyn Dial>, node: NodeId, options: &ChannelOptions) -> Channel {
    let endpoint = configure(Endpoint::from_static("http://node"), options);

    lazy_channel(&endpoint, options, move |_| dial.open(node))
}
