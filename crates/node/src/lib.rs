//! One node of a cluster, as a library: [`Node::start`] starts the broker and its protocols.
//!
//! Everything outside the process (disk, network, clocks, randomness) is passed in as an [`Environment`], which is the
//! only difference between production and the simulator.

mod node;

pub use node::Node;
pub use quorate_broker::definitions::fields::decode_json_value;
pub use quorate_broker::{
    AddressRange, AdvertiseConfig, AllowRule, AmqpConfig, AuthConfig, BackupCheck, BoundPort, Config,
    ConfigError, DefaultUser, Environment, EnvironmentError, ExposureError, Failure, IdentityError,
    LinksConfig, ListenConfig, MqttConfig, NameMatcher, Pauses, PeerPortError, Protocol, StartError,
    SystemClock, TlsConfig, TokenKeys, TokenKeysError, TraceConfig, WAITING_TO_DRAIN, connect_as_node,
    connect_as_node_over, exchange_kind, typed_binding,
};
pub use quorate_consensus::ConsensusOptions;
pub use quorate_links::UriParts;
pub use quorate_storage::{DiskOpenError, StorageOptions};
pub use quorate_wire::{ExternalTls, InProcess, TlsError, text_file};
