//! The calls that manage and inspect a cluster: its topology, users, quotas, nodes and backups.

pub(crate) mod access;
pub(crate) mod administrators;
pub(crate) mod backup;
pub(crate) mod cluster;
pub mod definitions;
#[cfg(test)]
mod fuzz;
pub(crate) mod hidden_keys;
pub(crate) mod hidden_names;
pub(crate) mod link_admin;
pub(crate) mod link_messages;
pub(crate) mod link_owners;
pub(crate) mod links;
pub(crate) mod mqtt;
pub(crate) mod node_status;
pub(crate) mod outdated_links;
pub(crate) mod policy_effects;
pub(crate) mod quotas;
pub(crate) mod rabbitmq_reporter;
pub(crate) mod reader;
pub(crate) mod readiness;
mod stalls;
pub(crate) mod stopped_links;
pub(crate) mod token_renewal;
pub(crate) mod topology;

use crate::data::gateway::Gateway;
use futures::stream::BoxStream;
use quorate_machine::System;
use quorate_types::{GroupId, Reason, Refusal};
use std::time::Duration;

/// The result of a gRPC method.
pub(crate) type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// The responses to a call that returns a stream. A refusal ends the stream.
pub type Responses<T> = BoxStream<'static, Result<T, Refusal>>;

/// Reads the state of the system group (group 0). The result reflects every change that was confirmed before the call.
pub(crate) async fn read_system<R>(gateway: &Gateway, read: impl FnOnce(&System) -> R) -> Result<R, Refusal> {
    let replica = gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await?;
    let not_ready = || Refusal::new(Reason::NotReady, "group 0 has no system state");
    replica.read(|machine| machine.system().map(read)).ok_or_else(not_ready)
}

/// The response or the refusal of a call to another node.
pub(crate) fn remote_result<T>(result: RpcResult<T>) -> Result<T, Refusal> {
    result.map(tonic::Response::into_inner).map_err(|status| quorate_wire::refusal_of(&status))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
