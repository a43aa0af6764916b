//! Enforces the limits of a namespace, and its protection from deletion, for every caller on this node.

use super::{Gateway, LocalGroup};
use crate::data::host_settings::{HostSettings, MAX_CONNECTIONS, MAX_QUEUES, queue_limit_reached};
use parking_lot::Mutex;
use quorate_amqp::topology::{
    DEFAULT_EXCHANGE, is_reply_address, is_stream_reader, is_stream_topic, stream_name, stream_topic,
};
use quorate_machine::{Op, Shard, ShardOp};
use quorate_types::{Reason, Refusal, SubscriptionName};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// The settings of a shard's namespace, and this node's use of their limits.
#[derive(Default)]
pub(super) struct NamespaceRules {
    /// Cached, so that the patterns of policies are compiled once.
    settings: Mutex<Arc<HostSettings>>,
    /// The addresses of the clients that publish or consume.
    connections: Holders<SocketAddr>,
    /// The queues whose creation is not answered yet.
    new_queues: Holders<SubscriptionName>,
    /// The numbers of the open connections that can own exclusive queues.
    owners: Holders<u64>,
}

/// The number of [`Reservation`]s for each key.
type Holders<K> = Arc<Mutex<BTreeMap<K, usize>>>;

/// Counts a connection or a new queue against its limit, until the last reservation for the same key is dropped.
pub(crate) struct Reservation<K: Ord> {
    holders: Holders<K>,
    key: K,
}

impl<K: Ord + Clone> Reservation<K> {
    /// Also returns what `inspect` has found among the earlier reservations.
    fn new<T>(holders: &Holders<K>, key: K, inspect: impl FnOnce(&BTreeMap<K, usize>) -> T) -> (Self, T) {
        let mut counts = holders.lock();
        let found = inspect(&counts);
        *counts.entry(key.clone()).or_default() += 1;

        (Self { holders: Arc::clone(holders), key }, found)
    }
}

impl<K: Ord> Drop for Reservation<K> {
    fn drop(&mut self) {
        let mut counts = self.holders.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}

impl LocalGroup {
    /// The settings of the namespace on the local replica.
    pub(crate) fn settings(&self) -> Arc<HostSettings> {
        let mut settings = self.rules.settings.lock();
        if let Some(updated) = self.group.read(|machine| settings.updated(machine.shard()?)) {
            *settings = Arc::new(updated);
        }
        Arc::clone(&settings)
    }

    /// Lists a connection as open, until the result is dropped.
    pub(crate) fn register_owner(&self, connection: u64) -> Reservation<u64> {
        Reservation::new(&self.rules.owners, connection, |_| ()).0
    }

    pub(crate) fn has_owner(&self, connection: u64) -> bool {
        self.rules.owners.lock().contains_key(&connection)
    }

    /// Counts a client's connection against `max-connections`. Like a quota, this limit applies to each node separately.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) fn admit_connection(&self, client: SocketAddr) -> Result<Reservation<SocketAddr>, Refusal> {
        let limit = self.settings().limit(MAX_CONNECTIONS).unwrap_or(u64::MAX);
        let (reservation, has_room) = Reservation::new(&self.rules.connections, client, |open| {
            open.contains_key(&client) || (open.len() as u64) < limit
        });

        if !has_room {
            let text = format!(
                "connection limit ({limit}) is reached: close a connection, or raise {MAX_CONNECTIONS}"
            );
            return Err(Refusal::new(Reason::QuotaExceeded, text));
        }
        Ok(reservation)
    }
}

impl Gateway {
    /// Checks a client's operation against the rules of its namespace. Keep the result until the operation is answered.
    ///
    /// # Errors
    /// `LIMIT_REACHED`, `NAMESPACE_PROTECTED`, or a retryable refusal.
    pub(crate) async fn admit_change(
        &self,
        shard: &LocalGroup,
        op: &Op,
        deadline: Instant,
    ) -> Result<Option<Reservation<SubscriptionName>>, Refusal> {
        let deletes_namespace = match op {
            Op::Shard(ShardOp::CreateSubscription { subscription, config, .. }) => {
                let is_internal = config.lifetime.owner.is_some()
                    && (is_reply_address(subscription) || is_stream_reader(subscription.as_str()));
                return if is_internal {
                    Ok(None)
                } else {
                    self.admit_queue(shard, subscription, deadline).await
                };
            }
            Op::Shard(ShardOp::CreateTopic { topic, .. }) => {
                return match stream_name(topic.as_str()).and_then(|name| SubscriptionName::parse(name).ok()) {
                    Some(stream) => self.admit_queue(shard, &stream, deadline).await,
                    None => Ok(None),
                };
            }
            // The default exchange stores the protection.
            Op::Shard(ShardOp::DeleteTopic { topic, .. }) => topic.as_str() == DEFAULT_EXCHANGE,
            Op::Shard(ShardOp::CloseShard { .. } | ShardOp::CloseForRestore { .. }) => true,
            _ => false,
        };

        if deletes_namespace {
            self.caught_up_replica(shard.group.id(), deadline).await?;
            shard.settings().check_unprotected()?;
        }
        Ok(None)
    }

    /// As in RabbitMQ, declarations at the same moment on different nodes can exceed `max-queues`.
    async fn admit_queue(
        &self,
        shard: &LocalGroup,
        name: &SubscriptionName,
        deadline: Instant,
    ) -> Result<Option<Reservation<SubscriptionName>>, Refusal> {
        if shard.settings().limit(MAX_QUEUES).is_none() {
            return Ok(None);
        }

        // An earlier creation is either in this list, or was answered and is on the replica after it has caught up.
        let (reservation, earlier) = Reservation::new(&shard.rules.new_queues, name.clone(), |names| {
            Vec::from_iter(names.keys().cloned())
        });
        let replica = self.caught_up_replica(shard.group.id(), deadline).await?;
        let limit = shard.settings().limit(MAX_QUEUES).unwrap_or(u64::MAX);

        if replica
            .read(|machine| machine.shard().is_some_and(|state| exceeds_limit(state, name, &earlier, limit)))
        {
            return Err(queue_limit_reached(limit));
        }
        Ok(Some(reservation))
    }
}

fn exceeds_limit(shard: &Shard, name: &SubscriptionName, earlier: &[SubscriptionName], limit: u64) -> bool {
    let streams = shard.topic_names().filter(|topic| is_stream_topic(topic.as_str())).count();
    let unapplied = earlier.iter().filter(|other| *other != name && !has_queue(shard, other)).count();

    !has_queue(shard, name) && (shard.subscription_count() + streams + unapplied) as u64 >= limit
}

/// A stream counts as a queue, although it is stored as a topic.
fn has_queue(shard: &Shard, name: &SubscriptionName) -> bool {
    shard.subscription_state(name.as_str()).is_some()
        || stream_topic(name).is_some_and(|topic| shard.topic_config(topic.as_str()).is_some())
}
