//! The gateway connects the services to the Raft groups: it resolves names to groups, submits operations, and serves
//! up-to-date reads.

mod active_consumers;
mod calls;
mod handle;
mod limits;
mod local_group;
mod names;
mod read_index;
mod ready_watch;
mod remote;
mod sessions;
mod shared_reads;
mod users;
mod versions;
mod vhost_rules;

pub(crate) use active_consumers::{ActiveConsumer, ActiveGuard, ConsumerKey};
pub(crate) use calls::unexpected_answer;
pub(crate) use handle::{Gateway, GatewayParts};
pub use limits::{CREDIT_DEFAULT, PUBLISH_BYTES_MAX, RequestLimits};
pub(crate) use local_group::LocalGroup;
pub(crate) use remote::{START_WAIT_MAX, unknown_query};
pub(crate) use vhost_rules::Reservation;
