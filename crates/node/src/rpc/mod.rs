//! The services that clients, other nodes and operators call. They check and translate requests; [`crate::data`] does the work.
//!
//! [`servers`] puts the services on the ports. A client's call arrives through [`http2`], may be passed on to another node by
//! [`proxy`], has its permissions checked in [`guards`], and is then served by the module that is named after its service.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod cluster;
mod consumer;
pub(crate) mod deferred_service;
pub(crate) mod definitions;
#[cfg(test)]
mod fuzz;
pub(crate) mod guards;
pub(crate) mod hidden_names;
pub(crate) mod http;
mod http2;
pub(crate) mod in_process;
pub(crate) mod node_status;
pub(crate) mod peers;
pub(crate) mod proxy;
mod publisher;
mod quotas;
mod reader;
mod requests;
pub(crate) mod servers;
mod session;
mod token_renewal;
pub(crate) mod web;

use crate::auth::{CachedCaller, Caller};
use crate::data::gateway::Gateway;
use crate::net::Admission;
use futures::stream::BoxStream;
use quorate_machine::{Answer, System};
use quorate_types::{GroupId, Reason, Refusal};
use std::sync::Arc;
use std::time::Duration;

/// The result of a gRPC method.
type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// The response stream of a gRPC method.
type Responses<T> = BoxStream<'static, Result<T, tonic::Status>>;

/// The caller of a request. A request without one has no permissions.
fn caller<R>(request: &tonic::Request<R>) -> CachedCaller {
    request.extensions().get::<Caller>().unwrap_or(&Caller::ANONYMOUS).with_cache()
}

/// The limits of the connection on which a request arrived.
fn admission<R>(request: &tonic::Request<R>) -> Result<Arc<Admission>, tonic::Status> {
    request.extensions().get().cloned().ok_or_else(not_from_client)
}

/// The error for a call that did not arrive through [`http2`] or [`in_process`], which attach the client's connection to
/// every request. The services that need the connection are not offered in any other way.
fn not_from_client() -> tonic::Status {
    tonic::Status::internal("the call did not arrive on a client connection")
}

/// Reads the state of the system group (group 0). The result reflects every change that was confirmed before the call.
pub(crate) async fn read_system<R>(gateway: &Gateway, read: impl FnOnce(&System) -> R) -> Result<R, Refusal> {
    let replica = gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await?;
    let not_ready = || Refusal::new(Reason::NotReady, "group 0 has no system state");
    replica.read(|machine| machine.system().map(read)).ok_or_else(not_ready)
}

/// The response or the refusal of a call to another node.
fn remote_result<T>(result: RpcResult<T>) -> Result<T, Refusal> {
    result.map(tonic::Response::into_inner).map_err(|status| quorate_wire::refusal_of(&status))
}

/// The refusal for an answer that does not belong to the operation.
fn unexpected_answer(answer: &Answer) -> Refusal {
    let text = format!("the leader runs an incompatible version (it answered {answer:?})");
    Refusal::new(Reason::NotReady, text)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
