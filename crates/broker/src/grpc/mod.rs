//! The services that clients, other nodes and operators call. They check and translate requests; [`crate::data`] does the work.
//!
//! [`servers`] puts the services on the ports. A client's call arrives through [`http2`], may be passed on to another node by
//! [`proxy`], has its permissions checked in [`guards`], and is then served by the module that is named after its service.

mod consumer;
pub(crate) mod deferred_service;
#[cfg(test)]
mod fuzz;
pub(crate) mod guards;
mod http2;
pub(crate) mod in_process;
pub(crate) mod proxy;
mod publisher;
mod requests;
pub(crate) mod servers;

use crate::auth::{CachedCaller, Caller};
use crate::net::Admission;
use std::sync::Arc;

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
