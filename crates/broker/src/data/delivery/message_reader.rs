//! Reads a range of a topic as runs of messages, for consumers, reads of a topic and the leader's backfill.
//!
//! Dead letters and forwarded messages get headers that describe their origin. Payloads are read from entry
//! blocks.

use super::{BlockReader, MessageSource, origin_headers};
use crate::message::amqp_properties;
use crate::net::Admission;
use bytes::Bytes;
use quorate_machine::{BlockSlice, Death, Provenance, block};
use quorate_types::{QueueName, Reason, Refusal, TopicId, simulation};
use quorate_wire::v1;
use std::collections::VecDeque;
use std::sync::Arc;

/// Consecutive messages of a topic that were written together.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageRun {
    /// Offset of the first message in the topic that was read. It can differ from `run.first_offset`, see
    /// [`MessageReader::for_consumer`].
    pub first: u64,
    /// The messages in the form that is sent to the client.
    pub run: v1::Run,
    /// Total encoded size of the messages, in bytes.
    pub bytes: usize,
    /// For dead-lettered or forwarded messages: where they were first stored, and their deaths.
    pub(crate) provenance: Option<Box<Provenance>>,
}

impl MessageRun {
    /// Offset after the last message.
    pub fn end(&self) -> u64 {
        self.first + self.run.messages.len() as u64
    }

    /// The topic to which the messages were published or last dead-lettered, before any forwarding.
    pub fn addressed_topic(&self) -> &str {
        let Some(origin) = &self.provenance else { return &self.run.topic };
        origin.death().map_or(&origin.topic, |death| &death.next_address.topic).as_str()
    }

    /// The deaths of dead letters, newest first. Empty for other messages.
    pub fn deaths(&self) -> &[Death] {
        self.provenance.as_ref().map_or(&[], |origin| &origin.deaths)
    }
}

/// The form in which a reader returns messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageForm {
    /// As gRPC clients see them, with their decoded AMQP headers, and headers that describe their origin.
    Grpc,
    /// The stored bytes. Only `x-delay` changes, [after its delay](Provenance::is_after_delay).
    Stored,
}

/// Reads messages of one group, for one client call or background task.
pub(crate) struct MessageReader {
    reader: BlockReader,
    queue: Option<QueueName>,
    form: MessageForm,
}

/// The result of one [`MessageReader::read`].
#[derive(Debug, Default)]
pub(crate) struct ReadResult {
    /// Messages, in order of offset.
    pub(crate) runs: Vec<MessageRun>,
    /// The offset at which to continue reading. Requested messages before it that are not in `runs` are no longer
    /// retained.
    pub(crate) end: u64,
}

impl MessageReader {
    /// Creates a reader for the messages of a replica.
    pub(crate) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self { reader: BlockReader::new(messages), queue: None, form: MessageForm::Grpc }
    }

    /// Makes the reader return the stored bytes.
    pub(crate) fn in_stored_form(self) -> Self {
        Self { form: MessageForm::Stored, ..self }
    }

    /// Applies the limit on concurrent disk reads of a connection's user.
    pub(crate) fn for_client(mut self, admission: Arc<Admission>) -> Self {
        self.reader.admission = Some(admission);
        self
    }

    /// Frees the memory and the read permit of the last reads. Call this whenever a response is complete, because the
    /// client may be slow to read it.
    pub(crate) fn release(&mut self) {
        self.reader.release();
    }

    /// Makes the reader serve a consumer of `queue`.
    ///
    /// In [`MessageForm::Grpc`], messages that this queue dead-lettered and that are delivered to it again appear
    /// with their original topic, offset and timestamp, and without dead-letter headers.
    pub(crate) fn for_consumer(self, queue: QueueName, form: MessageForm) -> Self {
        Self { queue: Some(queue), form, ..self }
    }

    /// Reads the retained messages in `offset..offset + count`. Stops early at `bytes_max`, but always returns the
    /// first message.
    ///
    /// # Errors
    /// The replica's refusal if a block cannot be read. `UNAVAILABLE` if a retained message is missing, as it can be while the
    /// replica installs a snapshot.
    pub(crate) async fn read(
        &mut self,
        topic: TopicId,
        offset: u64,
        count: u64,
        bytes_max: usize,
    ) -> Result<ReadResult, Refusal> {
        let mut result = ReadResult { runs: Vec::new(), end: offset.saturating_add(count) };
        let Some((name, mut slices)) = self.locate(topic, offset, result.end) else { return Ok(result) };
        let (mut remaining_bytes, mut last_missing) = (bytes_max, None);
        while let Some(slice) = slices.pop_front() {
            let Some(mut message_run) = self.read_run(&name, &slice).await? else {
                if simulation::bug_enabled("a damaged entry is skipped") {
                    continue;
                }

                // The block may have been rewritten into another entry since it was located. Locate it again, once.
                if last_missing.replace((slice.index, slice.offset)) == Some((slice.index, slice.offset)) {
                    let text = format!(
                        "this node does not have message {} of topic {name} now: try again, or use another node",
                        slice.offset
                    );
                    return Err(Refusal::new(Reason::Unavailable, text));
                }
                (_, slices) = self.locate(topic, slice.offset, result.end).unwrap_or_default();
                continue;
            };
            let fitting_count =
                count_fitting(&message_run.run.messages, remaining_bytes, result.runs.is_empty());
            let is_complete = fitting_count == message_run.run.messages.len();
            if !is_complete {
                message_run.run.messages.truncate(fitting_count);
                message_run.bytes = message_run.run.messages.iter().map(Bytes::len).sum();
                result.end = message_run.end();
            }
            remaining_bytes = remaining_bytes.saturating_sub(message_run.bytes);
            if fitting_count > 0 {
                result.runs.push(message_run);
            }
            if !is_complete {
                break;
            }
        }
        Ok(result)
    }

    /// Reads the first messages of a slice, at least one, and removes them from it. The topic need not retain them. `None` if the log
    /// no longer has them.
    ///
    /// # Errors
    /// The replica's refusal if the block cannot be read.
    pub(crate) async fn take_from(
        &mut self,
        topic: &str,
        slice: &mut BlockSlice,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Option<v1::Run>, Refusal> {
        let Some(mut messages) = self.reader.bodies(slice).await? else { return Ok(None) };
        messages.truncate(count_fitting(&messages, bytes_max, true).min(count_max));

        let count = u32::try_from(messages.len()).unwrap_or(slice.count);
        let bytes = block::fragment_bytes(messages.len(), messages.iter().map(Bytes::len).sum());
        let run = self.convert(topic, slice, messages).run;

        // The placeholder of a lost message can be larger than the message was.
        slice.advance(count, u32::try_from(bytes).unwrap_or(u32::MAX).min(slice.bytes));
        Ok(Some(run))
    }

    /// Gives redriven messages the topic and routing key with which they first reached the consumer's queue.
    pub(crate) fn restore_address(&self, run: &mut MessageRun) {
        if let Some((provenance, queue)) = run.provenance.as_mut().zip(self.queue.as_ref()) {
            provenance.restore_address(queue);
        }
    }

    /// Returns the topic's name and the block slices that hold its messages in `offset..end`.
    fn locate(&self, topic: TopicId, offset: u64, end: u64) -> Option<(Arc<str>, VecDeque<BlockSlice>)> {
        let locations = self.reader.messages.locate(topic, offset, end.saturating_sub(offset));
        Some((locations.topic?, locations.slices.into()))
    }

    async fn read_run(&mut self, topic: &str, slice: &BlockSlice) -> Result<Option<MessageRun>, Refusal> {
        let messages = self.reader.bodies(slice).await?;

        Ok(messages.map(|messages| self.convert(topic, slice, messages)))
    }

    /// `messages` are the first of `slice`.
    fn convert(&self, topic: &str, slice: &BlockSlice, messages: Vec<Bytes>) -> MessageRun {
        let mut run = v1::Run {
            topic: topic.to_owned(),
            first_offset: slice.offset,
            timestamp_ms: slice.timestamp.get(),
            messages,
        };

        if slice.provenance.as_ref().is_some_and(|provenance| provenance.is_after_delay) {
            run.messages.iter_mut().for_each(amqp_properties::negate_delay);
        }
        if self.form == MessageForm::Grpc {
            self.convert_for_grpc(&mut run, slice);
        }

        let bytes = run.messages.iter().map(Bytes::len).sum();
        MessageRun { first: slice.offset, run, bytes, provenance: slice.provenance.clone() }
    }

    fn convert_for_grpc(&self, run: &mut v1::Run, slice: &BlockSlice) {
        run.messages.iter_mut().for_each(quorate_wire::remove_amqp10);

        let death = slice.provenance.as_deref().and_then(Provenance::death);
        let is_own_dead_letter = death.is_some_and(|death| Some(&death.queue) == self.queue.as_ref());

        if let Some(origin) = slice.provenance.as_deref().filter(|_| death.is_some() && !is_own_dead_letter) {
            run.messages.iter_mut().for_each(|message| amqp_properties::add_deaths(message, &origin.deaths));
        }
        run.messages.iter_mut().for_each(amqp_properties::append_headers);

        let Some(origin) = slice.provenance.as_deref() else { return };
        if is_own_dead_letter {
            run.topic = origin.topic.to_string();
            run.first_offset = origin.offset;
            run.timestamp_ms = origin.stored.get();
        } else {
            origin_headers::append(&mut run.messages, slice);
        }
    }
}

/// Returns how many of the messages fit into `bytes_max`. If `is_first_run` is true, the result is at least one.
fn count_fitting(messages: &[Bytes], bytes_max: usize, is_first_run: bool) -> usize {
    let mut bytes = 0;
    let first_excess = messages.iter().position(|message| {
        bytes += message.len();
        bytes > bytes_max
    });
    first_excess.map_or(messages.len(), |index| if is_first_run { index.max(1) } else { index })
}

#[cfg(test)]
#[path = "message_reader_tests.rs"]
mod tests;
