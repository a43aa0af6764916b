//! Describes the cluster under test.

use quorate_client::{Client, ClientOptions, ConnectError};

/// The addresses of a running cluster, and the TLS settings and credentials for connecting to it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The nodes' ports for gRPC, as `host:port`.
    pub nodes: Vec<String>,
    /// Options for clients in this process.
    pub options: ClientOptions,
    /// The same options as command-line arguments, for the processes that call [`work`](crate::work).
    pub worker_arguments: Vec<String>,
}

impl Cluster {
    /// Returns a client that connects first to the node at `index`.
    pub(crate) fn client(&self, index: usize) -> Result<Client, ConnectError> {
        Client::starting_at(&self.nodes, index, self.options.clone())
    }
}
