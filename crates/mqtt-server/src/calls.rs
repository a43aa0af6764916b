//! The calls to the broker. A connection makes one at a time, which keeps their order.

use crate::MqttServer;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_broker::{
    Caller, Client, Handover, LoginCredentials, MessageForm, MqttSession, OpenOptions, Opened, Protocol,
    VhostClient, vhost_or_default,
};
use quorate_mqtt::codec::Password;
use quorate_mqtt::{Login, PacketLimit, Request};
use quorate_types::Refusal;
use quorate_types::mqtt::{ClientId, Connect, Delivery};
use quorate_wire::ConnectionInfo;
use std::sync::Arc;

const OPEN_OPTIONS: OpenOptions = OpenOptions {
    client_retries: false,
    is_long_lived: true,
    administrators_impersonate: false,
    form: MessageForm::Stored,
};

/// A running call. After an error, the connection is closed.
///
/// A call on the session owns the session until it ends. Each future is boxed on its own, because a single future for all calls
/// would have the size of the largest.
pub(crate) type Call = BoxFuture<'static, Result<Done, Refusal>>;

/// The result of a [`Call`].
pub(crate) enum Done {
    LoggedIn {
        caller: Caller,
        virtual_host: String,
        client_id: ClientId,
    },
    Opened(Opened),
    Connected(Box<MqttSession>),
    /// The session has queued an operation, and reports its result as an event.
    Queued(Box<MqttSession>),
    Read(Box<MqttSession>, Vec<Delivery>),
    Disconnected,
}

pub(crate) fn log_in(server: Arc<MqttServer>, mut login: Box<Login>, connection: ConnectionInfo) -> Call {
    Box::pin(async move {
        let (virtual_host, user) = split_name(&server, &login.name).await?;
        let password =
            login.password.take().map(|Password(bytes)| String::from_utf8(bytes).unwrap_or_default());
        let credentials = match &password {
            Some(password) => LoginCredentials::password_or_token(user, password),
            None => LoginCredentials::Connection,
        };

        let caller = server.broker.log_in(credentials, &connection).await?;
        Ok(Done::LoggedIn { caller, virtual_host, client_id: login.client_id })
    })
}

/// Adopts a login that another node has checked.
pub(crate) fn adopt_login(server: Arc<MqttServer>, login: Box<Login>, caller: Caller) -> Call {
    Box::pin(async move {
        let (virtual_host, _) = split_name(&server, &login.name).await?;
        Ok(Done::LoggedIn { caller, virtual_host, client_id: login.client_id })
    })
}

/// Splits a user name behind the longest existing virtual host. A name without one can be a MAC address, for example.
async fn split_name<'a>(server: &MqttServer, name: &'a str) -> Result<(String, &'a str), Refusal> {
    let candidates = Vec::from_iter(name.rmatch_indices(':').map(|(colon, _)| &name[..colon]));
    let found = server.broker.first_vhost(&candidates).await?.or(name.strip_suffix(':'));

    let user = found.map_or(name, |virtual_host| &name[virtual_host.len() + 1..]);
    Ok((vhost_or_default(found.unwrap_or_default()).to_owned(), user))
}

/// Another node may take over, unless this node has taken the connection over itself.
pub(crate) fn open(server: Arc<MqttServer>, client: Client, virtual_host: String, is_relayed: bool) -> Call {
    let handover = (!is_relayed).then(|| Handover { protocol: Protocol::MQTT, state: Bytes::new() });

    Box::pin(async move {
        server.broker.open(&client, &virtual_host, OPEN_OPTIONS, handover).await.map(Done::Opened)
    })
}

/// Starts or resumes the session.
pub(crate) fn connect(vhost: &Arc<VhostClient>, connect: Connect) -> Call {
    vhost.connect_mqtt(connect).map(|result| result.map(|session| Done::Connected(Box::new(session)))).boxed()
}

/// Performs a request of an open connection.
pub(crate) fn perform(mut session: Box<MqttSession>, request: Request) -> Call {
    match request {
        Request::Publish(messages) => {
            async move { session.publish(messages).await.map(|()| Done::Queued(session)) }.boxed()
        }
        Request::Subscribe(subscriptions) => {
            async move { session.subscribe(subscriptions).await.map(|()| Done::Queued(session)) }.boxed()
        }
        Request::Unsubscribe(filters) => {
            async move { session.unsubscribe(filters).await.map(|()| Done::Queued(session)) }.boxed()
        }
        Request::Acknowledge(acks) => {
            async move { session.acknowledge(&acks).await.map(|()| Done::Queued(session)) }.boxed()
        }
        Request::Disconnect(how) => {
            session.disconnect(how).map(|result| result.map(|()| Done::Disconnected)).boxed()
        }
        Request::Login(_) | Request::Connect(_) => unreachable!("the session has already started"),
    }
}

/// Reads about `bytes_max` bytes of messages. Waits for the disk, but not for new messages.
pub(crate) fn read(mut session: Box<MqttSession>, bytes_max: usize, limit: PacketLimit) -> Call {
    Box::pin(async move {
        let deliveries = session.read(bytes_max, move |delivery| limit.allows(delivery)).await?;
        Ok(Done::Read(session, deliveries))
    })
}

/// Applies changed permissions.
pub(crate) fn check_access(mut session: Box<MqttSession>) -> Call {
    Box::pin(async move { session.check_access().await.map(|()| Done::Queued(session)) })
}

/// Lets the client's next connection take the session over.
pub(crate) fn confirm_flush(mut session: Box<MqttSession>) -> Call {
    Box::pin(async move { session.confirm_flush().await.map(|()| Done::Queued(session)) })
}
