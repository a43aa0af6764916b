//! A node's interfaces to the outside: disk, network, clock, randomness and memory. Production and simulation differ
//! only in these.

mod files;
mod memory;
mod pauses;
pub(crate) mod production;

pub use files::OpenFiles;
pub use pauses::Pauses;

use quorate_auth::TokenKeys;
use quorate_storage::{Disk, OpenStore};
use quorate_types::{Clock, Entropy, Memory};
use quorate_wire::{Connect, Listen, ServerTls};
use std::sync::Arc;

/// The external resources that [`crate::Broker::start`] uses.
#[derive(Clone)]
pub struct Environment {
    /// The data directory: log segments, snapshots, identity.
    pub disk: Arc<dyn Disk>,
    /// Opens the key-value store in the data directory that holds the state machines' checkpoints.
    pub store: Arc<dyn OpenStore>,
    /// Binds the listen addresses.
    pub listen: Arc<dyn Listen>,
    /// The most connections that each port keeps open. Connections are open files, and the log needs some of those.
    pub port_connections_max: usize,
    /// TLS for the client port. `None` means plain text.
    pub client_tls: Option<ServerTls>,
    /// TLS for the peer port. `None` means plain text.
    pub peer_tls: Option<ServerTls>,
    /// The keys for verifying tokens. If `None`, tokens are not accepted.
    pub token_keys: Option<TokenKeys>,
    /// Connects to peers.
    pub connect: Arc<dyn Connect>,
    /// Connects to servers outside the cluster, without TLS: the trace collector, and the remote ends of links.
    pub external: Arc<dyn Connect>,
    /// The wall clock. Monotonic time comes from Tokio.
    pub clock: Arc<dyn Clock>,
    /// Randomness: incarnations, cluster IDs, password salts, keys and span IDs.
    pub entropy: Arc<dyn Entropy>,
    /// Reports the memory use and memory limit of this process.
    pub memory: Arc<dyn Memory>,
    /// Counts the open files of this process.
    pub open_files: fn() -> OpenFiles,
    /// The time for which this process has stood still.
    pub pauses: Pauses,
}
