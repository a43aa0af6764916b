//! [`Reader`] reads the retained messages of a topic without a queue.

use crate::client::Client;
use crate::error::CallError;
use crate::message::{Message, numbered};
use crate::nodes::Route;
use crate::resumable_stream::ResumableStream;
use bytes::Bytes;
use quorate_types::{Millis, Refusal};
use quorate_wire::v1;
use quorate_wire::v1::read_request::From;
use std::collections::VecDeque;

/// Where a [`Reader`] starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// At the oldest retained message.
    #[default]
    Oldest,
    /// At the first retained message at or after this offset.
    Offset(u64),
    /// At the first message stored at this time or later.
    Time(Millis),
    /// This many messages before the end.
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
    /// When the message was stored.
    pub timestamp: Millis,
    /// The message.
    pub message: Message,
}

/// Reads the messages of a topic in offset order, and fails over to another node if necessary.
///
/// The reader stops at the end that the topic had when the read started. After a failover, it stops at the end that the
/// topic had at the failover, so it can also return newer messages. A read of a compacted topic also returns newer messages
/// if older ones are removed during the read.
pub struct Reader {
    /// The request that resumes the read. Its limit is the number of messages that remain, or 0 for no limit.
    request: v1::ReadRequest,
    stream: ResumableStream<v1::ReadResponse>,
    buffered: VecDeque<Result<StoredMessage, Refusal>>,
    /// No further message will be added to `buffered`.
    has_ended: bool,
}

/// Decodes a run: consecutive messages of one topic. A malformed message does not affect the others.
pub(crate) fn decode_run(run: v1::Run) -> impl Iterator<Item = Result<StoredMessage, Refusal>> {
    let v1::Run { topic, first_offset, timestamp_ms, messages } = run;
    let timestamp = Millis::new(timestamp_ms);
    numbered(first_offset, messages).map(move |(offset, encoded)| match Message::decode(encoded) {
        Ok(message) => Ok(StoredMessage { offset, timestamp, message }),
        Err(error) => Err(Refusal::invalid(format!("offset {offset} of {topic}: {error}"))),
    })
}

impl Client {
    /// Creates a reader for a topic. It sends no request until [`Reader::next`] is called.
    #[must_use]
    pub fn read(&self, topic: &str, options: ReadOptions) -> Reader {
        let from = match options.from {
            ReadFrom::Oldest => None,
            ReadFrom::Offset(offset) => Some(From::Offset(offset)),
            ReadFrom::Time(time) => Some(From::TimeMs(time.get())),
            ReadFrom::Newest(count) => Some(From::Newest(count)),
        };
        let request = v1::ReadRequest {
            vhost: self.vhost_name(),
            topic: topic.to_owned(),
            from,
            limit: options.limit.unwrap_or(0),
            linearizable: options.linearizable,
            key: options.key,
        };

        Reader {
            request,
            stream: ResumableStream::new(self, self.options.attempt_timeout),
            buffered: VecDeque::new(),
            has_ended: options.limit == Some(0),
        }
    }
}

impl Reader {
    /// Returns the next message, or `None` at the end and after an error. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<StoredMessage, CallError>> {
        let result = self.fetch().await;
        if result.is_err() {
            self.has_ended = true;
            self.buffered.clear();
        }
        result.transpose()
    }

    async fn fetch(&mut self) -> Result<Option<StoredMessage>, CallError> {
        while self.buffered.is_empty() && !self.has_ended {
            if let Err(failure) = self.fill().await {
                self.stream.recover(failure).await?;
            }
        }
        Ok(self.buffered.pop_front().transpose()?)
    }

    /// Receives the next response, opening the stream first if necessary.
    async fn fill(&mut self) -> Result<(), Refusal> {
        let open = |route: &mut Route| {
            let mut reader = route.current().1.reader();
            let request = self.request.clone();
            async move { reader.read(request).await }
        };

        match self.stream.receive(open).await? {
            Some(response) => self.handle_response(response),
            None => self.has_ended = true,
        }
        Ok(())
    }

    fn handle_response(&mut self, response: v1::ReadResponse) {
        self.buffered.extend(response.runs.into_iter().flat_map(decode_run));
        // If the stream breaks, the next one resumes here.
        self.request.from = Some(From::Offset(response.next_offset));
        if self.request.limit > 0 {
            self.request.limit = self.request.limit.saturating_sub(self.buffered.len() as u64);
            self.has_ended = self.request.limit == 0;
        }
    }
}
