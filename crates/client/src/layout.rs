//! A cache of a virtual host's layout: its number of shards, and which topics are spread over all of them.
//!
//! Publishers fill the cache on demand, and use it to choose each message's shard. If an entry is stale, the shard
//! refuses the message with `WRONG_SHARD`. That publish fails, and the cache is cleared.
//!
//! Admin changes, consumers and readers usually try a request without a shard first, which succeeds if the virtual host
//! has one shard. Before they visit all shards, they fetch the count again: a stale count could make them skip a shard.

use crate::client::Client;
use crate::error::CallError;
use parking_lot::Mutex;
use quorate_types::{Reason, Refusal, Shards, VhostName};
use quorate_wire::v1;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

/// Maximum number of cached topics. The topic cache is cleared when it is full.
const TOPICS_MAX: usize = 10_000;

/// The cached layout of one virtual host.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// Number of shards, or 0 if unknown.
    shards: AtomicU32,
    /// Whether each topic is spread, by topic name.
    spread: Mutex<BTreeMap<String, bool>>,
}

impl Layout {
    /// Creates an empty cache. The virtual host `/` is known to have one shard.
    pub(crate) fn new(vhost: &str) -> Self {
        let is_default = vhost.is_empty() || vhost == VhostName::DEFAULT;
        Self { shards: AtomicU32::new(u32::from(is_default)), spread: Mutex::default() }
    }

    /// The cached number of shards.
    pub(crate) fn shards(&self) -> Option<Shards> {
        Shards::new(self.shards.load(Ordering::Relaxed)).ok()
    }

    fn set_shards(&self, shards: Shards) {
        self.shards.store(shards.count(), Ordering::Relaxed);
    }

    /// Clears the cache, after a node has reported that it is wrong.
    pub(crate) fn clear(&self) {
        self.shards.store(0, Ordering::Relaxed);
        self.spread.lock().clear();
    }

    fn is_spread(&self, topic: &str) -> Option<bool> {
        self.spread.lock().get(topic).copied()
    }

    fn set_spread(&self, topic: &str, is_spread: bool) {
        let mut spread = self.spread.lock();
        if spread.len() >= TOPICS_MAX {
            spread.clear();
        }
        spread.insert(topic.to_owned(), is_spread);
    }
}

impl Client {
    /// Returns a client for one shard of the virtual host, counted from 0. Its calls, consumers, readers, publishers and
    /// producers use only that shard.
    #[must_use]
    pub fn on_shard(&self, shard: u32) -> Self {
        Self { shard: Some(shard), ..self.with_own_sessions() }
    }

    /// The shard that was selected with [`Client::on_shard`], if any.
    #[must_use]
    pub fn shard(&self) -> Option<u32> {
        self.shard
    }

    /// Fetches the number of shards of the virtual host.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, or no answer.
    pub async fn shards(&self) -> Result<Shards, CallError> {
        let request = v1::DescribeVhostRequest { vhost: self.vhost_name() };
        let response = self.call(request, async |node, r| node.admin().describe_vhost(r).await).await?;
        let groups = response.vhost.unwrap_or_default().groups.len();
        let shards = Shards::new(u32::try_from(groups).unwrap_or(u32::MAX)).map_err(|error| {
            Refusal::new(Reason::NotReady, format!("the cluster is newer than this client: {error}"))
        })?;
        self.layout.set_shards(shards);
        Ok(shards)
    }

    /// Whether a request may succeed on a single shard: one is selected, or the virtual host is not known to have several.
    pub(crate) fn may_be_single_shard(&self) -> bool {
        self.shard.is_some() || self.layout.shards().is_none_or(|shards| !shards.is_sharded())
    }

    /// Returns the cached client for one shard.
    pub(crate) fn shard_client(&self, shard: u32) -> Self {
        let mut clients = self.shard_clients.lock();
        clients.entry(shard).or_insert_with(|| self.on_shard(shard)).clone()
    }

    /// Fetches the number of shards, and returns a new client for each, in order. Returns only this client if a shard
    /// is selected or the virtual host has only one shard.
    pub(crate) async fn shard_clients(&self) -> Result<Vec<Self>, CallError> {
        let shards = if self.shard.is_some() { Shards::ONE } else { self.shards().await? };
        if !shards.is_sharded() {
            return Ok(vec![self.clone()]);
        }
        Ok(shards.numbers().map(|shard| self.on_shard(shard)).collect())
    }

    /// Computes the shard of a message, fetching the parts of the layout that are not cached. Returns `None` if any
    /// shard will do.
    pub(crate) async fn shard_of_message(
        &self,
        topic: &str,
        key: &[u8],
        id: &str,
    ) -> Result<Option<u32>, CallError> {
        let shards = self.get_or_fetch_shards().await?;
        let mut is_spread = self.layout.is_spread(topic);
        if is_spread.is_none() {
            let fetched = self.fetch_is_spread(shards, topic).await?;
            is_spread = fetched.inspect(|&is_spread| self.layout.set_spread(topic, is_spread));
        }
        // A topic that does not exist yet would be created automatically on its home shard.
        if is_spread != Some(true) {
            return Ok(Some(shards.home_shard(topic)));
        }
        // Without a key, use the message ID, so that a retry reaches the shard that can detect the duplicate.
        Ok(shards.shard_for_key(key).or_else(|| shards.shard_for_key(id.as_bytes())))
    }

    /// Returns the number of shards, and fetches it if it is not cached.
    pub(crate) async fn get_or_fetch_shards(&self) -> Result<Shards, CallError> {
        match self.layout.shards() {
            Some(shards) => Ok(shards),
            None => self.shards().await,
        }
    }

    /// Asks a topic's home shard whether the topic is spread over all shards. Returns `None` if the topic does not
    /// exist.
    pub(crate) async fn fetch_is_spread(
        &self,
        shards: Shards,
        topic: &str,
    ) -> Result<Option<bool>, CallError> {
        match self.shard_client(shards.home_shard(topic)).describe_topic(topic).await {
            Ok(response) => Ok(Some(response.topic.is_some_and(|topic| topic.config().spread_by_key))),
            Err(CallError::Refused(refusal)) if refusal.reason == Reason::TopicNotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_resets_the_cache_and_default_vhost_has_one_shard() {
        let layout = Layout::new("shop");
        assert_eq!((layout.shards(), layout.is_spread("orders")), (None, None));
        layout.set_shards(Shards::new(3).unwrap());
        layout.set_spread("orders", true);
        assert_eq!(layout.shards().map(Shards::count), Some(3));
        assert_eq!(layout.is_spread("orders"), Some(true));
        layout.clear();
        assert_eq!((layout.shards(), layout.is_spread("orders")), (None, None));
        assert_eq!(["", "/"].map(|name| Layout::new(name).shards()), [Some(Shards::ONE); 2]);
    }

    #[test]
    fn topic_cache_is_bounded() {
        let layout = Layout::new("shop");
        (0..=TOPICS_MAX).for_each(|n| layout.set_spread(&n.to_string(), false));
        assert_eq!(layout.spread.lock().len(), 1);
    }
}
