//! Orders a client's connections to one node.
//!
//! A client can send a message and `DISCONNECT`, and connect again at once. The two connections have separate tasks, so the new one
//! could take the session over first. The message would then be refused, and the will published. So the new connection lets the old
//! one submit the input that has arrived.

use parking_lot::Mutex;
use quorate_broker::ShardClient;
use quorate_types::NamespaceName;
use quorate_types::mqtt::ClientId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The longest wait for an old connection. It ends early unless that connection keeps receiving, or waits for a quota.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A waiting connection. It continues when this value is dropped.
pub(crate) type Successor = oneshot::Sender<()>;

/// The user is part of it, because only the same user can take a session over.
type Key = (NamespaceName, Option<String>, ClientId);

/// The newest connection of each client.
#[derive(Default)]
pub(crate) struct LocalClients(Mutex<BTreeMap<Key, oneshot::Sender<Successor>>>);

/// The entry of one connection in [`LocalClients`]. Dropping it removes the entry.
pub(crate) struct Registration {
    clients: Arc<LocalClients>,
    key: Key,
    successor: oneshot::Receiver<Successor>,
}

impl LocalClients {
    /// Adds a connection. The returned future waits until the client's former connection has no input left.
    pub(crate) fn register(
        self: &Arc<Self>,
        shard: &ShardClient,
        client_id: &ClientId,
    ) -> (Registration, impl Future<Output = ()> + use<>) {
        let user = shard.client().caller.user().map(str::to_owned);
        let key = (shard.namespace().clone(), user, client_id.clone());
        let (sender, successor) = oneshot::channel();
        let former = self.0.lock().insert(key.clone(), sender);

        let waiting = async move {
            let (successor, released) = oneshot::channel();
            if former.is_some_and(|former| former.send(successor).is_ok()) {
                timeout(WAIT_MAX, released).await.ok();
            }
        };
        (Registration { clients: Arc::clone(self), key, successor }, waiting)
    }
}

impl Registration {
    /// Waits for the client's next connection.
    pub(crate) async fn successor(mut self) -> Option<Successor> {
        (&mut self.successor).await.ok()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.successor.close();
        let mut clients = self.clients.0.lock();

        // The entry of a newer connection is still open.
        if clients.get(&self.key).is_some_and(oneshot::Sender::is_closed) {
            clients.remove(&self.key);
        }
    }
}
