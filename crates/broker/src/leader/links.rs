//! Hands a virtual host that has links to the crate `links`, for one term of its leader.

use super::NodeParts;
use super::block_work::LeaderTerm;
use crate::config::links::Endpoint;
use crate::data::gateway::{Gateway, LocalGroup};
use crate::net::{Client, ConnectError, LinkTls};
use crate::vhost::host_settings::HostSettings;
use crate::vhost::links::LinkMonitor;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_auth::Caller;
use quorate_consensus::spawn_supervised;
use quorate_machine::{LinkChange, LinkKey, VhostOp, VhostState};
use quorate_types::{Millis, Refusal, UserName, VhostName};
use quorate_wire::Socket;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The shortest time between two looks for the first link, so that a busy group does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the links of a virtual host. The future is dropped at the end of the term, and when the leader loses its majority.
pub type RunLinks = Arc<dyn Fn(LinkTerm) -> BoxFuture<'static, ()> + Send + Sync>;

/// A virtual host during one term in which this node leads it. Cheap to clone.
///
/// A former leader can believe for some time that it still leads. So a link must stay correct while it runs twice.
#[derive(Clone)]
pub struct LinkTerm(Arc<Term>);

struct Term {
    gateway: Gateway,
    parts: Arc<NodeParts>,
    local_group: LocalGroup,
    vhost: VhostName,
    ended: CancellationToken,
}

/// Calls `run_links` once the virtual host has a link.
pub(super) async fn run(term: &LeaderTerm, run_links: &RunLinks) {
    let Some(vhost) = wait_for_first_link(term).await else { return };
    let Ok(local_group) = term.gateway.local_group(term.group.id()) else { return };

    let group = term.group.id();
    let liveness = &term.parts.liveness;
    let mut leadership = term.group.leadership();

    // A leader that is cut off does not learn of its successor, and would compete with it for the remote ends.
    while !term.has_ended() {
        let cut_off = liveness.cut_off(group);
        if !liveness.may_deliver(group) {
            sleep(CHECK_INTERVAL).await;
            continue;
        }

        // An entry of an earlier term may pause a link, as the last one of a promotion does.
        if term.gateway.caught_up_replica(group, term.gateway.deadline()).await.is_err() {
            sleep(CHECK_INTERVAL).await;
            continue;
        }

        let ended = term.gateway.stopping().child_token();
        let _ends_tasks = ended.clone().drop_guard();
        let own = Term {
            gateway: term.gateway.clone(),
            parts: Arc::clone(&term.parts),
            local_group: local_group.clone(),
            vhost: vhost.clone(),
            ended,
        };

        tokio::select! {
            biased;
            () = leadership.wait_for(|leadership| !leadership.is_leader_in(term.number)).map(|_| ()) => return,
            () = cut_off.cancelled() => {}
            () = run_links(LinkTerm(Arc::new(own))) => return,
        }
    }
}

async fn wait_for_first_link(term: &LeaderTerm) -> Option<VhostName> {
    let mut applied = term.group.applied();
    while term.group.read(|machine| machine.vhost().map(|vhost| vhost.links().is_empty()))? {
        applied.changed().await.ok()?;
        sleep(CHECK_INTERVAL).await;
    }

    // This node's replica of the system group can lag.
    loop {
        let name = term.gateway.vhost_of(term.group.id());
        if name.is_some() {
            return name;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

impl LinkTerm {
    /// The name of the virtual host.
    pub fn vhost(&self) -> &VhostName {
        &self.0.vhost
    }

    /// Reads the virtual host, which is locked during the query. `None` while it is being restored or deleted.
    pub fn read<T>(&self, query: impl FnOnce(&VhostState) -> T) -> Option<T> {
        self.0.local_group.group.read(|machine| {
            machine.vhost().filter(|vhost| !vhost.is_restoring() && !vhost.is_closed()).map(query)
        })
    }

    /// The [origin](crate::VhostClient::queue_origin) of a queue of the virtual host.
    pub fn queue_origin(&self, queue: &str) -> Option<[u8; 16]> {
        self.0.local_group.queue_origin(self.0.gateway.cluster(), queue)
    }

    /// The policies and limits of the virtual host.
    pub fn settings(&self) -> Arc<HostSettings> {
        self.0.local_group.settings()
    }

    /// A watch that changes with each entry that the group applies.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.local_group.group.applied()
    }

    /// Starts a task that is dropped at the end of the term. If it panics, the node stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        spawn_supervised("link", self.0.ended.clone().run_until_cancelled_owned(task.boxed()).map(drop))
    }

    /// A client with the current permissions of a link's owner. Without an owner, it has all permissions.
    pub fn client_of(&self, owner: Option<&UserName>) -> Client {
        let user = self.0.parts.links.access.as_ref().zip(owner);
        Client::internal(user.map_or(Caller::Unrestricted, |(access, owner)| access.stored_user(owner)))
    }

    /// Like [`Self::client_of`], for a link that collects its messages in `own_queue`. Only this client and an administrator can create
    /// that queue with its exemption from operator policies.
    pub fn collecting_client_of(&self, owner: Option<&UserName>, own_queue: String) -> Client {
        let client = self.client_of(owner);
        client.caller.set_link_queue(own_queue);
        client
    }

    /// Opens a connection to a server on the allow-list, within 10 s.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub fn connect<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        tls: Option<&'a LinkTls>,
    ) -> BoxFuture<'a, Result<Socket, ConnectError>> {
        Box::pin(self.0.parts.links.outgoing.connect(&self.0.vhost, endpoint, tls))
    }

    /// Returns a password or key itself, or reads the file that it names as `secret:NAME`.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn secret(&self, text: &str) -> Result<String, ConnectError> {
        self.0.parts.links.outgoing.secret(&self.0.vhost, text).await
    }

    /// Changes a link, without a check of permissions. The change is durable when this returns.
    ///
    /// # Errors
    /// `LINK_NOT_FOUND`, or a retryable refusal.
    pub async fn change(&self, change: LinkChange) -> Result<(), Refusal> {
        let op = VhostOp::ChangeLink(change).into();
        Box::pin(self.0.gateway.propose_as_leader(self.0.local_group.group.id(), op)).await.map(drop)
    }

    /// Lists a new status for a link.
    pub fn report(&self, key: LinkKey) -> LinkMonitor {
        self.0.parts.links.monitor(self.0.vhost.clone(), self.0.local_group.group.id(), key)
    }

    /// The node's wall clock.
    pub fn now(&self) -> Millis {
        self.0.parts.leader_clock.wall()
    }

    /// A random number.
    pub fn random(&self) -> u64 {
        self.0.parts.links.entropy.next_u64()
    }
}
