//! Starts, kills, pauses and measures real processes on this host. The commands `dev`, `bench` and `prove` and the
//! upgrade tests use this crate for local clusters. The `compare` benchmark also uses it for other brokers.
//!
//! Every node's stdin is a pipe from the parent process, and `--exit-with-parent` stops the node when that pipe closes.
//! The nodes therefore exit with the parent, even if the parent is killed with `kill -9`.

mod cluster;
mod http;
mod node;
mod ports;
mod process;
mod usage;

pub use cluster::{ClusterSpec, LocalCluster, StopReport};
pub use http::http_get;
pub use node::{NodeProcess, NodeSpec};
pub use ports::{Ports, PortsError};
pub use process::{Command, Process, ProcessError};
pub use usage::{Usage, usage};
