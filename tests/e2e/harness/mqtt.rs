//! MQTT clients of a cluster.

use super::{Cluster, WAIT_TIMEOUT};
use anyhow::{Result, bail};
use quorate_mqtt::client::{Client, ConnectOptions, Event};
use quorate_mqtt::codec::{Publish, ReasonCode};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub type Connection = Client<TcpStream>;

pub async fn connect(cluster: &Cluster, node: usize, options: ConnectOptions<'_>) -> Result<Connection> {
    let socket = TcpStream::connect(cluster.nodes[node].mqtt_address()).await?;
    socket.set_nodelay(true)?;

    Ok(timeout(WAIT_TIMEOUT, Client::connect(socket, options)).await??)
}

/// Returns the code of the `PUBACK`.
pub async fn publish(client: &mut Connection, message: Publish) -> Result<ReasonCode> {
    client.publish(message);

    match timeout(WAIT_TIMEOUT, client.next_event()).await?? {
        Event::Acked { code, .. } => Ok(code),
        other => bail!("{other:?}"),
    }
}

pub async fn next_message(client: &mut Connection) -> Result<Publish> {
    match timeout(WAIT_TIMEOUT, client.next_event()).await?? {
        Event::Message(message) => {
            client.ack(&message);
            Ok(message)
        }
        other => bail!("{other:?}"),
    }
}
