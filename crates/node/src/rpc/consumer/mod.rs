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

use super::{Responses, RpcResult, admission, caller};
use crate::data::gateway::Gateway;
use crate::net::spawn_for_client;
use quorate_wire::v1;
use std::sync::Arc;
use tonic::{Request, Response, Streaming};

pub(super) fn consume(
    gateway: &Gateway,
    request: Request<Streaming<v1::ConsumeRequest>>,
) -> RpcResult<Responses<v1::ConsumeResponse>> {
    let (caller, admission) = (caller(&request), admission(&request)?);
    let (outbox, responses) = outbox::outbox(Arc::clone(&admission));
    let serve = attach::serve(gateway.clone(), request.into_inner(), outbox, caller);
    spawn_for_client(admission, serve);
    Ok(Response::new(responses))
}
