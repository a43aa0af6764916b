//! `quorate.v1.Consumer`: the bidirectional stream on which a consumer receives and settles the messages of a
//! subscription. `attach` handles the first request, and `connection` is the event loop that serves the rest.

mod attach;
mod connection;
mod outbox;
mod pending_settles;
mod settle;
mod traced;

pub(super) use attach::parse_consumer_token;
pub(super) use settle::{check_count, settlements};

use super::{admission, caller, not_from_client};
use crate::admin::{Responses, RpcResult};
use crate::data::gateway::Gateway;
use crate::net::spawn_for_client;
use quorate_wire::{CLIENT_NAME_KEY, ConnectionInfo, sanitize_client_name, v1};
use std::sync::Arc;
use tonic::{Request, Response, Streaming};

pub(super) fn consume(
    gateway: &Gateway,
    request: Request<Streaming<v1::ConsumeRequest>>,
) -> RpcResult<Responses<v1::ConsumeResponse>> {
    let (caller, admission) = (caller(&request), admission(&request)?);
    let remote = request.extensions().get::<ConnectionInfo>().ok_or_else(not_from_client)?.remote;

    let (outbox, responses) = outbox::outbox(Arc::clone(&admission));

    let name = request.metadata().get(CLIENT_NAME_KEY).map(|name| sanitize_client_name(name.as_bytes()));
    let serve = attach::serve(
        gateway.clone(),
        request.into_inner(),
        outbox,
        caller,
        remote,
        name.unwrap_or_default(),
    );
    spawn_for_client(admission, serve);
    Ok(Response::new(responses))
}
