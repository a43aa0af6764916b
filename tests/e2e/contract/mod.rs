//! The contract suite: one table of the broker's rules, run through every protocol.
//!
//! To add a protocol, implement [`Adapter`] in a new file, and call [`contract`] there.

mod amqp;
mod amqp10;
mod fixture;
mod grpc;
mod http;
mod mqtt;
mod other_version;
mod rules;
mod vhost_rules;

use crate::harness::Node;
use anyhow::Result;
use bytes::{Bytes, BytesMut};
use quorate_amqp::codec::Properties;
use quorate_client::TraceParent;

const PAYLOAD: Bytes = Bytes::from_static(&[7; 100]);

/// A client of one protocol. A method fails if the node refuses the request, or says that it holds it. A client that retries
/// may keep waiting instead. A rule does not use a client again after an error.
pub trait Adapter: Sized {
    /// A message that the client has received and not settled.
    type Delivery;

    /// The topic that a published job enters.
    const JOBS_TOPIC: &str = fixture::JOBS;

    /// Adds the permissions and the routing that the protocol needs to reach the topics of the fixture.
    async fn prepare(_node: &fixture::Fixture) -> Result<()> {
        Ok(())
    }

    /// Connects. A protocol may check the login only with the first request.
    async fn connect(node: &Node, login: Login) -> Result<Self>;

    /// Publishes [`PAYLOAD`], and waits for the confirm.
    async fn publish(&mut self, topic: &str, message: Outgoing) -> Result<()>;

    /// Waits for a message. The first call starts the client's only consumer.
    async fn receive(&mut self, queue: &str) -> Result<Self::Delivery>;

    async fn ack(&mut self, delivery: Self::Delivery) -> Result<()>;

    /// Publishes one message and acks `delivery` in one transaction.
    async fn commit(&mut self, delivery: Option<Self::Delivery>, topic: &str) -> Result<()>;

    async fn create_queue(&mut self, name: &str) -> Result<()>;

    async fn delete_queue(&mut self, name: &str) -> Result<()>;
}

/// How a client introduces itself.
#[derive(Clone, Copy)]
pub struct Login {
    user: &'static str,
    password: &'static str,
    vhost: &'static str,
    name: &'static str,
}

/// The properties of a message that rules depend on.
#[derive(Clone, Copy, Default)]
pub struct Outgoing {
    trace: Option<TraceParent>,
    user_id: Option<&'static str>,
}

fn encode(properties: Properties<'_>) -> Bytes {
    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    encoded.freeze()
}

/// Defines one test for each rule, each with a node of its own. The limits on connections and on publishers do not count single
/// requests, so a protocol that has nothing else passes `requests of`. A protocol `without transactions` skips the rules that commit one.
macro_rules! contract {
    (@requests $adapter:ty) => {
        super::contract! {
            $adapter:
            publishes_deliveries_and_acks_are_counted,
            refusals_are_counted_once_by_reason,
            message_is_traced_from_publish_to_ack,
            tail_shows_a_message_and_its_trace_names_the_publisher,
            changes_are_audited,
            forbidden_actions_are_refused_and_audited,
            wrong_password_and_foreign_vhost_are_refused,
            old_password_is_refused,
            topic_permission_restricts_the_routing_keys_of_an_open_client,
            revoked_permission_stops_an_open_client,
            only_an_impersonator_publishes_as_another_user,
            rate_quota_slows_a_publisher_down,
            queue_limit_of_a_vhost_holds,
            errors_are_logged_at_a_limited_rate,
        }
    };
    (@transactions $adapter:ty) => {
        super::contract! {
            $adapter:
            transactions_are_counted,
            ack_in_a_transaction_is_traced,
            refusal_hides_a_name_that_the_user_may_not_see,
            shortage_stops_publishers_but_lets_a_worker_drain,
            critical_shortage_also_stops_transactions,
        }
    };
    (@connections $adapter:ty) => {
        super::contract! {
            $adapter:
            new_password_closes_connections_only_on_request,
            stream_quota_counts_publishers_and_consumers,
            connection_limit_of_a_vhost_holds,
        }
    };
    (requests of $adapter:ty) => {
        super::contract!(@requests $adapter);
        super::contract!(@transactions $adapter);
    };
    (without transactions $adapter:ty) => {
        super::contract!(@requests $adapter);
        super::contract!(@connections $adapter);
    };
    ($adapter:ty) => {
        super::contract!(requests of $adapter);
        super::contract!(@connections $adapter);
    };
    ($adapter:ty: $($rule:ident,)*) => {$(
        #[tokio::test]
        async fn $rule() -> anyhow::Result<()> {
            let mut node = super::fixture::Fixture::start().await?;
            <$adapter as super::Adapter>::prepare(&node).await?;
            tokio::time::timeout(2 * crate::harness::WAIT_TIMEOUT, super::rules::$rule::<$adapter>(&mut node)).await??;
            node.finish().await
        }
    )*};
}
use contract;
