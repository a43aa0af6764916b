//! Reads a topic from one shard.

use super::{ReadFrom, ReadOptions, StoredMessage, decode_run};
use crate::client::Client;
use crate::error::CallError;
use crate::nodes::{Route, answer_within, is_final};
use quorate_types::Refusal;
use quorate_wire::v1;
use quorate_wire::v1::read_request::From;
use std::collections::VecDeque;
use tokio::time::Instant;
use tonic::Streaming;

/// Reads one shard's messages in offset order, and fails over to another node if necessary.
pub(super) struct ShardReader {
    client: Client,
    /// The request that resumes the read. Its limit is the number of messages that remain, or 0 for no limit.
    request: v1::ReadRequest,
    route: Route,
    stream: Option<Streaming<v1::ReadResponse>>,
    buffered: VecDeque<Result<StoredMessage, Refusal>>,
    /// Time of the first failure since the last response.
    failing_since: Option<Instant>,
    has_ended: bool,
}

impl ShardReader {
    /// Creates a reader. It sends no request until [`Self::next`] is called.
    pub(super) fn new(client: Client, topic: &str, options: &ReadOptions) -> Self {
        let from = match options.from {
            ReadFrom::Oldest => None,
            ReadFrom::Offset(offset) => Some(From::Offset(offset)),
            ReadFrom::Time(time) => Some(From::TimeMs(time.get())),
            ReadFrom::Newest(count) => Some(From::Newest(count)),
        };
        let request = v1::ReadRequest {
            vhost: client.vhost_name(),
            topic: topic.to_owned(),
            from,
            limit: options.limit.unwrap_or(0),
            linearizable: options.linearizable,
            key: options.key.clone(),
            shard: client.shard(),
        };
        let (route, buffered) = (client.nodes.route(), VecDeque::new());
        Self { client, request, route, stream: None, buffered, failing_since: None, has_ended: false }
    }

    /// Returns the next message, or `None` at the end. Cancel safe.
    ///
    /// An error does not end the reader: the next call tries again. `Reader::next` relies on this. If it is cancelled
    /// while switching to all shards after `WRONG_SHARD`, its next call must get that refusal again, not `None`.
    pub(super) async fn next(&mut self) -> Result<Option<StoredMessage>, CallError> {
        while self.buffered.is_empty() && !self.has_ended {
            if let Err(failure) = self.fill().await {
                self.recover(failure).await?;
            }
        }
        Ok(self.buffered.pop_front().transpose()?)
    }

    /// Receives the next response, opening the stream first if necessary.
    async fn fill(&mut self) -> Result<(), Refusal> {
        let (limit, timed_out) = (self.client.options.attempt_timeout, "the node did not answer in time");
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let mut reader = self.route.current().1.reader();
                let opened = answer_within(limit, reader.read(self.request.clone()), timed_out).await?;
                none.insert(opened.into_inner())
            }
        };
        match answer_within(limit, stream.message(), timed_out).await? {
            Some(response) => self.handle_response(response),
            None => self.has_ended = true,
        }
        Ok(())
    }

    fn handle_response(&mut self, response: v1::ReadResponse) {
        self.failing_since = None;
        self.route.backoff.reset();
        self.buffered.extend(response.runs.into_iter().flat_map(|run| decode_run(self.client.shard, run)));
        // If the stream breaks, the next one resumes here.
        self.request.from = Some(From::Offset(response.next_offset));
        if self.request.limit > 0 {
            self.request.limit = self.request.limit.saturating_sub(self.buffered.len() as u64);
            self.has_ended = self.request.limit == 0;
        }
    }

    async fn recover(&mut self, failure: Refusal) -> Result<(), CallError> {
        self.stream = None;
        if is_final(&failure) {
            return Err(failure.into());
        }
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        self.route.retry(failure, since, self.client.options.call_timeout).await
    }
}
