//! The leader's side of an append connection: it sends requests without waiting for the responses to earlier ones.

use super::append_connection::AppendConnection;
use super::client::{Client, RpcError, timeout_error, unreachable};
use super::heartbeat_route::Heartbeat;
use super::pacing::{Pacing, SentEntries};
use crate::codec::{self, AppendRequest, AppendResponse};
use crate::type_config::{Entry, Payload, RaftLogId};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use quorate_types::simulation;

use std::io;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

/// How often a busy stream looks up whether its follower has consumers. The lookup may visit all consumers of the virtual host.
const CONSUMER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long gRPC calls replace an append connection that has never carried a response.
const FALLBACK_TIME: Duration = Duration::from_secs(30);

/// The requests in flight to one follower.
pub(super) struct Pipeline {
    client: Client,
    connection: AppendConnection,
    has_input_ended: bool,
    has_received: bool,
    /// Number of requests that were sent and have no response yet.
    unanswered: usize,
    /// When the stream times out. Each frame restarts the timeout, and it applies only while requests are
    /// unanswered. openraft has no timeout of its own here, so a lost response would stop replication forever.
    deadline: Instant,
    heartbeats: mpsc::Receiver<Heartbeat>,
    /// Set while the oldest unanswered request is a heartbeat.
    heartbeat_answer: Option<oneshot::Sender<AppendResponse>>,
    pacing: Pacing,
    /// Whether requests may be delayed. They may not in the system group, or if a consumer waits on the follower's node.
    is_paced: bool,
    next_consumer_check: Instant,
}

impl Pipeline {
    pub(super) fn new(client: Client, connection: AppendConnection) -> Self {
        let Client { replica, target, .. } = &client;

        Self {
            pacing: Pacing::new(target.node, replica.appended.subscribe(), replica.read_indexes.subscribe()),
            heartbeats: client.heartbeat_route.connect(),
            heartbeat_answer: None,
            client,
            connection,
            has_input_ended: false,
            has_received: false,
            unanswered: 0,
            deadline: Instant::now(),
            is_paced: false,
            next_consumer_check: Instant::now(),
        }
    }

    /// Sends requests until a response arrives. Returns `None` when `input` has ended and all requests are answered.
    pub(super) async fn next_response(
        &mut self,
        input: &mut (impl Stream<Item = AppendRequest> + Unpin),
    ) -> Result<Option<AppendResponse>, RpcError> {
        let confirm_early_bug = simulation::bug_enabled("confirm before commit");

        while !self.has_input_ended || self.unanswered > 0 {
            let request = async {
                self.connection.writer.flush().await?;
                if self.is_paced {
                    self.pacing.wait().await;
                }
                io::Result::Ok(input.next().await)
            };

            tokio::select! {
                biased;
                frame = self.connection.reader.read() => {
                    let Some(response) = self.receive(frame.map_err(unreachable)?)? else { continue };
                    if !confirm_early_bug {
                        return Ok(Some(response));
                    }
                }
                () = sleep_until(self.deadline), if self.unanswered > 0 => return Err(self.time_out()),
                request = request, if !self.has_input_ended => {
                    let Some(request) = request.map_err(unreachable)? else {
                        self.has_input_ended = true;
                        continue;
                    };

                    self.queue(&request)?;
                    if confirm_early_bug {
                        return Ok(Some(Ok(last_log_id(&request))));
                    }
                }
                Some(heartbeat) = self.heartbeats.recv() => self.queue_if_idle(heartbeat),
            }
        }
        Ok(None)
    }

    /// If the network passes only the handshake, each new connection would stop replication for another timeout.
    fn time_out(&self) -> RpcError {
        if !self.has_received {
            let Client { replica, target, connect_after, .. } = &self.client;
            *connect_after.lock() = Some(Instant::now() + FALLBACK_TIME);
            tracing::warn!(group = %replica.group, peer = %target, "a new append connection is silent; using gRPC for {FALLBACK_TIME:?}");
        }

        timeout_error("an append")
    }

    pub(super) fn queue(&mut self, request: &AppendRequest) -> Result<(), RpcError> {
        self.client.check_not_purged(request)?;

        self.queue_frame(&codec::encode_append(request).into_parts().0);
        self.record_sent(&request.entries);

        if let Some(applicable) = last_log_id(request).min(request.leader_commit) {
            self.pacing.record_applicable(applicable.index);
        }
        Ok(())
    }

    fn queue_if_idle(&mut self, heartbeat: Heartbeat) {
        if self.unanswered == 0 {
            self.queue_frame(&[heartbeat.frame]);
            self.heartbeat_answer = Some(heartbeat.answer);
        }
    }

    fn queue_frame(&mut self, parts: &[Bytes]) {
        self.connection.writer.queue(parts);

        if self.unanswered == 0 {
            self.deadline = Instant::now() + self.client.replica.options.request_timeout;
        }
        self.unanswered += 1;
    }

    /// `None` for a report of progress, and for the answer to a heartbeat.
    fn receive(&mut self, frame: Bytes) -> Result<Option<AppendResponse>, RpcError> {
        self.has_received = true;
        self.deadline = Instant::now() + self.client.replica.options.request_timeout;
        if frame.is_empty() {
            return Ok(None);
        }

        let response = codec::decode_append_response(frame).map_err(unreachable)?;
        self.unanswered = self.unanswered.saturating_sub(1);

        if let Some(answer) = self.heartbeat_answer.take() {
            // The sender may have stopped waiting.
            drop(answer.send(response));
            return Ok(None);
        }

        self.client.check_for_lost_entries(&response);
        if let Ok(Some(matched)) = &response {
            self.pacing.record_acknowledged(matched.index, *self.client.replica.applied.borrow());
        }
        Ok(Some(response))
    }

    fn record_sent(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        let now = Instant::now();

        let mut sent = SentEntries { at: now, last_index: last.log_id.index, bytes: 0, has_messages: false };
        for entry in entries {
            if let Payload::Normal(data) = &entry.payload {
                sent.bytes += data.bytes.len();
                sent.has_messages |= data.has_block;
            }
        }
        self.pacing.record_sent(sent);

        // Replication must not wait for a slow entry.
        let Client { replica, target, .. } = &self.client;
        if now >= self.next_consumer_check
            && let Some(is_paced) = replica.try_read(|machine| {
                machine.vhost().is_some_and(|vhost| !vhost.has_consumers_on_node(target.node))
            })
        {
            self.is_paced = is_paced;
            self.next_consumer_check = now + CONSUMER_CHECK_INTERVAL;
        }
    }
}

/// The end of the follower's log after it has accepted a request.
fn last_log_id(request: &AppendRequest) -> Option<RaftLogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Peers;
    use crate::test_support::{CLUSTER, DeadNetwork, GROUP, isolated_node};
    use crate::type_config::{Vote, raft_log_id};
    use quorate_types::{LogId, Voter};
    use std::sync::Arc;

    fn empty_request_after(index: u64) -> AppendRequest {
        AppendRequest {
            vote: Vote::new_committed(1, Voter::from(1)),
            prev_log_id: Some(raft_log_id(LogId { term: 1, index })),
            entries: Vec::new(),
            leader_commit: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stream_fails_once_the_entries_that_its_follower_needs_are_purged() {
        let me = Voter::from(1);
        let registry = isolated_node(me).await;
        let group = registry.start_group(GROUP, None).await.unwrap();

        let peers = Arc::new(Peers::new(me, CLUSTER, Arc::new(DeadNetwork), Default::default()));
        let client = Client::new(&peers, group.replica(), Voter::from(2));
        let connection = AppendConnection::try_open(&client).await.unwrap();
        let mut pipeline = Pipeline::new(client, connection);
        pipeline.queue(&empty_request_after(4)).unwrap();

        group.replica().storage.purge(LogId { term: 1, index: 5 }).await.unwrap();

        assert!(pipeline.queue(&empty_request_after(5)).is_ok(), "this follower needs no purged entry");
        let error = pipeline.queue(&empty_request_after(4)).unwrap_err();
        assert!(error.to_string().contains("needs a snapshot"), "{error}");
    }
}
