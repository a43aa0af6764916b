//! `quorate.v1.Reader`: reads the retained messages of a topic from the local replica, without a queue.
//!
//! A read proceeds in *scans*. Each scan covers a range of offsets and returns *runs* of consecutive messages.
//! Deleted messages leave *gaps* in the offsets.

pub(crate) mod inspect;
mod routes;
mod story;
pub(crate) mod tail;
pub(crate) mod trace;

use crate::admin::Responses;
use crate::cluster::serving::Serving;
use crate::data::delivery::{MessageReader, MessageRun};
use crate::data::gateway::{Gateway, LocalGroup};
use crate::net::Admission;
use crate::observe::metrics::DataMetrics;
use bytes::Bytes;
use futures::stream::try_unfold;
use quorate_machine::{OpError, TopicView, VhostState};
use quorate_types::{GroupId, Millis, Reason, Refusal, TopicId, TopicName};
use quorate_wire::v1::read_request::From;
use quorate_wire::{self as wire, MessageView, v1};
use std::sync::Arc;

/// Maximum size of the messages in one response. A single larger message is still sent.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Number of offsets that a normal scan covers. The scan that ends a gap is wider, and can return more messages.
const RESPONSE_MESSAGES_MAX: u64 = 1_000;
/// After this many scans (of up to 1 MiB each) without a message with the requested key, an empty response reports the
/// progress.
const EMPTY_SCANS_MAX: u32 = 16;

/// Looks up a topic on the local replica. First waits for the replica to apply all confirmed entries if
/// `linearizable` is set, if the topic is not found, or if `is_ahead` says that the request is ahead of the
/// replica.
async fn find_topic(
    gateway: &Gateway,
    vhost: &str,
    topic: &str,
    linearizable: bool,
    is_ahead: impl Fn(&TopicView) -> bool,
) -> Result<(LocalGroup, TopicView), Refusal> {
    let topic = wire::topic(topic)?;
    let group = gateway.group_of(vhost).await?;
    // Boxed, because the futures nest too deeply for the compiler to compute their size.
    let local_group = Box::pin(replica(gateway, group, linearizable)).await?;

    let lookup = || local_group.group.read(|m| m.vhost().and_then(|s| s.topic(&topic)));
    let mut view = lookup().filter(|view| !is_ahead(view));
    if view.is_none() {
        // Catch up before refusing an unknown topic or offset. This replica may lag behind the one on which the
        // client saw it.
        gateway.caught_up_replica(group, gateway.deadline()).await?;
        view = lookup();
    }

    let view = view.ok_or_else(|| OpError::TopicNotFound(topic.to_string()))?;
    Ok((local_group, view))
}

/// The local replica of a virtual host. If `linearizable` is set, first waits for it to apply all confirmed entries.
async fn replica(gateway: &Gateway, group: GroupId, linearizable: bool) -> Result<LocalGroup, Refusal> {
    let local_group = gateway.serving_group(group)?;
    if linearizable {
        gateway.caught_up_replica(group, gateway.deadline()).await?;
    }
    Ok(local_group)
}

/// Streams the retained messages of a topic, up to the offset that was its end when the call began. The read of a
/// compacted topic may go further: see [`ReadCursor::include_replacements`].
pub(crate) async fn read(
    gateway: &Gateway,
    serving: &Serving,
    metrics: &DataMetrics,
    request: &v1::ReadRequest,
    admission: Arc<Admission>,
) -> Result<Responses<v1::ReadResponse>, Refusal> {
    let is_ahead =
        |view: &TopicView| matches!(request.from, Some(From::Offset(offset)) if offset > view.next_offset);
    let (local_group, view) =
        Box::pin(find_topic(gateway, &request.vhost, &request.topic, request.linearizable, is_ahead)).await?;
    let cursor = ReadCursor {
        next: start(&local_group, &view, request.from)?,
        reader: MessageReader::new(local_group.delivery.replica()).for_client(admission),
        serving: serving.clone(),
        metrics: metrics.clone(),
        topic: view.id,
        compacted: view
            .config
            .compacted
            .then(|| CompactedTopic { removed: removed(&view), name: view.name.clone() }),
        local_group,
        end: view.next_offset,
        remaining: if request.limit == 0 { u64::MAX } else { request.limit },
        key: request.key.clone(),
    };
    Ok(Box::pin(try_unfold(cursor, |mut cursor| async move {
        // tonic sends the previous response when this stream is pending, and does not poll it again until the client
        // reads. Yield, so that this pause happens here and not during a disk read, when the stream holds one of its
        // user's few read permits.
        tokio::task::yield_now().await;
        let response = cursor.response().await?;
        Ok(response.map(|response| (response, cursor)))
    })))
}

fn beyond_end(offset: u64, topic: &TopicView) -> Refusal {
    OpError::OffsetBeyondEnd { topic: topic.name.clone(), offset, next: topic.next_offset }.into()
}

/// The first offset to read.
fn start(local_group: &LocalGroup, topic: &TopicView, from: Option<From>) -> Result<u64, Refusal> {
    let find = |offset: &dyn Fn(&VhostState) -> u64| {
        local_group.group.read(|machine| machine.vhost().map_or(topic.next_offset, offset))
    };
    match from {
        None => Ok(topic.first_offset),
        Some(From::Offset(offset)) if offset > topic.next_offset => Err(beyond_end(offset, topic)),
        Some(From::Offset(offset)) => Ok(offset.max(topic.first_offset)),
        Some(From::TimeMs(time)) => Ok(find(&|state| state.offset_at(topic.id, Millis::new(time)))),
        Some(From::Newest(count)) => Ok(find(&|state| state.offset_of_newest(topic.id, count))),
    }
}

/// The state of one `Read` call.
struct ReadCursor {
    reader: MessageReader,
    serving: Serving,
    metrics: DataMetrics,
    local_group: LocalGroup,
    topic: TopicId,
    /// The next offset to scan.
    next: u64,
    /// The read stops at this offset. It is the topic's next offset when the call began, unless the topic is compacted.
    end: u64,
    compacted: Option<CompactedTopic>,
    /// Number of messages that may still be sent.
    remaining: u64,
    /// If set, only messages with this key are sent.
    key: Option<Bytes>,
}

/// Lets a read of a compacted topic detect that messages were removed.
struct CompactedTopic {
    name: TopicName,
    /// The number of removed messages when [`ReadCursor::end`] was set.
    removed: u64,
}

/// The number of messages that a topic no longer retains.
fn removed(topic: &TopicView) -> u64 {
    topic.next_offset.saturating_sub(topic.messages)
}

impl ReadCursor {
    /// Moves the end of the read to the end of a compacted topic if messages were removed. A removed message may have been
    /// replaced by one beyond the old end, and the read would then miss that key entirely.
    fn include_replacements(&mut self) {
        let Some(compacted) = &mut self.compacted else { return };
        let view = self.local_group.group.read(|machine| machine.vhost()?.topic(&compacted.name));
        if let Some(view) = view.filter(|view| view.id == self.topic && removed(view) != compacted.removed) {
            (self.end, compacted.removed) = (view.next_offset, removed(&view));
        }
    }

    /// Removes the cancelled messages from the runs of a scan that has ended at `end`.
    fn without_cancelled(&self, runs: Vec<MessageRun>, end: u64) -> Vec<MessageRun> {
        let find = |state: &VhostState| state.cancelled_offsets(self.topic, self.next..end);
        let cancelled = self.local_group.group.read(|machine| machine.vhost().map(find)).unwrap_or_default();
        if cancelled.is_empty() {
            return runs;
        }

        runs.into_iter().flat_map(|run| filter_run(run, |offset, _| !cancelled.contains(&offset))).collect()
    }

    /// Returns the next response, or `None` when the read is complete.
    async fn response(&mut self) -> Result<Option<v1::ReadResponse>, Refusal> {
        let mut scans = 0;
        while self.next < self.end && self.remaining > 0 {
            if self.serving.is_draining() {
                let text = "the node is stopping: continue on another node";
                return Err(Refusal::new(Reason::Unavailable, text));
            }
            // Checking before the scan lets it reach the current end, so that the check after it rarely extends the read.
            self.include_replacements();
            let count = self.scan_width().min(self.end - self.next);
            let mut scan = self.reader.read(self.topic, self.next, count, RESPONSE_BYTES_MAX).await?;
            self.reader.release();
            self.include_replacements();
            scan.runs = self.without_cancelled(scan.runs, scan.end);
            self.next = scan.end;
            if scan.runs.is_empty() {
                let stored = self
                    .local_group
                    .group
                    .read(|machine| machine.vhost()?.next_stored_offset(self.topic, self.next));
                self.next = stored.unwrap_or(self.end).min(self.end);
                // Yield, so that a long gap does not starve other tasks.
                tokio::task::yield_now().await;
                continue;
            }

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
                self.metrics.read_messages.inc_by(take);
                runs.push(message_run.run);
            }
            return Ok(Some(v1::ReadResponse { runs, next_offset: self.next }));
        }
        Ok(None)
    }

    /// Number of offsets that the next scan may cover. The request's limit counts returned messages, so it does not narrow a
    /// scan that skips other keys.
    fn scan_width(&self) -> u64 {
        if self.key.is_some() { RESPONSE_MESSAGES_MAX } else { RESPONSE_MESSAGES_MAX.min(self.remaining) }
    }
}

/// Splits a run into the sub-runs whose messages have this key.
fn filter_by_key(message_run: MessageRun, key: &[u8]) -> Vec<MessageRun> {
    // Parsing cannot fail: messages are validated when they are published.
    filter_run(message_run, |_, message| MessageView::parse(message).is_ok_and(|view| view.key == key))
}

/// Splits a run into the sub-runs whose messages are wanted. `is_wanted` gets the offset and the encoded message.
fn filter_run(message_run: MessageRun, is_wanted: impl Fn(u64, &Bytes) -> bool) -> Vec<MessageRun> {
    let mut parts: Vec<MessageRun> = Vec::new();
    let MessageRun { run, provenance, .. } = message_run;
    let v1::Run { topic, first_offset, timestamp_ms, messages } = run;
    for (offset, message) in (first_offset..).zip(messages) {
        if !is_wanted(offset, &message) {
            continue;
        }
        let bytes = message.len();
        match parts.last_mut().filter(|part| part.end() == offset) {
            Some(part) => {
                part.bytes += bytes;
                part.run.messages.push(message);
            }
            None => {
                let messages = vec![message];
                let run = v1::Run { topic: topic.clone(), first_offset: offset, timestamp_ms, messages };
                parts.push(MessageRun {
                    first: run.first_offset,
                    run,
                    bytes,
                    provenance: provenance.clone(),
                });
            }
        }
    }
    parts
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
        let message_run = MessageRun { first: run.first_offset, run, bytes, provenance: None };
        let found = |key: &str| {
            let parts = filter_by_key(message_run.clone(), key.as_bytes());
            parts.iter().map(|part| (part.first, part.end(), part.bytes)).collect::<Vec<_>>()
        };
        assert_eq!(found("b"), [(11, 13, 6), (14, 15, 3)]);
        assert_eq!(found(""), [(13, 14, 0)]);
        assert_eq!(found("c"), []);
    }
}
