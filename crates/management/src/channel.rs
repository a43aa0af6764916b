//! An AMQP channel within the node, through which a request acts as its user.

use crate::error::ApiError;
use crate::request::ApiRequest;
use quorate_amqp::client::{Client, ConnectOptions};
use quorate_amqp::codec::Method;
use quorate_broker::VirtualHost;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::io::DuplexStream;

pub(crate) const CHANNEL: u16 = 1;

/// Opens [`CHANNEL`] on a new connection. Dropping the client ends the connection, and requeues its unacked messages.
pub(crate) async fn open(
    request: &ApiRequest<'_>,
    host: &VirtualHost,
) -> Result<Client<DuplexStream>, ApiError> {
    request.has_channel.store(true, Ordering::Relaxed);

    let socket = Arc::clone(&request.api.amqp).connect_as(request.admin.client().clone());

    let mut client = Client::connect(
        socket,
        ConnectOptions { virtual_host: host.name.as_str(), ..ConnectOptions::default() },
    )
    .await?;
    client.open_channel(CHANNEL).await?;

    Ok(client)
}

/// Performs one synchronous method.
pub(crate) async fn call(
    request: &ApiRequest<'_>,
    host: &VirtualHost,
    method: Method<'_>,
) -> Result<(), ApiError> {
    Ok(Box::pin(open(request, host)).await?.call(CHANNEL, method).await?)
}
