//! `quorate.v1.Reader`: reads the retained messages of a topic from the local replica, without a subscription.
//!
//! A read proceeds in *scans*. Each scan covers a *window* of offsets and returns *runs* of consecutive messages.
//! Deleted messages leave *gaps* in the offsets.

mod inspect;

use super::admission;
use crate::data::delivery::{MessageReader, MessageRun};
use crate::data::gateway::{Gateway, LocalGroup, ShardLocation};
use crate::net::Admission;
use bytes::Bytes;
use futures::stream::BoxStream;
use quorate_machine::{OpError, TopicView, WrongShard};
use quorate_types::{Millis, Reason, Refusal, TopicId};
use quorate_wire as wire;
use quorate_wire::MessageView;
use quorate_wire::v1::{self, read_request::From, reader_server::Reader};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// Limits of one response, in bytes and messages.
pub(crate) const RESPONSE_BYTES_MAX: usize = 1 << 20;
const RESPONSE_MESSAGES_MAX: u64 = 1_000;
/// Maximum number of offsets that one scan covers while skipping deleted messages. The offsets after the gap may be
/// dense again, and all messages found are collected under the replica's lock.
const WINDOW_MAX: u64 = 1 << 16;
/// After this many scans (of up to 1 MiB each) without a message with the requested key, an empty response reports the
/// progress.
const EMPTY_SCANS_MAX: u32 = 16;

/// Implements `quorate.v1.Reader`.
#[derive(Clone)]
pub(crate) struct ReaderService {
    gateway: Gateway,
}

impl ReaderService {
    /// Creates a service that reads the replicas on the gateway's node.
    pub(crate) fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    pub(crate) fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Looks up a topic on the local replica. First waits for the replica to apply all confirmed entries if
    /// `linearizable` is set, if the topic is not found, or if `is_ahead` says that the request is ahead of the
    /// replica.
    pub(crate) async fn topic(
        &self,
        (namespace, shard, topic): (&str, Option<u32>, &str),
        linearizable: bool,
        is_ahead: impl Fn(&TopicView) -> bool,
    ) -> Result<(LocalGroup, TopicView), Refusal> {
        let topic = wire::topic(topic)?;
        // The futures are boxed because they nest too deeply for the compiler to compute their size.
        let location = self.gateway.shard_of_topic(namespace, shard, &topic).await?;
        let local_group = Box::pin(self.replica(location, linearizable)).await?;
        let lookup =
            |local_group: &LocalGroup| local_group.group.read(|m| m.shard().and_then(|s| s.topic(&topic)));
        let check_shard_named = |view: TopicView| match view.config.spread_by_key && shard.is_none() {
            true if location.place.shards.is_sharded() => {
                let text = format!("topic {topic} is spread over all shards: name a shard");
                Err(Refusal::new(Reason::WrongShard, text))
            }
            _ => Ok(view),
        };
        if let Some(view) = lookup(&local_group).filter(|view| !is_ahead(view)) {
            return Ok((local_group, check_shard_named(view)?));
        }
        // Catch up before refusing an unknown topic or offset. This replica may lag behind the one on which the client
        // saw it.
        self.gateway.current_replica(local_group.group.id(), self.gateway.deadline()).await?;
        let view = lookup(&local_group).ok_or_else(|| {
            let shard = location.place.shard;
            if location.place.is_home_of(topic.as_str()) {
                OpError::TopicNotFound(topic.to_string())
            } else {
                let (home, shards) =
                    (location.place.shards.home_shard(topic.as_str()), location.place.shards.count());
                WrongShard::Topic { topic: topic.to_string(), shard, home, shards }.into()
            }
        })?;
        Ok((local_group, check_shard_named(view)?))
    }

    /// The local replica of a shard. If `linearizable` is set, first waits for it to apply all confirmed entries.
    pub(crate) async fn replica(
        &self,
        location: ShardLocation,
        linearizable: bool,
    ) -> Result<LocalGroup, Refusal> {
        let group = location.group;
        let local_group = self.gateway.serving_group(group)?;
        if linearizable {
            self.gateway.current_replica(group, self.gateway.deadline()).await?;
        }
        Ok(local_group)
    }

    async fn begin(
        &self,
        request: v1::ReadRequest,
        admission: Option<Arc<Admission>>,
    ) -> Result<ReadCursor, Refusal> {
        let is_ahead = |view: &TopicView| matches!(request.from, Some(From::Offset(offset)) if offset > view.next_offset);
        let names = (request.namespace.as_str(), request.shard, request.topic.as_str());
        let (local_group, view) = Box::pin(self.topic(names, request.linearizable, is_ahead)).await?;
        let next = start(&local_group, &view, request.from)?;
        let remaining = if request.limit == 0 { u64::MAX } else { request.limit };
        Ok(ReadCursor {
            reader: MessageReader::new(local_group.delivery.replica()).for_client(admission),
            gateway: self.gateway.clone(),
            topic: view.id,
            next,
            end: view.next_offset,
            remaining,
            key: request.key,
            window: RESPONSE_MESSAGES_MAX,
        })
    }
}

pub(crate) fn beyond_end(offset: u64, topic: &TopicView) -> Refusal {
    OpError::OffsetBeyondEnd { topic: topic.name.clone(), offset, next: topic.next_offset }.into()
}

/// The first offset to read.
fn start(local_group: &LocalGroup, topic: &TopicView, from: Option<From>) -> Result<u64, Refusal> {
    match from {
        None => Ok(topic.first_offset),
        Some(From::Offset(offset)) if offset > topic.next_offset => Err(beyond_end(offset, topic)),
        Some(From::Offset(offset)) => Ok(offset.max(topic.first_offset)),
        Some(From::TimeMs(time)) => {
            let find_offset =
                |m: &quorate_machine::Machine| m.shard().map(|s| s.offset_at(topic.id, Millis::new(time)));
            Ok(local_group.group.read(find_offset).unwrap_or(topic.next_offset))
        }
        Some(From::Newest(count)) => {
            let find_offset =
                |m: &quorate_machine::Machine| m.shard().map(|s| s.offset_of_newest(topic.id, count));
            Ok(local_group.group.read(find_offset).unwrap_or(topic.next_offset))
        }
    }
}

/// The state of one `Read` call.
struct ReadCursor {
    reader: MessageReader,
    gateway: Gateway,
    topic: TopicId,
    /// The next offset to scan.
    next: u64,
    /// The topic's next offset when the call began. The read stops there.
    end: u64,
    /// Number of messages that may still be sent.
    remaining: u64,
    /// If set, only messages with this key are sent.
    key: Option<Bytes>,
    /// Number of offsets that the next scan covers. It doubles while scans find nothing, so that long gaps are skipped
    /// quickly.
    window: u64,
}

impl ReadCursor {
    /// Returns the next response, or `None` when the read is complete.
    async fn response(&mut self) -> Result<Option<v1::ReadResponse>, Refusal> {
        let mut scans = 0;
        while self.next < self.end && self.remaining > 0 {
            if self.gateway.is_draining() {
                return Err(Refusal::new(
                    Reason::Unavailable,
                    "the node is stopping: continue on another node",
                ));
            }
            let count = self.window.min(self.end - self.next).min(self.remaining.max(self.gap_window()));
            let mut scan = self.reader.read(self.topic, self.next, count, RESPONSE_BYTES_MAX).await?;
            self.next = scan.end;
            if scan.runs.is_empty() {
                self.window = self.window.saturating_mul(2).min(WINDOW_MAX);
                // Yield, so that a long gap does not starve other tasks.
                tokio::task::yield_now().await;
                continue;
            }
            self.window = RESPONSE_MESSAGES_MAX;
            if let Some(key) = &self.key {
                scan.runs =
                    scan.runs.into_iter().flat_map(|message_run| filter_by_key(message_run, key)).collect();
                scans += 1;
                if scan.runs.is_empty() && scans < EMPTY_SCANS_MAX {
                    tokio::task::yield_now().await;
                    continue;
                }
            }
            let mut runs = Vec::with_capacity(scan.runs.len());
            for mut message_run in scan.runs.drain(..) {
                let take = (message_run.run.messages.len() as u64).min(self.remaining);
                if take == 0 {
                    break;
                }
                message_run.run.messages.truncate(usize::try_from(take).unwrap_or(usize::MAX));
                self.remaining -= take;
                if self.remaining == 0 {
                    self.next = message_run.end();
                }
                self.gateway.metrics().read(take);
                runs.push(message_run.run);
            }
            return Ok(Some(v1::ReadResponse { runs, next_offset: self.next }));
        }
        Ok(None)
    }

    /// The scan width inside a gap, or 0 outside one. The request's limit counts messages, not offsets, so a scan over
    /// a gap may exceed it.
    fn gap_window(&self) -> u64 {
        if self.window > RESPONSE_MESSAGES_MAX { self.window } else { 0 }
    }
}

/// Splits a run into the sub-runs whose messages have this key.
fn filter_by_key(message_run: MessageRun, key: &[u8]) -> Vec<MessageRun> {
    let mut parts: Vec<MessageRun> = Vec::new();
    let MessageRun { run, routed_by, .. } = message_run;
    let v1::Run { topic, first_offset, timestamp_ms, messages } = run;
    for (offset, message) in (first_offset..).zip(messages) {
        // Parsing cannot fail: messages are validated when they are published.
        if MessageView::parse(&message).ok().is_none_or(|view| view.key != key) {
            continue;
        }
        let bytes = message.len();
        match parts.last_mut().filter(|part| part.end() == offset) {
            Some(part) => {
                part.bytes += bytes;
                part.run.messages.push(message);
            }
            None => {
                let run = v1::Run {
                    topic: topic.clone(),
                    first_offset: offset,
                    timestamp_ms,
                    messages: vec![message],
                };
                parts.push(MessageRun { first: run.first_offset, run, bytes, routed_by: routed_by.clone() });
            }
        }
    }
    parts
}

#[tonic::async_trait]
impl Reader for ReaderService {
    type ReadStream = BoxStream<'static, Result<v1::ReadResponse, Status>>;

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let admission = admission(&request);
        let cursor =
            self.begin(request.into_inner(), admission).await.map_err(|r| self.gateway.status(&r))?;
        let responses = futures::stream::unfold(Some(cursor), |cursor| async move {
            let mut cursor = cursor?;
            match cursor.response().await {
                Ok(Some(response)) => Some((Ok(response), Some(cursor))),
                Ok(None) => None,
                Err(refusal) => {
                    let status = cursor.gateway.status(&refusal);
                    Some((Err(status), None))
                }
            }
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn peek(&self, request: Request<v1::PeekRequest>) -> Result<Response<v1::PeekResponse>, Status> {
        let admission = admission(&request);
        let peeked = self.handle_peek(request.into_inner(), admission).await;
        peeked.map(Response::new).map_err(|r| self.gateway.status(&r))
    }

    async fn trace(&self, request: Request<v1::TraceRequest>) -> Result<Response<v1::TraceResponse>, Status> {
        let admission = admission(&request);
        let traced = self.handle_trace(request.into_inner(), admission).await;
        traced.map(Response::new).map_err(|r| self.gateway.status(&r))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn key_filter_preserves_offsets() {
        let message = |key: &'static str| {
            let message = v1::Message { key: Bytes::from_static(key.as_bytes()), ..Default::default() };
            Bytes::from(message.encode_to_vec())
        };
        let messages: Vec<Bytes> = ["a", "b", "b", "", "b"].map(message).into();
        let bytes = messages.iter().map(Bytes::len).sum();
        let run = v1::Run { topic: "t".to_owned(), first_offset: 10, timestamp_ms: 5, messages };
        let message_run = MessageRun { first: run.first_offset, run, bytes, routed_by: None };
        let found = |key: &str| {
            let parts = filter_by_key(message_run.clone(), key.as_bytes());
            parts.iter().map(|part| (part.first(), part.end(), part.bytes)).collect::<Vec<_>>()
        };
        assert_eq!(found("b"), [(11, 13, 6), (14, 15, 3)]);
        assert_eq!(found(""), [(13, 14, 0)]);
        assert_eq!(found("c"), []);
    }
}
