//! [`Move`]: starts and follows a link that moves messages out of a queue.

use crate::client::Client;
use crate::destination::Destination;
use crate::error::{CallError, is_refused};
use quorate_types::{Reason, Refusal};
use quorate_wire::refusal_of_error;
use quorate_wire::v1::{self, LinkAction, LinkState, start_move_request};
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time between two requests for the state of a move.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options of a [`Move`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveOptions {
    /// The most messages to move, oldest first. A move takes no message that arrives after its start.
    pub count: Option<u64>,
    /// Maximum number of messages in progress: 1 to 10,000. Default 0, which means 1,000.
    pub credit: u32,
}

/// The result of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MoveOutcome {
    /// Number of messages that are known to be moved.
    pub moved: u64,
    /// Number of further messages that may be moved, if the final state of the link was lost. Each is either in the source or
    /// in the destination.
    pub unknown: u64,
    /// Why the move could not continue. The other messages stay in the source.
    #[serde(skip)]
    pub refusal: Option<Refusal>,
}

/// A move in progress. The cluster moves each message exactly once and in order, and continues if this value is dropped.
#[derive(Debug)]
pub struct Move {
    client: Client,
    key: v1::LinkKey,
    count: u64,
    state: LinkState,
    /// Whether the link does not exist, so that its state cannot change.
    is_gone: bool,
    /// False after a failover, until the link has read its checkpoint.
    is_count_known: bool,
    /// Has the reason while the link is blocked.
    outcome: MoveOutcome,
}

impl Client {
    /// Checks a move, and returns the number of messages that it would take. Without a destination, checks only the source.
    ///
    /// # Errors
    /// As for [`Self::start_move`].
    pub async fn preview_move(&self, source: &str, to: Option<&Destination>) -> Result<u64, CallError> {
        self.send_move(v1::StartMoveRequest { dry_run: true, ..self.move_request(source, to) }).await
    }

    /// Starts to move the ready messages of the queue `source`.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, `QUEUE_NOT_FOUND`, `TOPIC_NOT_FOUND`, or no answer. `INVALID_ARGUMENT` if the source
    /// would deliver nothing or would be deleted.
    pub async fn start_move(
        &self,
        source: &str,
        to: &Destination,
        options: MoveOptions,
    ) -> Result<Move, CallError> {
        self.start(self.move_request(source, Some(to)), options).await
    }

    /// Like [`Self::start_move`], for only the messages below a position, such as an earlier [`v1::Queue::next_position`].
    ///
    /// # Errors
    /// As for [`Self::start_move`]. `UPGRADING` until all nodes support it.
    pub async fn start_move_before(
        &self,
        source: &str,
        position: u64,
        to: &Destination,
        options: MoveOptions,
    ) -> Result<Move, CallError> {
        let request = self.move_request(source, Some(to));

        self.start(v1::StartMoveRequest { before_position: Some(position), ..request }, options).await
    }

    async fn start(&self, request: v1::StartMoveRequest, options: MoveOptions) -> Result<Move, CallError> {
        let name = format!("move-{:016x}", self.options.entropy.next_u64());
        let key = v1::LinkKey::new(v1::LinkKey::MOVE, &name);

        let MoveOptions { count, credit } = options;
        let request = v1::StartMoveRequest { name, count, credit, ..request };
        let count = self.send_move(request).await?;

        Ok(Move {
            client: self.clone(),
            key,
            count,
            state: if count == 0 { LinkState::Finished } else { LinkState::Starting },
            is_gone: count == 0,
            is_count_known: false,
            outcome: MoveOutcome::default(),
        })
    }

    async fn send_move(&self, request: v1::StartMoveRequest) -> Result<u64, CallError> {
        Ok(self.call(request, async |node, r| node.links().start_move(r).await).await?.count)
    }

    fn move_request(&self, source: &str, to: Option<&Destination>) -> v1::StartMoveRequest {
        let destination = to.cloned().map(|to| match to {
            Destination::Queue(name) => start_move_request::Destination::ToQueue(name),
            Destination::Topic(name) => start_move_request::Destination::ToTopic(name),
        });

        v1::StartMoveRequest {
            vhost: self.vhost_name(),
            queue: source.to_owned(),
            destination,
            ..Default::default()
        }
    }
}

impl Move {
    /// The link that moves the messages.
    #[must_use]
    pub fn key(&self) -> &v1::LinkKey {
        &self.key
    }

    /// The most messages that the move takes.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Waits until more messages are moved, and returns the total. Returns `None` once the move has finished, was paused or
    /// deleted, or has met a refusal. Cancel safe.
    ///
    /// # Errors
    /// [`CallError`] if no node answers. The move continues when the cluster recovers.
    pub async fn progress(&mut self) -> Result<Option<u64>, CallError> {
        let before = self.outcome.moved;

        while !self.has_stopped() && self.outcome.refusal.as_ref().is_none_or(Refusal::is_retryable) {
            if self.outcome.moved > before {
                return Ok(Some(self.outcome.moved));
            }
            self.refresh().await?;
        }
        Ok(None)
    }

    /// Stops the move unless it has finished, and deletes its link. The messages that are not moved stay in the source.
    ///
    /// # Errors
    /// [`CallError`] if no node answers. The link may then still exist.
    pub async fn finish(mut self) -> Result<MoveOutcome, CallError> {
        // The count is final only when the link has stopped.
        if !self.has_stopped() {
            ignore_missing(self.client.control_link(&self.key, LinkAction::Pause).await)?;
        }
        let deadline = Instant::now() + self.client.options.call_timeout;
        while !self.has_stopped() && Instant::now() < deadline {
            self.refresh().await?;
        }

        if self.state == LinkState::Finished {
            return Ok(self.outcome);
        }
        if self.state != LinkState::Paused || !self.is_count_known {
            self.outcome.unknown = self.count - self.outcome.moved;
        }

        ignore_missing(self.client.delete_link(&self.key).await)?;
        Ok(self.outcome)
    }

    fn has_stopped(&self) -> bool {
        self.is_gone || matches!(self.state, LinkState::Finished | LinkState::Paused)
    }

    async fn refresh(&mut self) -> Result<(), CallError> {
        sleep(POLL_INTERVAL).await;

        let details = self.client.describe_link(&self.key).await;
        if is_refused(&details, Reason::LinkNotFound) {
            self.is_gone = true;
            return Ok(());
        }
        let link = details?.link.unwrap_or_default();

        // Unlike `moved`, the remaining count survives a failover.
        if let Some(remaining) = link.remaining {
            self.outcome.moved = self.count.saturating_sub(remaining);
        }
        self.state = link.state();
        self.is_count_known = link.remaining.is_some();

        // A pause clears the reason, which the outcome must still have.
        if self.state != LinkState::Paused {
            self.outcome.refusal = link.error.as_ref().map(refusal_of_error).map(for_whole_move);
        }
        Ok(())
    }
}

/// The link quotes the refusal of its last batch, as it has received it over AMQP. The user of a move has not chosen that protocol,
/// and earlier batches may be stored.
fn for_whole_move(Refusal { reason, message }: Refusal) -> Refusal {
    let quoted =
        message.split_once(&format!(" - {}: ", reason.code())).map_or(&*message, |(_, quoted)| quoted);

    Refusal::new(reason, quoted.strip_prefix("nothing was stored, because ").unwrap_or(quoted).to_owned())
}

fn ignore_missing(result: Result<(), CallError>) -> Result<(), CallError> {
    if is_refused(&result, Reason::LinkNotFound) { Ok(()) } else { result }
}
