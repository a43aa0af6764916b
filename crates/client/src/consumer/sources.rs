//! Attaches a consumer to its shards. A [`Source`] is the consumer's handle to the stream of one shard.

use super::driver::Driver;
use super::prefetched::PrefetchQueue;
use super::{Attachment, Consumer, Shared};
use crate::client::Client;
use crate::error::{CallError, ConsumeError};
use crate::options::ConsumerOptions;
use parking_lot::Mutex;
use quorate_types::Reason;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// The credit that nodes grant when a consumer asks for 0.
const CREDIT_DEFAULT: u32 = 1_000;

/// A consumer's deliveries from one shard.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) attachment: watch::Receiver<Attachment>,
    pub(super) prefetched: PrefetchQueue,
    pub(super) shared: Arc<Shared>,
    /// The background task. It ends when it has detached, after [`Self::begin_close`].
    pub(super) task: JoinHandle<()>,
}

impl Source {
    /// Ends deliveries. Pending settlements are still sent.
    pub(super) fn begin_close(&self) {
        self.shared.settlements.lock().closed = true;
        self.shared.wake.notify_one();
    }
}

/// Dropping a source detaches it. This also covers a [`start`] that is cancelled after attaching to only some shards.
impl Drop for Source {
    fn drop(&mut self) {
        self.begin_close();
    }
}

/// Attaches a consumer to the client's shard, or to all shards of the namespace.
pub(crate) async fn start(
    client: Client,
    subscription: &str,
    options: ConsumerOptions,
) -> Result<Consumer, ConsumeError> {
    if client.may_be_single_shard() {
        match attach(vec![client.clone()], subscription, &options).await {
            // The namespace has several shards.
            Err(ConsumeError::Refused(refusal))
                if refusal.reason == Reason::WrongShard && client.shard().is_none() => {}
            attached => return attached,
        }
    }
    attach(client.shard_clients().await.map_err(consume_error)?, subscription, &options).await
}

fn consume_error(error: CallError) -> ConsumeError {
    match error {
        CallError::Refused(refusal) => ConsumeError::Refused(refusal),
        CallError::TimedOut { after, last, .. } => ConsumeError::TimedOut { after, last },
    }
}

/// Attaches to the shards in order, so that one of two consumers that compete for an exclusive subscription gets all shards.
async fn attach(
    clients: Vec<Client>,
    subscription: &str,
    options: &ConsumerOptions,
) -> Result<Consumer, ConsumeError> {
    let shares = split_credit(options.credit, clients.len());
    let prefetch_bytes = options.prefetch_bytes / clients.len().max(1);
    let mut consumer = Consumer { next_source: 0, sources: Vec::new(), has_failed: false };
    for (client, credit) in clients.into_iter().zip(shares) {
        let options = ConsumerOptions { credit, prefetch_bytes, ..options.clone() };
        match attach_shard(client, subscription, options).await {
            Ok(source) => consumer.sources.push(source),
            Err(error) => {
                consumer.close().await;
                return Err(consume_error(error));
            }
        }
    }
    Ok(consumer)
}

async fn attach_shard(
    client: Client,
    subscription: &str,
    options: ConsumerOptions,
) -> Result<Source, CallError> {
    let shared = Arc::new(Shared {
        identity: client.random_identity(),
        client,
        subscription: subscription.to_owned(),
        settlements: Mutex::default(),
        wake: Notify::new(),
        credit: AtomicU32::new(options.credit),
        taken_count: AtomicU64::new(0),
    });
    let prefetched = PrefetchQueue::new(options.prefetch_bytes, options.messages_max > 0);
    let (attachment, task) = Driver::start(options, Arc::clone(&shared), prefetched.clone()).await?;
    Ok(Source { attachment, prefetched, shared, task })
}

/// Divides a credit among shards. Credit that one shard does not use is not moved to another.
fn split_credit(credit: u32, shards: usize) -> Vec<u32> {
    if shards < 2 {
        return vec![credit];
    }
    let credit = if credit == 0 { CREDIT_DEFAULT } else { credit };
    let count = u32::try_from(shards).unwrap_or(u32::MAX);
    (0..count).map(|shard| (credit / count + u32::from(shard < credit % count)).max(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_is_split_and_each_shard_gets_at_least_one() {
        assert_eq!(split_credit(1_000, 1), [1_000]);
        assert_eq!(split_credit(0, 1), [0]);
        assert_eq!(split_credit(10, 4), [3, 3, 2, 2]);
        assert_eq!(split_credit(1, 3), [1, 1, 1]);
        assert_eq!(split_credit(0, 4), [250; 4]);
    }
}
