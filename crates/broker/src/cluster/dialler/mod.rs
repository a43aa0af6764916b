//! [`Dialler`]: opens and accepts all connections between nodes.
//!
//! A connection belongs to a node, and not to an address. It begins with a [`hello`] in each direction, and both ends close it
//! unless they have reached the right node of the right cluster. Only one process at a time counts as a node. Another one is refused
//! as long as the first answers.
//!
//! The hello ignores incarnations, and accepts a node that a recovery has left behind, so that the status can ask any node about
//! its disk. The link of each request keeps such nodes out of Raft.

mod address_book;
mod hello;
#[cfg(test)]
mod tests;
mod tether;

pub(crate) use address_book::{PeerList, StoredAddresses};
pub(crate) use hello::visit;

use crate::cluster::identity::{Identity, Lineage};
use crate::environment::Environment;
use address_book::{AddressBook, Entry};
use futures::future::BoxFuture;
use hello::{HelloError, Relation};
use parking_lot::Mutex;
use quorate_storage::Disk;
use quorate_types::{ClusterId, NodeId};
use quorate_wire::peer::Hello;
use quorate_wire::{Connect, Connection, Dial, HELLO_MARKER, LogLimit, Socket};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tether::Tether;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A process that does not answer a new call within this time loses its place to another. A restart can be delayed by as much.
const FIRST_PROCESS_TIMEOUT: Duration = Duration::from_secs(1);
/// A node counts as gone if it accepts no connection within this time, which allows for one lost packet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects this process with the other nodes. It needs neither a cluster nor a running group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Dialler(Arc<Shared>);

struct Shared {
    net: Arc<dyn Connect>,
    me: NodeId,
    /// The fields of a hello that describe this process.
    own: Mutex<Hello>,
    book: Mutex<AddressBook>,
    book_changed: Notify,
    /// Why another node has refused this process, until one accepts it.
    refusal: Mutex<Option<String>>,
    /// The newest cluster that has come from this node's through recoveries, according to the hellos.
    successor: watch::Sender<Option<Lineage>>,
    /// The callers retry without end.
    warnings: LogLimit,
}

impl Dialler {
    /// Creates the dialler of a process that the other nodes reach at `address`, with the setting `peers` and the stored addresses.
    pub(crate) async fn load(
        environment: &Environment,
        identity: &Identity,
        address: &str,
        peers: &PeerList,
    ) -> Self {
        let StoredAddresses(mut stored) =
            StoredAddresses::read(&*environment.disk, identity.node, address).await;
        stored.retain(|node, _| !identity.removed_nodes.contains(node));

        let own = Hello {
            node: identity.node.get(),
            process: environment.entropy.next_u64(),
            address: address.to_owned(),
            ..Hello::default()
        };
        let dialler =
            Self::new(Arc::clone(&environment.connect), own, AddressBook::new(peers.clone(), stored));
        dialler.set_cluster(identity);
        dialler
    }

    fn new(net: Arc<dyn Connect>, own: Hello, mut book: AddressBook) -> Self {
        book.record(&own);

        Self(Arc::new(Shared {
            net,
            me: NodeId::new(own.node),
            own: Mutex::new(own),
            book: Mutex::new(book),
            book_changed: Notify::new(),
            refusal: Mutex::default(),
            successor: watch::Sender::default(),
            warnings: LogLimit::per_second(1),
        }))
    }

    /// Names the cluster of `identity` in all later hellos.
    pub(crate) fn set_cluster(&self, identity: &Identity) {
        let mut own = self.0.own.lock();
        own.cluster_id = identity.cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        own.former_cluster_ids = identity.former_clusters.iter().map(ToString::to_string).collect();
    }

    /// The address that is tried first for each node, with this one.
    pub(crate) fn addresses(&self) -> PeerList {
        self.0.book.lock().list()
    }

    /// All other nodes that have a known address.
    pub(crate) fn known_nodes(&self) -> Vec<NodeId> {
        self.addresses().into_keys().filter(|node| *node != self.0.me).collect()
    }

    /// The address that is tried first for `node`.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.addresses_of(node).into_iter().next()
    }

    /// The cluster that the address of `node` has led to at the last attempt, if it is unrelated to this node's.
    pub(crate) fn stranger_at(&self, node: NodeId) -> Option<ClusterId> {
        self.0.book.lock().get(node)?.stranger
    }

    /// Why the other nodes refuse this process, if they do.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.0.refusal.lock().clone()
    }

    /// Watches for a node whose cluster has come from this node's through a recovery.
    pub(crate) fn successor(&self) -> watch::Receiver<Option<Lineage>> {
        self.0.successor.subscribe()
    }

    /// Whether a process that may be `node` accepts connections. A node that is frozen, or refuses this node's certificate, may
    /// serve again.
    pub(crate) async fn may_be_running(&self, node: NodeId) -> bool {
        for address in self.addresses_of(node) {
            if !matches!(timeout(PROBE_TIMEOUT, self.0.net.probe(&address)).await, Ok(Ok(()))) {
                continue;
            }

            let is_another = match timeout(PROBE_TIMEOUT, visit(&*self.0.net, &address, node)).await {
                Ok(Ok((_, answer))) => {
                    matches!(Relation::between(&self.own(), &answer), Relation::Stranger(_))
                }
                Ok(Err(error)) => matches!(error, HelloError::WrongNode { .. }),
                Err(_) => false,
            };
            if !is_another {
                return true;
            }
        }
        false
    }

    /// Answers the hello of a connection to the peer port. A connection without a hello is a visitor's.
    ///
    /// # Errors
    /// The connection has failed, is meant for another node or cluster, or is from a second process of its node.
    pub(crate) async fn accept(&self, mut connection: Connection) -> io::Result<Connection> {
        if connection.peek().await? != HELLO_MARKER {
            return Ok(connection);
        }

        let caller = hello::read(&mut connection).await?;
        let admitted = self.admit_caller(&caller).await;

        // A refused caller learns only whom it has reached. One that was left behind needs the addresses too, or its status
        // would take the newer nodes for lost.
        let answer = match &admitted {
            Ok(_) => self.hello_to(NodeId::new(caller.node)),
            Err(error) => Hello { refusal: error.to_string(), ..self.own() },
        };
        hello::write(&mut connection, &answer).await?;

        Ok(match admitted? {
            Some(tether) => connection.wrap(|socket| tether.attach(socket)),
            None => connection,
        })
    }

    /// Keeps the addresses on the disk up to date, until the node stops.
    pub(crate) async fn store_addresses(self, disk: Arc<dyn Disk>, stop: CancellationToken) {
        let mut stored = StoredAddresses::default();

        while stop.run_until_cancelled(self.0.book_changed.notified()).await.is_some() {
            let current = self.0.book.lock().to_store();
            if current != stored {
                match current.write(&*disk).await {
                    Ok(()) => stored = current,
                    // The next hello causes another attempt.
                    Err(error) => tracing::warn!(%error, "cannot store the addresses of the other nodes"),
                }
            }
        }
    }

    fn own(&self) -> Hello {
        self.0.own.lock().clone()
    }

    fn hello_to(&self, target: NodeId) -> Hello {
        let addresses = self.0.book.lock().first_hand();

        Hello { target: target.get(), addresses, ..self.own() }
    }

    fn addresses_of(&self, node: NodeId) -> Vec<String> {
        self.0.book.lock().get(node).map(Entry::addresses).unwrap_or_default()
    }

    /// Tries each address of `node`. Fails with the error of the first one.
    async fn dial(&self, node: NodeId) -> Result<Socket, HelloError> {
        let mut first_error = None;

        for address in self.addresses_of(node) {
            match self.dial_at(node, &address).await {
                Ok(socket) => return Ok(socket),
                Err(error) => {
                    self.warn(node, &address, &error);
                    first_error.get_or_insert(error);
                }
            }
        }
        Err(first_error.unwrap_or_else(|| no_address(node).into()))
    }

    async fn dial_at(&self, node: NodeId, address: &str) -> Result<Socket, HelloError> {
        let (socket, answer) = hello::call(&*self.0.net, address, &self.hello_to(node)).await?;

        let tether = match Relation::between(&self.own(), &answer) {
            Relation::Stranger(cluster) => return Err(HelloError::WrongCluster(cluster)),
            _ if !answer.refusal.is_empty() => {
                let error = HelloError::Refused { by: node, reason: answer.refusal };
                *self.0.refusal.lock() = Some(error.to_string());
                return Err(error);
            }
            Relation::Member => self.admit(&answer, Some(address)).await?,
            // The connection is good only until the node runs elsewhere in the recovered cluster.
            Relation::LeftBehind(cluster) => {
                let mut book = self.0.book.lock();
                let entry = book.entry(node);
                if entry.process.is_some() && entry.home().as_ref() != Some(&answer.address) {
                    return Err(HelloError::WrongCluster(cluster));
                }
                entry.tether.clone()
            }
        };

        if node != self.0.me {
            *self.0.refusal.lock() = None;
        }
        Ok(tether.attach(socket))
    }

    /// Returns `None` for a caller that is served, but does not count as its node.
    async fn admit_caller(&self, caller: &Hello) -> Result<Option<Tether>, HelloError> {
        let expected = NodeId::new(caller.target);
        if expected != self.0.me {
            return Err(HelloError::WrongNode { expected, found: self.0.me });
        }

        if let Some(tether) = self.tether_of_unproven(caller) {
            return Ok(Some(tether));
        }

        let is_visitor = caller.node == 0;
        match Relation::between(&self.own(), caller) {
            Relation::Stranger(cluster) => Err(HelloError::WrongCluster(cluster)),
            Relation::Member if !is_visitor => {
                let admitted = self.admit(caller, None).await;
                admitted
                    .map(Some)
                    .inspect_err(|error| self.warn(NodeId::new(caller.node), &caller.address, error))
            }
            // A node that was left behind must be able to find that out, even if it has a successor.
            Relation::Member | Relation::LeftBehind(_) => Ok(None),
        }
    }

    /// A node without a cluster cannot recognize a stranger. So a caller counts as one of its `peers` only after this node has
    /// reached that process at the listed address. Until then, the caller's connection ends when any process counts as its node.
    fn tether_of_unproven(&self, caller: &Hello) -> Option<Tether> {
        let has_cluster = !self.own().cluster_id.is_empty();
        let book = self.0.book.lock();
        let entry = book.get(NodeId::new(caller.node))?;

        let is_proven = entry.process == Some(caller.process);
        (!has_cluster && entry.configured.is_some() && !is_proven).then(|| entry.tether.clone())
    }

    /// Lets the sender of `hello` count as its node, unless another process does. `dialled` is the address at which it has answered.
    async fn admit(&self, hello: &Hello, dialled: Option<&str>) -> Result<Tether, HelloError> {
        self.note_successor(hello);

        let node = NodeId::new(hello.node);
        let entry_home = |entry: &Entry| entry.home().filter(|_| entry.process != Some(hello.process));
        let home = self.0.book.lock().get(node).and_then(entry_home);

        if let Some(address) = home
            && (node == self.0.me || (dialled != Some(&address) && self.has_rival_at(&address, hello).await))
        {
            return Err(HelloError::SecondProcess { node, address });
        }

        let tether = self.0.book.lock().record(hello);
        self.0.book_changed.notify_one();
        Ok(tether)
    }

    fn note_successor(&self, hello: &Hello) {
        let is_successor = hello.former_cluster_ids.contains(&self.own().cluster_id);
        let Some(cluster) = ClusterId::parse(&hello.cluster_id).filter(|_| is_successor) else { return };
        let former: Vec<_> = hello.former_cluster_ids.iter().filter_map(|id| ClusterId::parse(id)).collect();

        if self.0.successor.borrow().as_ref().is_none_or(|known| former.contains(&known.cluster)) {
            self.0.successor.send_replace(Some(Lineage { cluster, former }));
        }
    }

    /// Whether another process answers at `address` as the node of `hello`.
    async fn has_rival_at(&self, address: &str, hello: &Hello) -> bool {
        let call = visit(&*self.0.net, address, NodeId::new(hello.node));
        let Ok(Ok((_, first))) = timeout(FIRST_PROCESS_TIMEOUT, call).await else { return false };

        first.process != hello.process && Relation::between(&self.own(), &first) == Relation::Member
    }

    fn warn(&self, node: NodeId, address: &str, error: &HelloError) {
        // The status reports a node that is down.
        if !matches!(error, HelloError::Io(_))
            && let Some(skipped) = self.0.warnings.allow()
        {
            tracing::warn!(%node, address, %error, skipped, "closed a connection with another node");
        }
    }
}

impl Dial for Dialler {
    fn open(&self, node: NodeId) -> BoxFuture<'static, io::Result<Socket>> {
        let dialler = self.clone();

        Box::pin(async move {
            let dialled = dialler.dial(node).await;
            dialler.0.book.lock().entry(node).stranger = match &dialled {
                Err(HelloError::WrongCluster(cluster)) => Some(*cluster),
                _ => None,
            };
            Ok(dialled?)
        })
    }

    fn probe(&self, node: NodeId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(
            async move { self.0.net.probe(&self.address_of(node).ok_or_else(|| no_address(node))?).await },
        )
    }
}

fn no_address(node: NodeId) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("the address of node {node} is not known"))
}
