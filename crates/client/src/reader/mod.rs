//! [`Reader`] reads the retained messages of a topic without a queue.

mod shard_reader;

use crate::client::Client;
use crate::error::{CallError, is_refused};
use crate::message::{Message, numbered};
use bytes::Bytes;
use quorate_types::{Millis, Reason, Refusal};
use quorate_wire::v1;
use shard_reader::ShardReader;

/// Where a [`Reader`] starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// At the oldest retained message.
    #[default]
    Oldest,
    /// At the first retained message at or after this offset. Each shard has its own offsets, so a spread topic on
    /// several shards requires [`Client::on_shard`].
    Offset(u64),
    /// At the first message stored at this time or later.
    Time(Millis),
    /// This many messages before the end. For a spread topic, the count applies to each shard.
    Newest(u64),
}

/// Selects the messages that [`Client::read`] returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Where to start.
    pub from: ReadFrom,
    /// Maximum number of messages. `None`: read to the current end of the topic.
    pub limit: Option<u64>,
    /// Wait until the replica has applied everything that was confirmed before the call.
    pub linearizable: bool,
    /// Return only messages with exactly this key. `limit` counts matching messages, but `ReadFrom::Newest` counts all.
    pub key: Option<Bytes>,
}

/// A message with its location in a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// Offset of the message in its topic.
    pub offset: u64,
    /// The shard that the offset refers to, if a shard was selected or the reader merges several. Otherwise 0, even if
    /// the topic is stored on another shard.
    pub shard: u32,
    /// When the message was stored.
    pub timestamp: Millis,
    /// The message.
    pub message: Message,
}

/// Reads the messages of a topic in offset order, and fails over to another node if necessary.
///
/// A topic that is spread by key is read from all shards, unless the client has selected one. The shards' messages are
/// merged by timestamp, and each shard's messages stay in offset order.
///
/// The reader stops at the end that the topic had when the read started. After a failover, it stops at the end that the
/// topic had at the failover, so it can also return newer messages. A read of a compacted topic also returns newer messages
/// if older ones are removed during the read.
pub struct Reader {
    client: Client,
    topic: String,
    options: ReadOptions,
    /// One reader per shard, each with its next message if that has been fetched.
    shard_readers: Vec<(ShardReader, Option<StoredMessage>)>,
    /// Number of messages that were returned.
    count: u64,
    has_ended: bool,
}

/// Decodes a run: consecutive messages of one topic. A malformed message does not affect the others.
pub(crate) fn decode_run(
    shard: Option<u32>,
    run: v1::Run,
) -> impl Iterator<Item = Result<StoredMessage, Refusal>> {
    let v1::Run { topic, first_offset, timestamp_ms, messages } = run;
    let (timestamp, shard) = (Millis::new(timestamp_ms), shard.unwrap_or_default());
    numbered(first_offset, messages).map(move |(offset, encoded)| match Message::decode(encoded) {
        Ok(message) => Ok(StoredMessage { offset, shard, timestamp, message }),
        Err(error) => Err(Refusal::invalid(format!("offset {offset} of {topic}: {error}"))),
    })
}

impl Client {
    /// Creates a reader for a topic. It sends no request until [`Reader::next`] is called.
    #[must_use]
    pub fn read(&self, topic: &str, options: ReadOptions) -> Reader {
        let shard_readers = vec![(ShardReader::new(self.clone(), topic, &options), None)];
        Reader {
            client: self.clone(),
            topic: topic.to_owned(),
            options,
            shard_readers,
            count: 0,
            has_ended: false,
        }
    }
}

impl Reader {
    /// Returns the next message, or `None` at the end and after an error. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<StoredMessage, CallError>> {
        if self.has_ended || self.options.limit == Some(self.count) {
            return None;
        }
        let mut result = self.fetch().await;
        // `WRONG_SHARD` means that the topic is spread. Offsets are per shard, so a read from an offset cannot merge
        // shards, and returns the error.
        let may_merge = self.client.shard.is_none() && !matches!(self.options.from, ReadFrom::Offset(_));
        if self.count == 0 && may_merge && is_refused(&result, Reason::WrongShard) {
            result = self.read_all_shards().await;
        }
        self.has_ended = !matches!(result, Ok(Some(_)));
        self.count += u64::from(!self.has_ended);
        result.transpose()
    }

    /// Whether the reader merges the messages of several shards. This is known after the first call of [`Self::next`].
    #[must_use]
    pub fn merges_shards(&self) -> bool {
        self.shard_readers.len() > 1
    }

    /// Returns the oldest of the shards' next messages.
    async fn fetch(&mut self) -> Result<Option<StoredMessage>, CallError> {
        for (reader, next) in &mut self.shard_readers {
            if next.is_none() {
                *next = reader.next().await?;
            }
        }
        let time = |next: &Option<StoredMessage>| next.as_ref().map(|next| (next.timestamp, next.shard));
        let candidates = self.shard_readers.iter_mut().map(|(_, next)| next).filter(|next| next.is_some());
        Ok(candidates.min_by_key(|next| time(next)).and_then(Option::take))
    }

    /// Switches to reading all shards, and returns their oldest message.
    async fn read_all_shards(&mut self) -> Result<Option<StoredMessage>, CallError> {
        let shards = self.client.shard_clients().await?;
        let new_reader = |client| (ShardReader::new(client, &self.topic, &self.options), None);
        self.shard_readers = shards.into_iter().map(new_reader).collect();
        self.fetch().await
    }
}
