//! Lets a client that reconnects wait for the end of its former connection.
//!
//! A silent node keeps its exclusive queues and its consumers until its session ends. Its clients reconnect sooner than that, and
//! most do not retry after a refusal.

use super::ShardClient;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_machine::NodeSession;
use quorate_types::SubscriptionName;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait before looking at the holders again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A leader suspends a failed node within this time, even after several elections.
const UNDOUBTED_TIME_MAX: Duration = Duration::from_secs(15);

/// The clients of a queue that can be in the way of another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holders {
    /// The connection to which the queue is exclusive.
    Owner,
    /// The clients whose end deletes the queue: its owner, or the consumers of a queue that is deleted when unused.
    OfLifetime,
    /// The queue's consumers.
    Consumers,
}

impl ShardClient {
    /// Waits while a queue has such holders, and all of them are on nodes that seem to have failed. A healthy node costs one round
    /// trip. Returns whether the local replica shows no holder now.
    pub fn wait_for_failed_holders<'a>(
        &'a self,
        name: &'a SubscriptionName,
        holders: Holders,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let released = async {
                while !self.sessions_of(name, holders).is_empty() {
                    sleep(CHECK_INTERVAL).await;
                }
            };

            tokio::select! {
                biased;
                () = released => true,
                () = self.draining() => false,
                () = self.find_healthy_holder(name, holders) => false,
            }
        })
    }

    /// A holder also counts as healthy if only this node cannot reach it.
    async fn find_healthy_holder(&self, name: &SubscriptionName, holders: Holders) {
        let group = self.location.group;
        let mut doubted_at = Instant::now();

        while doubted_at.elapsed() < UNDOUBTED_TIME_MAX {
            let sessions = self.sessions_of(name, holders);
            if sessions.iter().all(|session| session.failure.is_some())
                && self.gateway.liveness().may_deliver(group)
            {
                doubted_at = Instant::now();
            }

            let connection = self.owning_connection(name);
            let mut checks = FuturesUnordered::from_iter(
                sessions
                    .into_iter()
                    .map(|session| self.gateway.is_session_served(group, session, connection)),
            );

            while let Some(is_served) = checks.next().await {
                if is_served {
                    return;
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn owning_connection(&self, name: &SubscriptionName) -> Option<u64> {
        self.local_group.group.read(|machine| {
            Some(machine.shard()?.subscription_state(name.as_str())?.config.lifetime.owner?.connection)
        })
    }

    fn sessions_of(&self, name: &SubscriptionName, holders: Holders) -> Vec<NodeSession> {
        let sessions = self.local_group.group.read(|machine| {
            let shard = machine.shard()?;
            let lifetime = shard.subscription_state(name.as_str())?.config.lifetime;

            let ids = match (holders, lifetime.owner) {
                (Holders::Consumers, _) => shard.sessions_of_consumers(name.as_str()),
                (_, Some(owner)) if Some(owner) != self.owner() => vec![owner.session],
                (Holders::OfLifetime, None) if lifetime.delete_when_unused => {
                    shard.sessions_of_consumers(name.as_str())
                }
                _ => return None,
            };
            Some(machine.node_sessions().into_iter().filter(|open| ids.contains(&open.session)).collect())
        });

        sessions.unwrap_or_default()
    }
}
