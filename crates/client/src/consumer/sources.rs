//! Attaches a consumer to its shards. A [`Source`] is the consumer's handle to the stream of one shard.
//!
//! The shards share the consumer's credit.

use super::driver::Driver;
use super::prefetched::PrefetchQueue;
use super::{Attachment, Consumer, Shared};
use crate::client::Client;
use crate::error::{CallError, ConsumeError, is_refused};
use crate::options::ConsumerOptions;
use quorate_types::Reason;
use std::sync::Arc;
use tokio::sync::watch;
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

/// Dropping a source detaches it, so a cancelled [`Client::consume`] leaves no shard attached.
impl Drop for Source {
    fn drop(&mut self) {
        self.begin_close();
    }
}

impl Client {
    /// Attaches a consumer to a queue: on the selected shard, or else on all shards of the virtual host.
    ///
    /// Cancel safe: dropping the future detaches from every shard that was already attached.
    ///
    /// # Errors
    /// [`ConsumeError`] if the attach is refused (`QUEUE_NOT_FOUND`, `LIMIT_REACHED`), or does not succeed
    /// within the call timeout.
    pub async fn consume(&self, queue: &str, options: ConsumerOptions) -> Result<Consumer, ConsumeError> {
        if self.may_be_single_shard() {
            let attached = attach(vec![self.clone()], queue, &options).await;
            // `WRONG_SHARD` means that the virtual host has several shards.
            if self.shard.is_some() || !is_refused(&attached, Reason::WrongShard) {
                return attached.map_err(consume_error);
            }
        }
        let clients = self.shard_clients().await.map_err(consume_error)?;
        attach(clients, queue, &options).await.map_err(consume_error)
    }
}

fn consume_error(error: CallError) -> ConsumeError {
    match error {
        CallError::Refused(refusal) => ConsumeError::Refused(refusal),
        CallError::TimedOut { after, last, .. } => ConsumeError::TimedOut { after, last },
    }
}

/// Attaches to the shards one by one, in order. The fixed order keeps two consumers that compete for an exclusive
/// queue from each getting only some of the shards.
pub(crate) async fn attach(
    clients: Vec<Client>,
    queue: &str,
    options: &ConsumerOptions,
) -> Result<Consumer, CallError> {
    let shares = split_credit(options.credit, clients.len());
    let prefetch_bytes = options.prefetch_bytes / clients.len().max(1);
    let mut consumer = Consumer { next_source: 0, sources: Vec::new(), has_failed: false };
    for (client, credit) in clients.into_iter().zip(shares) {
        let options = ConsumerOptions { credit, prefetch_bytes, ..options.clone() };
        match Driver::start(client, queue, options).await {
            Ok(source) => consumer.sources.push(source),
            Err(error) => {
                consumer.close().await;
                return Err(error);
            }
        }
    }
    Ok(consumer)
}

/// Divides a credit among shards. Each shard gets at least 1, so the sum can exceed `credit`. Credit that one shard
/// does not use is not moved to another.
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
