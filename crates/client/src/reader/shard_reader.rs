//! Reads a topic from one shard.

use super::{ReadFrom, ReadOptions, StoredMessage, decode_run, reader_client};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::CallError;
use crate::nodes::Route;
use quorate_types::{Kind, Reason, Refusal};
use quorate_wire::v1::read_request::From;
use quorate_wire::{leader_of, refusal_of, v1};
use std::collections::VecDeque;
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

/// Reads one shard's messages in offset order, and fails over to another node if necessary.
pub(super) struct ShardReader {
    client: Client,
    request: v1::ReadRequest,
    route: Route,
    backoff: Backoff,
    stream: Option<Streaming<v1::ReadResponse>>,
    buffered: VecDeque<Result<StoredMessage, Refusal>>,
    /// Number of messages that remain of the limit. `None`: no limit.
    remaining: Option<u64>,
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
            namespace: client.namespace_name(),
            topic: topic.to_owned(),
            from,
            limit: options.limit.unwrap_or(0),
            linearizable: options.linearizable,
            key: options.key.clone(),
            shard: client.shard(),
        };
        let (route, backoff) = (client.nodes.route(), client.backoff());
        Self {
            client,
            request,
            route,
            backoff,
            stream: None,
            buffered: VecDeque::new(),
            remaining: options.limit,
            failing_since: None,
            has_ended: options.limit == Some(0),
        }
    }

    /// Returns the next message, or `None` at the end and after an error. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<StoredMessage, CallError>> {
        loop {
            if let Some(message) = self.buffered.pop_front() {
                return Some(message.map_err(CallError::Refused));
            }
            if self.has_ended {
                return None;
            }
            if let Err((refusal, leader)) = self.fill().await {
                self.stream = None;
                if let Err(error) = self.back_off(refusal, leader.as_deref()).await {
                    self.has_ended = true;
                    return Some(Err(error));
                }
            }
        }
    }

    /// Receives the next response, opening the stream first if necessary.
    async fn fill(&mut self) -> Result<(), (Refusal, Option<String>)> {
        let to_failure = |status: tonic::Status| (refusal_of(&status), leader_of(&status).map(str::to_owned));
        let timed_out = |_| (Refusal::new(Reason::Unavailable, "the node did not answer in time"), None);
        let attempt_timeout = self.client.options.attempt_timeout;
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let Some((_, channel)) = self.route.current() else {
                    return Err((Refusal::new(Reason::Unavailable, "no node is known"), None));
                };
                let mut client = reader_client(channel);
                let opening = client.read(self.request.clone());
                none.insert(
                    timeout(attempt_timeout, opening)
                        .await
                        .map_err(timed_out)?
                        .map_err(to_failure)?
                        .into_inner(),
                )
            }
        };
        match timeout(attempt_timeout, stream.message()).await.map_err(timed_out)?.map_err(to_failure)? {
            Some(response) => self.handle_response(response),
            None => self.has_ended = true,
        }
        Ok(())
    }

    fn handle_response(&mut self, response: v1::ReadResponse) {
        self.failing_since = None;
        self.backoff.reset();
        let shard = self.client.shard();
        self.buffered.extend(response.runs.into_iter().flat_map(|run| decode_run(shard, run)));
        // If the stream breaks, the next one resumes here.
        self.request.from = Some(From::Offset(response.next_offset));
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.saturating_sub(self.buffered.len() as u64);
            self.request.limit = *remaining;
            self.has_ended = *remaining == 0;
        }
    }

    async fn back_off(&mut self, refusal: Refusal, leader: Option<&str>) -> Result<(), CallError> {
        if refusal.reason.kind() == Kind::Refused {
            return Err(CallError::Refused(refusal));
        }
        self.route.fail_over(leader);
        let delay = self.backoff.next_delay();
        let after = self.client.options.call_timeout;
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() + delay >= after {
            return Err(CallError::TimedOut { after, nodes: self.client.nodes.names(), last: refusal });
        }
        sleep(delay).await;
        Ok(())
    }
}
