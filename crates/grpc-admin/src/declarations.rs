//! Declares queues and exchanges through an AMQP channel within the node. The result and the required permissions are
//! therefore the same as for an application.

use quorate_amqp::client::{Client, ClientError, ConnectOptions};
use quorate_amqp::codec::method::{ExchangeDeclare, QueueDeclare};
use quorate_amqp::codec::{Method, TableBuilder};
use quorate_amqp_server::AmqpServer;
use quorate_broker::Admin;
use quorate_broker::definitions::objects::{parse_arguments, short_string};
use quorate_types::{Reason, Refusal};
use quorate_wire::{self as wire, v1};
use std::sync::Arc;

const CHANNEL: u16 = 1;
const QUEUE_TYPE: &str = "x-queue-type";

pub(crate) async fn declare_queue(
    amqp: &Arc<AmqpServer>,
    admin: &Admin,
    request: &v1::DeclareQueueRequest,
) -> Result<v1::DeclareQueueResponse, Refusal> {
    let name = wire::queue(&request.queue)?;

    let mut arguments = parse_arguments(&request.arguments)?;
    if !request.queue_type.is_empty() {
        short_string(&request.queue_type)?;

        let previous = arguments.insert(QUEUE_TYPE.to_owned(), request.queue_type.as_str().into());
        if previous.is_some_and(|previous| previous != request.queue_type.as_str()) {
            return Err(Refusal::invalid(format_args!("the argument {QUEUE_TYPE} differs from the type")));
        }
    }

    let arguments = TableBuilder::from_json(&arguments);
    let method = QueueDeclare {
        queue: short_string(name.as_str())?,
        durable: !request.transient,
        auto_delete: request.auto_delete,
        arguments: arguments.table(),
        ..QueueDeclare::default()
    };
    call(amqp, admin, &request.vhost, method.into()).await?;

    Ok(v1::DeclareQueueResponse {})
}

pub(crate) async fn declare_exchange(
    amqp: &Arc<AmqpServer>,
    admin: &Admin,
    request: &v1::DeclareExchangeRequest,
) -> Result<v1::DeclareExchangeResponse, Refusal> {
    let name = wire::topic(&request.exchange)?;
    let kind = if request.exchange_type.is_empty() { "direct" } else { &request.exchange_type };

    let arguments = TableBuilder::from_json(&parse_arguments(&request.arguments)?);
    let method = ExchangeDeclare {
        exchange: short_string(name.as_str())?,
        kind: short_string(kind)?,
        durable: !request.transient,
        auto_delete: request.auto_delete,
        internal: request.internal,
        arguments: arguments.table(),
        ..ExchangeDeclare::default()
    };
    call(amqp, admin, &request.vhost, method.into()).await?;

    Ok(v1::DeclareExchangeResponse {})
}

async fn call(amqp: &Arc<AmqpServer>, admin: &Admin, vhost: &str, method: Method<'_>) -> Result<(), Refusal> {
    let host = admin.require_virtual_host(vhost).await?;
    let socket = Arc::clone(amqp).connect_as(admin.client().clone());

    let options = ConnectOptions { virtual_host: host.name.as_str(), ..ConnectOptions::default() };
    let mut client = Box::pin(Client::connect(socket, options)).await.map_err(refusal_of)?;
    client.open_channel(CHANNEL).await.map_err(refusal_of)?;

    client.call(CHANNEL, method).await.map_err(refusal_of)
}

fn refusal_of(error: ClientError) -> Refusal {
    match error.reason() {
        Some(close) if matches!(close.code, 403 | 530) => {
            Refusal::new(Reason::PermissionDenied, close.text.clone())
        }
        Some(close) if close.code != 320 => Refusal::invalid(&close.text),
        // The connection was closed or lost, for example because the node stops.
        _ => Refusal::new(Reason::Unavailable, error.to_string()),
    }
}
