//! The services that clients, other nodes and operators call. They check and translate requests; [`crate::data`] does the work.

mod access;
mod admin;
mod backup;
pub(crate) mod cluster;
mod consumer;
pub(crate) mod deferred_service;
#[cfg(test)]
mod fuzz;
mod guards;
pub(crate) mod http;
mod http2;
pub(crate) mod node_status;
pub(crate) mod peers;
pub(crate) mod proxy;
mod publisher;
mod quotas;
mod reader;
mod requests;
pub(crate) mod servers;
mod session;

use crate::auth::{CachedCaller, Caller};
use crate::net::Admission;
use quorate_machine::Answer;
use quorate_types::{Reason, Refusal};
use std::sync::Arc;

/// The caller of a request. A request without one has no permissions.
fn caller<R>(request: &tonic::Request<R>) -> CachedCaller {
    request.extensions().get::<Caller>().unwrap_or(&Caller::ANONYMOUS).with_cache()
}

/// The limits of the connection on which a request arrived. `None` if another node proxied the call.
fn admission<R>(request: &tonic::Request<R>) -> Option<Arc<Admission>> {
    request.extensions().get().cloned()
}

/// The refusal for an answer that does not belong to the operation.
fn unexpected_answer(answer: &Answer) -> Refusal {
    Refusal::new(
        Reason::NotReady,
        format!("the leader runs an incompatible version (it answered {answer:?})"),
    )
}

pub(crate) use access::AccessService;
pub(crate) use admin::AdminService;
pub(crate) use backup::BackupService;
pub(crate) use cluster::ClusterService;
pub(crate) use consumer::ConsumerService;
pub(crate) use peers::PeersService;
pub(crate) use publisher::PublisherService;
pub(crate) use quotas::QuotasService;
pub(crate) use reader::ReaderService;
pub(crate) use requests::RequestsService;
pub(crate) use session::group_of;
