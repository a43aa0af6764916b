//! `quorate.v1.Consumer`: the bidirectional stream on which a consumer receives and settles the messages of a
//! queue. `attach` handles the first request, and `connection` is the event loop that serves the rest.

mod attach;
mod connection;
#[cfg(test)]
mod fuzz;
mod outbox;
mod pending_settles;
mod settle;

pub(crate) use attach::parse_consumer_token;
pub(crate) use settle::{check_count, settlements};

use crate::call::Responses;
use quorate_broker::{Broker, Client, spawn_for_client};
use quorate_wire::v1;
use std::sync::Arc;
use tonic::Streaming;

pub(crate) fn consume(
    broker: Broker,
    client: Client,
    requests: Streaming<v1::ConsumeRequest>,
) -> Responses<v1::ConsumeResponse> {
    let admission = Arc::clone(&client.admission);
    let (outbox, responses) = outbox::outbox(Arc::clone(&admission));

    spawn_for_client(admission, attach::serve(broker, client, requests, outbox));
    responses
}
