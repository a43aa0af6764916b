//! Lets a client that reconnects wait for the end of its former connection.
//!
//! A silent node keeps its exclusive queues and its consumers until its session ends. Its clients reconnect sooner than that, and
//! most do not retry after a refusal.

use super::VhostClient;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_machine::{NodeSession, VhostState};
use quorate_types::{QueueName, SessionId, TopicName};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait before looking at the holders again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A leader suspends a failed node within this time, even after several elections.
const UNDOUBTED_TIME_MAX: Duration = Duration::from_secs(15);
/// The most bindings of a topic that are searched for a healthy holder. Each subscriber declares the topic, so a full search
/// would take quadratic time.
const BINDINGS_MAX: usize = 256;

/// The clients that can be in the way of another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holders<'a> {
    /// The connection to which a queue is exclusive.
    Owner(&'a QueueName),
    /// The consumers of a queue.
    Consumers(&'a QueueName),
    /// The clients whose end deletes a queue: its owner, or the consumers of a queue that is deleted when unused.
    OfQueue(&'a QueueName),
    /// The clients whose end deletes a topic, because it deletes all queues that the topic is bound to.
    OfTopic(&'a TopicName),
}

/// The node sessions of some holders. An owner's session has the number of its connection.
type HolderSessions = BTreeMap<SessionId, Option<u64>>;

/// The holders on one node.
struct Holder {
    session: NodeSession,
    connection: Option<u64>,
}

impl VhostClient {
    /// Waits while such holders exist, and all of them are on nodes that seem to have failed. A healthy node costs one round
    /// trip. Returns whether the local replica shows no holder now.
    pub fn wait_for_failed_holders<'a>(&'a self, holders: Holders<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let released = async {
                while !self.find_holders(holders).is_empty() {
                    sleep(CHECK_INTERVAL).await;
                }
            };

            tokio::select! {
                biased;
                () = released => true,
                () = self.draining() => false,
                () = self.find_healthy_holder(holders) => false,
            }
        })
    }

    /// A holder also counts as healthy if only this node cannot reach it.
    async fn find_healthy_holder(&self, holders: Holders<'_>) {
        let group = self.group;
        let mut doubted_at = Instant::now();

        while doubted_at.elapsed() < UNDOUBTED_TIME_MAX {
            let found = self.find_holders(holders);
            if found.iter().all(|holder| holder.session.failure.is_some())
                && self.parts.liveness.may_deliver(group)
            {
                doubted_at = Instant::now();
            }

            let mut checks: FuturesUnordered<_> = found
                .iter()
                .map(|holder| self.parts.sessions.is_session_served(group, holder.session, holder.connection))
                .collect();
            while let Some(is_served) = checks.next().await {
                if is_served {
                    return;
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn find_holders(&self, holders: Holders<'_>) -> Vec<Holder> {
        let found = self.local_group.group.read(|machine| {
            let sessions = self.sessions_of(machine.vhost()?, holders)?;
            let open = machine.node_sessions().into_iter();

            Some(
                open.filter_map(|session| {
                    Some(Holder { session, connection: *sessions.get(&session.session)? })
                })
                .collect(),
            )
        });

        found.unwrap_or_default()
    }

    /// `None` if no other client is in the way.
    fn sessions_of(&self, vhost: &VhostState, holders: Holders<'_>) -> Option<HolderSessions> {
        let mut sessions = HolderSessions::new();

        match holders {
            Holders::Owner(queue) => {
                let owner = vhost.config_of_queue(queue.as_str())?.lifetime.owner?;
                if Some(owner) != self.owner() {
                    sessions.insert(owner.session, Some(owner.connection));
                }
            }
            Holders::Consumers(queue) => {
                sessions.extend(vhost.sessions_of_consumers(queue.as_str()).into_iter().map(|id| (id, None)));
            }
            Holders::OfQueue(queue) => {
                let lifetime = vhost.config_of_queue(queue.as_str())?.lifetime;
                let ends_with_consumers = lifetime.delete_when_unused && lifetime.owner.is_none();
                let holders =
                    if ends_with_consumers { Holders::Consumers(queue) } else { Holders::Owner(queue) };
                sessions = self.sessions_of(vhost, holders)?;
            }
            Holders::OfTopic(topic) => {
                for queue in vhost.queues_that_keep(topic.as_str(), BINDINGS_MAX) {
                    sessions.extend(self.sessions_of(vhost, Holders::OfQueue(queue))?);
                }
            }
        }

        (!sessions.is_empty()).then_some(sessions)
    }
}
