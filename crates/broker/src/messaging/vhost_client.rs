//! One client's handle to one virtual host: opening it, reading its replica, and its events.

use super::{MessagingParts, OpenOptions, Vhost};
use crate::config::ports::Protocol;
use crate::data::forwarder::{Completion, Numbering, Operation, Submitted};
use crate::data::gateway::{Gateway, LocalGroup, RequestLimits, Reservation};
use crate::limits::quotas::{OpenStream, quota_keys};
use crate::net::Client;
use crate::vhost::host_settings::HostSettings;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_auth::CachedCaller;
use quorate_machine::{Machine, QuotaTarget, VhostState};
use quorate_topology::Owner;
use quorate_types::mqtt::ClientId;
use quorate_types::{ClientLabel, GroupId, Millis, NodeId, QueueName, Reason, Refusal, SessionId, VhostName};
use quorate_wire::slow_transfer_time;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a client waits for this node's replica to catch up. After that, it is asked to use another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A virtual host as one client uses it. Operations reach it in the order of the calls, if each call is awaited before the next.
pub struct VhostClient {
    pub(super) gateway: Gateway,
    pub(super) parts: Arc<MessagingParts>,
    pub(super) local_group: LocalGroup,
    pub(super) client: Client,
    /// Names the client in traces.
    pub(super) label: ClientLabel,
    /// The ID to which the permissions of an MQTT client refer.
    pub(super) client_id: Option<ClientId>,
    pub(super) name: VhostName,
    pub(super) group: GroupId,
    pub(super) options: OpenOptions,
    pub(super) permissions: Mutex<CachedCaller>,
    pub(super) quota_keys: Vec<QuotaTarget>,
    /// Counts the client as a publisher, from its first message on. An MQTT connection counts from its start, and only here.
    pub(super) publisher: Mutex<Option<OpenStream>>,
    /// The client session that was last found to be valid.
    pub(super) checked_session: Mutex<SessionId>,
    /// The node's session to which all operations belong. `None` if the client retries.
    node_session: Option<SessionId>,
    connection: Mutex<Option<Reservation<SocketAddr>>>,
    /// Without it, a request for one of the client's exclusive queues waits for the deletion instead of being refused.
    ownership: Mutex<Option<Reservation<u64>>>,
    /// Lets a client that cannot retry receive its last confirms before the node stops.
    _delays_drain: Option<Arc<()>>,
}

impl VhostClient {
    pub(super) async fn open(vhost: Vhost, options: OpenOptions) -> Result<Arc<Self>, Refusal> {
        let group = vhost.group();
        let Vhost { gateway, parts, client, name, .. } = vhost;
        if parts.health.is_stalled(group) && !parts.liveness.may_deliver(group) {
            return Err(cut_off());
        }
        if !options.client_retries {
            gateway.wait_serving(group, gateway.deadline()).await?;
        }

        let mut vhost = Self {
            local_group: gateway.serving_group(group)?,
            label: client.label(),
            client_id: client.caller.client_id(),
            permissions: Mutex::new(client.caller.with_cache()),
            quota_keys: quota_keys(&name, client.caller.user()),
            _delays_drain: (!options.client_retries).then(|| parts.serving.count_connection()),
            gateway,
            parts,
            client,
            name,
            group,
            options,
            publisher: Mutex::default(),
            checked_session: Mutex::new(SessionId::NONE),
            node_session: None,
            connection: Mutex::default(),
            ownership: Mutex::default(),
        };

        if !options.client_retries {
            vhost.wait_until_deliverable().await?;
            let session = *vhost.local_group.forwarder.session().borrow();
            vhost.node_session = Some(session.ok_or_else(session_lost)?);
            *vhost.ownership.get_mut() =
                vhost.owner().map(|owner| vhost.local_group.register_owner(owner.connection));
        }

        // The leader has usually done this, unless it has just started or runs release 0.1.0.
        let created = vhost.gateway.create_standard_exchanges(group).await;
        // Without room for them, the commands must still be able to delete and consume.
        if !options.client_retries {
            created?;
        }

        // An operator can use the dashboard while applications hold all connections.
        if options.is_long_lived && vhost.client.protocol != Protocol::WEB {
            *vhost.connection.get_mut() = Some(vhost.local_group.admit_connection(vhost.client.remote)?);
        }
        Ok(Arc::new(vhost))
    }

    /// Stops counting the client as a connection and as a publisher. Call this if it has left while pending outcomes or a
    /// consumer keep the handle alive.
    pub fn leave(&self) {
        *self.connection.lock() = None;
        *self.ownership.lock() = None;
        *self.publisher.lock() = None;
        *self.permissions.lock() = self.client.caller.with_cache();
    }

    /// The client for which the virtual host was opened.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The name of the virtual host.
    pub fn vhost(&self) -> &VhostName {
        &self.name
    }

    /// The Raft group of the virtual host.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Identifies the client's connection as the owner of exclusive queues. `None` if the client retries, because such a client
    /// outlives its connection.
    pub fn owner(&self) -> Option<Owner> {
        Some(Owner { session: self.node_session?, connection: self.client.admission.details().number })
    }

    /// The node's limits on requests.
    pub fn limits(&self) -> &RequestLimits {
        &self.parts.limits
    }

    /// The policies and limits of the virtual host, from the local replica.
    pub fn settings(&self) -> Arc<HostSettings> {
        self.local_group.settings()
    }

    /// Reads the local replica, which may lag. The replica is locked during the query. No permission is checked.
    ///
    /// # Errors
    /// `NOT_READY` if the replica has no state.
    pub fn read<T>(&self, query: impl FnOnce(&VhostState) -> T) -> Result<T, Refusal> {
        let found = self.local_group.group.read(|machine| machine.vhost().map(query));
        found.ok_or_else(|| {
            Refusal::new(Reason::NotReady, "the virtual host has no state on this node: use another node")
        })
    }

    /// Waits until [`Self::read`] sees every operation that was confirmed before this call.
    ///
    /// # Errors
    /// A retryable refusal after the operation timeout.
    pub async fn catch_up(&self) -> Result<(), Refusal> {
        self.gateway.caught_up_replica(self.group, self.gateway.deadline()).await.map(drop)
    }

    /// The [version](quorate_machine::Machine::version) of the virtual host, according to the local replica. It only rises.
    pub fn machine_version(&self) -> u32 {
        self.local_group.version.get()
    }

    /// Identifies a queue across all clusters. With a position, it identifies a message. A restore or a recovery uses
    /// positions again, but it also gives the virtual host a new group, and so its queues a new origin.
    pub fn queue_origin(&self, queue: &QueueName) -> Option<[u8; 16]> {
        self.local_group.queue_origin(self.gateway.cluster(), queue.as_str())
    }

    /// The nodes that have a replica of the virtual host, according to this node.
    pub fn replicas(&self) -> Vec<NodeId> {
        let placed = |machine: &Machine| Some(machine.system()?.placement(self.group)?.nodes.clone());

        self.gateway
            .local_group(GroupId::SYSTEM)
            .ok()
            .and_then(|system| system.group.read(placed))
            .unwrap_or_default()
    }

    /// The node that leads the virtual host. During an election, it is this node.
    pub fn leader(&self) -> NodeId {
        self.local_group.group.leader_node().unwrap_or(self.gateway.me().node)
    }

    /// The log time of the local replica, which continues to advance while the virtual host is idle.
    pub fn log_time(&self) -> Millis {
        self.local_group.group.estimated_time()
    }

    /// The most messages that a client should combine into one publish, so that routing them is not too much work.
    pub fn batch_messages_max(&self) -> u32 {
        self.parts
            .pressure
            .batch_messages_max(self.group)
            .min(self.parts.quotas.batch_messages_max(&self.quota_keys))
    }

    /// [`VhostState::routing_revision`] of the local replica. It takes no lock.
    pub fn routing_revision(&self) -> u64 {
        self.local_group.group.routing_revision()
    }

    /// Whether the node has stopped serving clients.
    pub fn is_draining(&self) -> bool {
        self.parts.serving.is_draining()
    }

    /// Whether the replica still runs and serves clients. Otherwise the virtual host must be opened again.
    pub fn is_serving(&self) -> bool {
        !self.is_draining() && !self.local_group.is_stopped()
    }

    /// Completes when the node stops serving clients.
    pub fn draining(&self) -> impl Future<Output = ()> + Send + use<> {
        self.parts.serving.draining().cancelled_owned()
    }

    /// Completes when the session of the [owner](Self::owner) has ended, or the virtual host has stopped on this node.
    pub fn session_ended(&self) -> impl Future<Output = Refusal> + Send + use<> {
        let own = self.node_session;
        let mut session = self.local_group.forwarder.session();

        async move {
            drop(session.wait_for(|current| own.is_some() && *current != own).await);
            session_lost()
        }
    }

    /// Completes when this node has lost the group's leader or applies nothing, well before its session ends. A protocol must
    /// then close its connection, because another client may soon get its exclusive queues.
    pub fn cut_off(&self) -> impl Future<Output = Refusal> + Send + use<> {
        self.parts.liveness.cut_off(self.group).cancelled_owned().map(|()| cut_off())
    }

    /// Whether the local replica still has the session of the [owner](Self::owner).
    pub fn has_session(&self) -> bool {
        let sessions = self.local_group.group.read(Machine::node_sessions);
        sessions.iter().any(|open| Some(open.session) == self.node_session)
    }

    /// The numbering of an operation that the client has not numbered.
    pub(super) fn numbering(&self) -> Numbering {
        self.node_session.map_or(Numbering::Gateway, Numbering::GatewaySession)
    }

    /// Queues an operation for the leader.
    pub(super) async fn submit(&self, operation: Operation) -> Submitted {
        let forwarder = &self.local_group.forwarder;

        if !self.options.client_retries {
            let deadline = self.gateway.deadline() + slow_transfer_time(operation.fragment.len());
            forwarder.submit_when_room(operation, deadline).await
        } else if self.options.is_long_lived {
            forwarder.submit(operation)
        } else {
            forwarder.submit_while_awaited(operation)
        }
    }

    /// Waits for the answer to a queued operation. The deadline moves while the group completes earlier operations: a client
    /// must not fail because others have given the group much work.
    pub(super) fn wait_for_answer(
        &self,
        answer: oneshot::Receiver<Completion>,
        deadline: Instant,
    ) -> impl Future<Output = Completion> + Send + use<> {
        self.local_group.forwarder.wait_for_answer(answer, deadline, self.limits().operation_timeout)
    }

    /// Waits until this node may deliver messages: the leader has answered a recent heartbeat, and the
    /// local replica has all confirmed entries. Otherwise, after a start or a partition, leased messages would remain
    /// unsent until their leases expire.
    pub(super) async fn wait_until_deliverable(&self) -> Result<(), Refusal> {
        let deadline = self.gateway.deadline();
        self.wait_for_leader(deadline).await?;

        // An election only delays the client. A replica that is far behind sends it to another node.
        let replica = &self.local_group.group;
        let reading = self.local_group.reads.read_index(|| self.gateway.read_index(replica));
        let index = timeout_at(deadline, reading).await.map_err(|_| cut_off())?;

        if !matches!(timeout(CATCH_UP_TIMEOUT, replica.wait_applied(index)).await, Ok(Ok(()))) {
            let text =
                "this node has not caught up with the group's leader: attach to another node, or try again";
            return Err(Refusal::new(Reason::Unavailable, text));
        }
        Ok(())
    }

    async fn wait_for_leader(&self, deadline: Instant) -> Result<(), Refusal> {
        let replica = self.local_group.delivery.replica();
        let mut liveness = self.parts.liveness.changed();
        let has_contact = async {
            while !replica.may_deliver() {
                if liveness.changed().await.is_err() {
                    return;
                }
            }
        };

        timeout_at(deadline, has_contact).await.map_err(|_| cut_off())
    }
}

fn session_lost() -> Refusal {
    Refusal::new(Reason::Unavailable, "the node has lost its session with the virtual host: connect again")
}

fn cut_off() -> Refusal {
    Refusal::new(
        Reason::Unavailable,
        "this node cannot reach the group's leader or keep up with it: use another node, or try again",
    )
}
