//! The test harness: starts clusters of real processes, generates traffic, injects faults and checks results.

pub mod amqp;
pub mod amqp10;
mod binary;
mod certificates;
mod cluster;
mod http;
pub mod mqtt;
mod network;
mod node;
mod ports;
mod prove;
mod small_disk;
mod test_lock;
mod traffic;
mod wait;

#[allow(unused_imports, reason = "only the upgrade test runs cargo itself")]
pub use binary::cargo;
pub use binary::{CommandOutput, quorate, run, run_with_timeout, run_with_variables};
pub use certificates::Authority;
pub use cluster::{Cluster, DEFAULT_GROUP, group};
pub use http::{HttpClient, get, get_at};
pub use network::{Network, Partition};
pub use node::{Location, Node};
pub use ports::{free_block, free_ports};
pub use prove::ProveRun;
pub use small_disk::SmallDisk;
pub use test_lock::TestLock;
pub use traffic::{consume, numbered_payloads, publish};
pub use wait::{Run, WAIT_TIMEOUT, repeat_if_too_slow, wait_until};
