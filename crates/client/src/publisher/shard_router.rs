//! Routes a publisher's messages to one [`ShardPublisher`] per shard.

use super::shard_publisher::{ShardPublisher, Window};
use crate::client::Client;
use crate::error::{CallError, PublishError};
use crate::options::PublisherOptions;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_types::{Shards, simulation};
use quorate_wire::v1;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// The per-shard publishers of one `Publisher`. They start on demand, and share one limit on unconfirmed messages, the
/// [`Window`].
#[derive(Debug)]
pub(super) struct ShardRouter {
    pub(super) client: Client,
    options: PublisherOptions,
    window: Arc<Window>,
    /// Used if the virtual host has one shard, or the client has selected one.
    single: OnceLock<Arc<ShardPublisher>>,
    by_shard: Mutex<BTreeMap<u32, Arc<ShardPublisher>>>,
    /// Round-robin counter for messages that can be stored on any shard.
    next_shard: AtomicU32,
}

impl ShardRouter {
    pub(super) fn new(client: Client, options: PublisherOptions) -> Self {
        let window = Arc::new(Window::new(&options));
        let (single, by_shard, next_shard) = (OnceLock::new(), Mutex::default(), AtomicU32::new(0));
        let this = Self { client, options, window, single, by_shard, next_shard };
        // Start the shard publisher now if its shard is already known.
        this.single_shard();
        this
    }

    /// Waits until all messages that are queued now have a result.
    pub(super) async fn flush(&self) {
        let shards: Vec<_> = self.by_shard.lock().values().chain(self.single.get()).cloned().collect();
        // Start all flushes at once, so that none waits for messages that are queued later.
        join_all(shards.iter().map(|shard| shard.flush())).await;
    }

    /// Returns the only shard publisher, starting it if necessary. `None` unless the client has selected a shard or
    /// knows that the virtual host has only one.
    fn single_shard(&self) -> Option<&Arc<ShardPublisher>> {
        let is_single = self.client.shard().is_some() || self.client.layout.shards() == Some(Shards::ONE);
        is_single.then(|| self.single.get_or_init(|| self.spawn(self.client.clone())))
    }

    fn spawn(&self, client: Client) -> Arc<ShardPublisher> {
        ShardPublisher::spawn(client, self.options.clone(), Arc::clone(&self.window), None)
    }

    /// Returns the publisher for `shard`, or for the next shard in round-robin order.
    pub(super) async fn publisher_for(
        &self,
        shard: Option<u32>,
    ) -> Result<Arc<ShardPublisher>, PublishError> {
        if let Some(single) = self.single_shard() {
            return Ok(Arc::clone(single));
        }
        let shards = self.client.get_or_fetch_shards().await.map_err(layout_error)?;
        // The fetch may have shown that the virtual host has only one shard.
        if let Some(single) = self.single_shard() {
            return Ok(Arc::clone(single));
        }
        let next_shard = || self.next_shard.fetch_add(1, Ordering::Relaxed) % shards.count();
        let shard = match shard {
            Some(shard) if !simulation::bug_enabled("ignore the key when choosing a shard") => shard,
            _ => next_shard(),
        };
        let mut by_shard = self.by_shard.lock();
        let publisher = by_shard.entry(shard).or_insert_with(|| self.spawn(self.client.on_shard(shard)));
        Ok(Arc::clone(publisher))
    }

    /// Returns the shard that a message belongs on, or `None` if any shard will do or there is only one to use.
    pub(super) async fn shard_of(
        &self,
        topic: &str,
        message: &v1::Message,
    ) -> Result<Option<u32>, PublishError> {
        if self.single_shard().is_some() {
            return Ok(None);
        }
        let shard = self.client.shard_of_message(topic, &message.key, &message.message_id);
        shard.await.map_err(layout_error)
    }
}

/// Converts an error from fetching the virtual host's layout. The message was not sent.
fn layout_error(error: CallError) -> PublishError {
    match error {
        CallError::Refused(refusal) => PublishError::Refused(refusal),
        CallError::TimedOut { after, last, .. } => PublishError::NotSent { after, last: Some(last) },
    }
}
