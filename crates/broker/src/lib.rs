//! One node of a cluster, as a library: [`Node::start`] wires storage, consensus and services together.
//!
//! Everything outside the process (disk, network, clocks, randomness) is passed in as an [`Environment`], which is the
//! only difference between production and the simulator. ARCHITECTURE.md describes the modules and their allowed
//! dependencies.

mod admin;
mod amqp;
mod auth;
mod cluster;
mod config;
mod data;
mod environment;
mod grpc;
mod leader;
mod lifecycle;
mod management;
mod messaging;
mod net;
mod observe;
mod peers;
mod web;

pub use admin::backup::check::BackupCheck;
pub use auth::{Login, NameMatcher, TokenKeys, TokenKeysError, WebCredentials};
pub use cluster::drain_wait::WAITING_TO_DRAIN;
pub use cluster::identity::IdentityError;
pub use cluster::recovery::{RecoverableGroup, Recovery, RecoveryError};
pub use config::amqp::AmqpConfig;
pub use config::auth::AuthConfig;
pub use config::tls::{ExposureError, TlsConfig};
pub use config::{AdvertiseConfig, Config, ConfigError, ListenConfig, TraceConfig};
pub use environment::Environment;
pub use environment::production::{EnvironmentError, SystemClock};
pub use lifecycle::{Addresses, Failure, Node, RebuildError, StartError, cancel_rebuild, request_rebuild};
pub use quorate_consensus::ConsensusOptions;
pub use quorate_storage::{DiskOpenError, Mirror, StorageOptions};
pub use quorate_wire::{InProcess, TlsError};
pub use web::WebConnection;
