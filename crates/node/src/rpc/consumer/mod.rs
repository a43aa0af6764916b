//! `quorate.v1.Consumer`: the bidirectional stream on which a consumer receives and settles the messages of a
//! subscription.

mod attach;
mod connection;
mod outbox;
mod permit;
mod settle;
mod traced;
mod unsent;

pub(super) use attach::parse_consumer_token;
pub(super) use settle::{check_count, settlements};

use super::{admission, caller};
use crate::data::gateway::Gateway;
use crate::net::spawn_for_client;
use futures::stream::BoxStream;
use quorate_wire::v1::{self, consumer_server::Consumer};
use tonic::{Request, Response, Status, Streaming};

/// Implements `quorate.v1.Consumer`.
#[derive(Clone)]
pub(crate) struct ConsumerService {
    gateway: Gateway,
}

impl ConsumerService {
    /// Creates a service that reaches the shards through `gateway`.
    pub(crate) fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }
}

#[tonic::async_trait]
impl Consumer for ConsumerService {
    type ConsumeStream = BoxStream<'static, Result<v1::ConsumeResponse, Status>>;

    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        let (outbox, responses) = outbox::outbox();
        let caller = caller(&request);
        let admission = admission(&request);
        spawn_for_client(
            admission,
            attach::serve(self.gateway.clone(), request.into_inner(), outbox, caller),
        );
        Ok(Response::new(Box::pin(responses)))
    }
}
