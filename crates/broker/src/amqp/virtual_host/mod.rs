//! A virtual host as one connection uses it: its shard, the user's permissions, and the connection's exclusive queues.
//!
//! The local replica can lag behind the leader. A check that passes there is trusted, because the shard checks the
//! operation again. An error or a count is reported only after the replica has caught up.

mod audit;
mod bindings;
mod consuming;
mod exchanges;
mod exclusive;
mod header_routing;
mod permissions;
mod queues;
mod shared;
mod streams;

pub(super) use consuming::deliveries_of;
pub(super) use shared::SharedHosts;

use crate::auth::Caller;
use crate::data::delivery::MessageForm;
use crate::data::forwarder::{Numbering, Operation, wait_for_answer};
use crate::data::gateway::{Gateway, LocalGroup, ShardLocation};
use crate::data::publish_quota::{PublishQuota, PublishSize};
use crate::messaging::consumer::{ConsumerClient, ConsumerScope};
use crate::net::Admission;
use bytes::Bytes;
use exclusive::CreatedQueues;
use parking_lot::Mutex;
use quorate_amqp::topology::namespace_of;
use quorate_amqp::{Exception, ReplyCode};
use quorate_machine::{Owner, RenderedReply, Shard, ShardOp};
use quorate_types::{Entropy, GroupId, Kind, NamespaceName, Reason, Refusal};
use quorate_wire::slow_transfer_time;
use shared::SharedHost;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;

/// How long a publish may wait for a rate quota. AMQP cannot ask a client to send again later, so the wait is long.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(60 * 60);

/// The client that opens a virtual host.
pub(super) struct Client {
    pub(super) caller: Caller,
    pub(super) admission: Arc<Admission>,
    /// The client's own address, even if another node relays its connection.
    pub(super) remote: SocketAddr,
    /// The source of the tokens that name the client's consumers in commits.
    pub(super) entropy: Arc<dyn Entropy>,
    /// The limit on connections does not apply to requests of the management API.
    pub(super) is_for_management: bool,
}

/// An open virtual host. Its methods check the user's permissions, and fail with RabbitMQ's exceptions. Every method can
/// also fail with 320, if the node cannot serve the connection.
pub(super) struct VirtualHost {
    /// The name that the client has sent.
    name: String,
    namespace: NamespaceName,
    /// Replaced when the client sends a new token.
    caller: Mutex<Caller>,
    remote: SocketAddr,
    entropy: Arc<dyn Entropy>,
    gateway: Gateway,
    local_group: LocalGroup,
    /// Identifies the connection in the shard.
    connection: Owner,
    consumer_scope: Arc<ConsumerScope>,
    quota: PublishQuota,
    shared: Arc<SharedHost>,
    created_queues: Mutex<CreatedQueues>,
    /// Held while a channel creates an exclusive queue.
    creating_exclusive_queue: tokio::sync::Mutex<()>,
    /// Whether the connection has published to a headers exchange, or to another topic with header filters.
    uses_headers_exchange: AtomicBool,
}

impl VirtualHost {
    /// Waits until the node can serve the virtual host, and creates its standard exchanges if they are missing.
    ///
    /// # Errors
    /// 530 if the namespace does not exist, has several shards, or is closed to the user.
    pub(super) async fn open(
        gateway: Gateway,
        hosts: &SharedHosts,
        name: String,
        client: Client,
    ) -> Result<Arc<Self>, Exception> {
        let refuse = |refusal: Refusal| open_exception(&name, &client.caller, &refusal);
        let namespace = quorate_wire::namespace(namespace_of(&name)).map_err(refuse)?;

        // This checks the user's access first, so that strangers cannot learn which virtual hosts exist.
        let quota = PublishQuota::new(gateway.clone(), &client.caller.with_cache(), namespace.as_str())
            .map_err(refuse)?;
        let location = gateway.shard(namespace.as_str(), None).await.map_err(refuse)?;

        gateway.wait_serving(location.group, gateway.deadline()).await.map_err(refuse)?;
        let local_group = gateway.serving_group(location.group).map_err(refuse)?;
        let consumer_scope =
            open_consumer_scope(&gateway, &namespace, location, &client).await.map_err(refuse)?;

        let session = *local_group.forwarder.session().borrow();
        let session = session.ok_or_else(session_ended)?;
        let connection = Owner { session, connection: client.admission.details().number };

        let virtual_host = Self {
            shared: hosts.join(&name),
            name,
            namespace,
            remote: client.remote,
            caller: Mutex::new(client.caller),
            entropy: client.entropy,
            gateway,
            local_group,
            connection,
            consumer_scope,
            quota,
            created_queues: Mutex::default(),
            creating_exclusive_queue: tokio::sync::Mutex::default(),
            uses_headers_exchange: AtomicBool::new(false),
        };

        if !client.is_for_management {
            virtual_host.check_connection_limit()?;
        }
        virtual_host.create_standard_exchanges().await?;
        Ok(Arc::new(virtual_host))
    }

    /// Completes when the node stops serving clients.
    pub(super) fn draining(&self) -> impl Future<Output = ()> + Send + use<> {
        self.gateway.draining().cancelled_owned()
    }

    /// Completes when the connection's node session has ended, or the shard has stopped on this node.
    pub(super) fn node_session_ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let own = Some(self.connection.session);
        let mut session = self.local_group.forwarder.session();

        async move { drop(session.wait_for(|current| *current != own).await) }
    }

    /// # Errors
    /// `DISK_LOW` or `MEMORY_HIGH` while the shard accepts no publishes.
    pub(super) fn check_pressure(&self) -> Result<(), Refusal> {
        self.gateway.pressure().check(self.group())
    }

    /// Queues an operation for the leader, and returns a future for the shard's final reply. Waits for the rate quotas and
    /// for room. The operation is applied in the connection's node session or not at all.
    pub(super) async fn submit(
        &self,
        op: ShardOp,
        fragment: Bytes,
    ) -> Result<impl Future<Output = Result<RenderedReply, Exception>> + Send + use<>, Exception> {
        let messages = match &op {
            ShardOp::Publish(publishes) => publishes.messages(),
            ShardOp::Commit(commit) => commit.publishes.messages(),
            _ => 0,
        };
        if messages > 0 {
            let size = PublishSize { messages, bytes: fragment.len() as u64 };
            let charged = self.quota.wait_and_charge(size, Instant::now() + QUOTA_WAIT_MAX).await;
            charged.map_err(|exceeded| unavailable(&exceeded.refusal))?;
        }

        let header_routing = self.header_routing(&op, &fragment);
        let session = self.connection.session;
        let group = self.group();
        let operation = Operation {
            numbering: Numbering::GatewaySession(session),
            op: op.into(),
            fragment: fragment.into(),
        };
        let transfer_time = slow_transfer_time(operation.fragment.len());

        let submitted = self
            .local_group
            .forwarder
            .submit_when_room(operation, self.gateway.deadline() + transfer_time)
            .await;
        let pending = submitted.map_err(|refusal| unavailable(&refusal))?;

        let deadline = self.gateway.deadline() + transfer_time;
        Ok(async move {
            match wait_for_answer(pending, deadline, group).await.reply {
                Err(refusal) if !is_final(&refusal) => Err(unavailable(&refusal)),
                mut reply => {
                    if let Some((routing, answer)) = header_routing.zip(reply.as_mut().ok()) {
                        Box::pin(routing.complete(answer)).await;
                    }
                    Ok(reply)
                }
            }
        })
    }

    /// Submits an operation without payloads, and waits for the shard's final reply.
    pub(super) async fn call(&self, op: ShardOp) -> Result<RenderedReply, Exception> {
        let event = self.audit_event(&op);
        let reply = self.submit(op, Bytes::new()).await?.await?;

        if let Some(event) = event {
            event.log_outcome(&reply);
        }
        Ok(reply)
    }

    /// Reads the local replica, which may lag.
    fn read<T>(&self, query: impl FnOnce(&Shard) -> Result<T, Exception>) -> Result<T, Exception> {
        self.local_group.group.read(|machine| match machine.shard() {
            Some(shard) => query(shard),
            None => Err(ReplyCode::InternalError.because("the virtual host's group is not a shard")),
        })
    }

    /// Reads a state that includes every operation that was confirmed before this call.
    async fn read_current<T>(
        &self,
        query: impl FnOnce(&Shard) -> Result<T, Exception>,
    ) -> Result<T, Exception> {
        // Boxed, because this future is large and most calls do not need it.
        let replica = Box::pin(self.gateway.caught_up_replica(self.group(), self.gateway.deadline())).await;
        replica.map_err(|refusal| unavailable(&refusal))?;

        self.read(query)
    }

    /// Reads the local replica, and catches up only if the query fails.
    async fn look_up<T>(&self, query: impl Fn(&Shard) -> Result<T, Exception>) -> Result<T, Exception> {
        if let Ok(found) = self.read(&query) {
            return Ok(found);
        }
        self.read_current(query).await
    }

    fn group(&self) -> GroupId {
        self.local_group.forwarder.group()
    }
}

/// The exception for a node that cannot serve a connection now. The client should connect again.
pub(super) fn unavailable(refusal: &Refusal) -> Exception {
    ReplyCode::ConnectionForced.because(&refusal.message)
}

pub(super) fn session_ended() -> Exception {
    ReplyCode::ConnectionForced.because("the node has lost its session with the virtual host")
}

/// The exception for a final refusal for which RabbitMQ has no words, such as a limit of the shard.
fn refused(refusal: &Refusal) -> Exception {
    ReplyCode::PreconditionFailed.because(&refusal.message)
}

/// Whether a refusal is the shard's decision about the operation. Any other refusal closes the connection: a nack for an
/// operation that may have been applied would make the client create a duplicate.
fn is_final(refusal: &Refusal) -> bool {
    refusal.reason.kind() == Kind::Refused
        && refusal.reason != Reason::Duplicate
        && !refusal.reason.ends_session()
}

async fn open_consumer_scope(
    gateway: &Gateway,
    namespace: &NamespaceName,
    location: ShardLocation,
    client: &Client,
) -> Result<Arc<ConsumerScope>, Refusal> {
    let consumer_client = ConsumerClient {
        admission: Arc::clone(&client.admission),
        user: client.caller.user().map(str::to_owned),
        remote: client.admission.details().origin.remote,
        name: client.admission.details().client_name().into(),
        form: MessageForm::Stored,
    };

    ConsumerScope::open(gateway.clone(), namespace.clone(), location, consumer_client).await
}

fn open_exception(name: &str, caller: &Caller, refusal: &Refusal) -> Exception {
    let problem = match refusal.reason {
        Reason::InvalidArgument | Reason::NamespaceNotFound => format!("vhost {name} not found"),
        Reason::PermissionDenied | Reason::Unauthenticated => {
            format!("access to vhost '{name}' refused for user '{}'", caller.user().unwrap_or_default())
        }
        Reason::WrongShard => {
            format!("vhost '{name}' is a namespace with several shards, and AMQP needs one shard")
        }
        _ => return unavailable(refusal),
    };

    ReplyCode::NotAllowed.because(problem)
}
