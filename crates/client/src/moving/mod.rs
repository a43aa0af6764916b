//! [`Mover`]: moves messages out of a queue, exactly once and in order.
//!
//! A [`Commit`] acks a batch of messages and publishes their copies. Only one commit is in flight, because a later one could
//! otherwise succeed after an earlier one was refused.

mod copies;
mod leases;

pub use copies::TopicTtls;

use crate::client::Client;
use crate::commit::Commit;
use crate::consumer::Consumer;
use crate::destination::Destination;
use crate::error::{CallError, MoveError, PublishError};
use crate::options::{ConsumerOptions, PublisherOptions};
use crate::publisher::{CommitConfirmation, Publisher};
use copies::moved_copy;
use futures::FutureExt;
use leases::Leases;
use quorate_types::{DEFAULT_EXCHANGE, Limits, Millis, Reason, Refusal};
use quorate_wire::v1::{self, QueueKind};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The most messages in one commit. A publisher's batches have the same limit.
const BATCH_MESSAGES_MAX: usize = 1_000;

/// After this time without a message, a move checks whether it is finished.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

const DELETED_BY_MOVE: &str =
    "it is deleted when its last consumer leaves, and the move would be that consumer";

/// Options of a [`Mover`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveOptions {
    /// The move ends after this many messages.
    pub count: Option<u64>,
    /// The move ends when no message arrives for this long. Without it, the move also waits for the end of any outage.
    pub idle: Option<Duration>,
    /// Maximum number of messages that are leased at a time.
    pub credit: u32,
    /// The time limit of one commit: see [`PublisherOptions::timeout`].
    pub timeout: Duration,
    /// The current time, which decides whether a time to live has ended.
    pub now: Millis,
}

/// The result of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveOutcome {
    /// Number of messages that were published and acked.
    pub moved: u64,
    /// Number of messages whose commit got no answer. Each is either in the source or in the destination.
    pub unknown: u64,
    /// Number of messages that a topic has refused. They stay in the source.
    pub skipped: u64,
    /// Why the last of them was refused.
    pub refusal: Option<Refusal>,
}

/// A move in progress. Each message is moved exactly once, even if this program or a node crashes.
///
/// A move to a queue ends when the source has no ready message, and stops at the first message that the destination refuses. A
/// move to a topic waits for new messages, and skips messages that the topic would not store.
#[derive(Debug)]
pub struct Mover {
    /// Declared before `consumer`, so that the messages are released before it detaches.
    leases: Leases,
    consumer: Consumer,
    client: Client,
    publisher: Publisher,
    source: String,
    destination: Destination,
    options: MoveOptions,
    started_at: Instant,
    ttls: TopicTtls,
    /// The credit of each shard, without the skipped messages.
    credits: BTreeMap<u32, u32>,
    /// Falls after a refusal, until the batch has only the message that causes it.
    batch_messages_max: usize,
    in_flight: Option<CommitConfirmation>,
    /// An earlier commit of the current batch got no answer, and may have been applied.
    is_repeated: bool,
    outcome: MoveOutcome,
}

impl Client {
    /// Describes the source of a move to a queue. The move takes its ready messages.
    ///
    /// # Errors
    /// `QUEUE_NOT_FOUND`; `INVALID_ARGUMENT` if the source would deliver nothing, or would be deleted by the move.
    pub async fn preview_move(&self, source: &str) -> Result<v1::QueueCounters, CallError> {
        let queue = self.describe_queue(source).await?.queue.unwrap_or_default();
        let kind = queue.config.as_ref().map(v1::QueueConfig::kind);
        let has_one_consumer = matches!(kind, Some(QueueKind::Exclusive | QueueKind::Failover));

        let problem = if queue.pause.is_some() {
            "it is paused: resume it first"
        } else if has_one_consumer && queue.consumers > 0 {
            "it delivers only to its active consumer: stop its consumers first"
        } else if is_deleted_by_move(&queue) {
            DELETED_BY_MOVE
        } else {
            return Ok(queue.counters.unwrap_or_default());
        };
        Err(cannot_move(source, problem))
    }

    /// Attaches to `source`. Call [`Mover::run`], and then [`Mover::finish`].
    ///
    /// # Errors
    /// As for [`Self::consume`] and [`Self::check_destination`]. `INVALID_ARGUMENT` if the messages would return to the source.
    pub async fn start_move(
        &self,
        source: &str,
        destination: Destination,
        options: MoveOptions,
    ) -> Result<Mover, MoveError> {
        let refuse = |text: &str| Err(CallError::Refused(Refusal::invalid(text)).into());
        match &destination {
            Destination::Queue(name) if name == source => {
                return refuse("cannot move messages to the queue that they are in");
            }
            Destination::Topic(name) if name == DEFAULT_EXCHANGE => {
                return refuse(
                    "the default exchange could return the messages to their queue: name another queue instead",
                );
            }
            _ => self.check_destination(&destination).await?,
        }

        // A user may consume from a queue without the permission to describe it.
        if let Ok(details) = self.describe_queue(source).await
            && details.queue.as_ref().is_some_and(is_deleted_by_move)
        {
            return Err(cannot_move(source, DELETED_BY_MOVE).into());
        }

        let count = options.count.and_then(|count| u32::try_from(count).ok());
        let credit = count.map_or(options.credit, |count| options.credit.min(count.max(1)));
        let consumer_options = ConsumerOptions { credit, is_mover: true, ..ConsumerOptions::default() };
        let consumer = self.consume(source, consumer_options).await?;
        let attachments = consumer.attachments().map(|attachment| attachment.borrow().clone());
        let credits = attachments.map(|attachment| (attachment.shard, attachment.credit)).collect();

        Ok(Mover {
            leases: Leases::default(),
            consumer,
            client: self.clone(),
            publisher: self
                .publisher(PublisherOptions { timeout: options.timeout, ..PublisherOptions::default() }),
            source: source.to_owned(),
            destination,
            options,
            started_at: Instant::now(),
            ttls: TopicTtls::new(self),
            credits,
            batch_messages_max: BATCH_MESSAGES_MAX,
            in_flight: None,
            is_repeated: false,
            outcome: MoveOutcome::default(),
        })
    }
}

impl Mover {
    /// Moves messages until the move ends. Cancel safe.
    ///
    /// # Errors
    /// [`MoveError`]. The messages that were not moved stay in the source.
    pub async fn run(&mut self) -> Result<(), MoveError> {
        loop {
            self.wait_for_commit().await?;

            if self.leases.batch.is_empty() {
                let done = self.outcome.moved + self.outcome.unknown;
                let remaining = self.options.count.map_or(u64::MAX, |count| count.saturating_sub(done));
                if remaining == 0 || !self.receive().await? {
                    return Ok(());
                }

                self.leases.fill_batch(
                    self.batch_messages_max.min(usize::try_from(remaining).unwrap_or(usize::MAX)),
                );
            }

            let commit = self.commit_of_batch().await;
            match self.publisher.send_commit(commit).await {
                Ok(confirmation) => self.in_flight = Some(confirmation),
                Err(error) => self.handle_error(error)?,
            }
        }
    }

    /// Waits for the commit in flight, returns all other messages to the source, and detaches.
    pub async fn finish(mut self) -> MoveOutcome {
        // If the commit fails, its messages stay in the source or count as unknown.
        self.wait_for_commit().await.ok();
        if self.is_repeated {
            self.outcome.unknown += self.leases.batch.len() as u64;
        }

        let skipped = self.leases.skipped_count();
        drop(self.leases);
        self.consumer.close().await;

        MoveOutcome { skipped, ..self.outcome }
    }

    /// Waits until a delivery is waiting, and adds the deliveries that have arrived with it. Returns `false` if the move has ended.
    async fn receive(&mut self) -> Result<bool, MoveError> {
        let idle_since = Instant::now();
        let is_to_queue = matches!(self.destination, Destination::Queue(_));

        while !self.leases.is_waiting() {
            match timeout(CHECK_INTERVAL, self.consumer.next()).await {
                Ok(Some(delivery)) => self.leases.push(delivery?),
                Ok(None) => return Ok(false),
                Err(_) if is_to_queue && self.is_source_empty().await => return Ok(false),
                Err(_) => match self.options.idle.filter(|idle| idle_since.elapsed() >= *idle) {
                    Some(after) if is_to_queue => return Err(MoveError::Stalled { after }),
                    Some(_) => return Ok(false),
                    None => {}
                },
            }
        }

        while self.leases.has_room()
            && let Some(Some(delivery)) = self.consumer.next().now_or_never()
        {
            self.leases.push(delivery?);
        }
        Ok(true)
    }

    /// Silence alone proves nothing, because the messages may be leased to this move through a node that has failed.
    async fn is_source_empty(&self) -> bool {
        let Ok(details) = self.client.describe_queue(&self.source).await else { return false };
        let ready = details.queue.and_then(|queue| queue.counters).unwrap_or_default().ready;

        ready == 0
            && self.consumer.attachments().all(|attachment| {
                let own = attachment.borrow();
                own.attached
                    && details
                        .consumers
                        .iter()
                        .any(|one| one.consumer == own.consumer && one.outstanding == 0)
            })
    }

    async fn commit_of_batch(&mut self) -> Commit {
        let now = self.options.now.after(self.started_at.elapsed());

        let mut commit = Commit::new().must_store();
        for delivery in &self.leases.batch {
            let copy = moved_copy(delivery, &self.destination, &mut self.ttls, now).await;
            commit = commit.ack(delivery).publish(self.destination.topic(), copy);
        }
        commit
    }

    async fn wait_for_commit(&mut self) -> Result<(), MoveError> {
        let Some(confirmation) = &mut self.in_flight else { return Ok(()) };
        let result = confirmation.await;
        self.in_flight = None;

        if let Err(error) = result {
            return self.handle_error(error);
        }

        self.outcome.moved += self.leases.batch.len() as u64;
        self.leases.batch.clear();
        self.is_repeated = false;
        self.batch_messages_max = (2 * self.batch_messages_max).min(BATCH_MESSAGES_MAX);
        Ok(())
    }

    /// Without an answer, the batch is committed again. That is safe, because its acks can succeed only once.
    fn handle_error(&mut self, error: PublishError) -> Result<(), MoveError> {
        let may_repeat = match error {
            PublishError::Refused(refusal) => return self.handle_refusal(refusal),
            PublishError::NotSent { .. } => self.options.idle.is_none(),
            PublishError::TimedOut { .. } | PublishError::OutcomeUnknown | PublishError::Duplicate => {
                let was_repeated = std::mem::replace(&mut self.is_repeated, true);
                !was_repeated || self.options.idle.is_none()
            }
            PublishError::Closed => false,
        };

        if may_repeat { Ok(()) } else { Err(error.into()) }
    }

    fn handle_refusal(&mut self, refusal: Refusal) -> Result<(), MoveError> {
        let was_repeated = std::mem::take(&mut self.is_repeated);
        let count = self.leases.batch.len();

        if refusal.reason == Reason::StaleLease {
            self.outcome.unknown += if was_repeated { count as u64 } else { 0 };
            self.leases.release_batch();
        } else if count > 1 {
            self.batch_messages_max = count / 2;
            self.leases.undo_batch();
        } else if matches!(self.destination, Destination::Topic(_))
            && affects_only_one_message(refusal.reason)
        {
            return self.skip_batch(refusal);
        } else {
            return Err(PublishError::Refused(refusal).into());
        }
        Ok(())
    }

    fn skip_batch(&mut self, refusal: Refusal) -> Result<(), MoveError> {
        let Some(delivery) = self.leases.batch.pop() else { return Ok(()) };
        let shard = delivery.shard();
        self.leases.skip(delivery);

        // Each skipped message uses one unit of the consumer's credit, so raise the credit, up to its limit.
        let skipped = self.leases.skipped_on(shard);
        if skipped >= Limits::default().credit_max {
            let text = format!(
                "a move can skip at most {skipped} messages per shard; last refusal: {}",
                refusal.message
            );
            return Err(PublishError::Refused(Refusal::new(refusal.reason, text)).into());
        }

        self.consumer.set_credit(shard, self.credits.get(&shard).map_or(1, |credit| credit + skipped));
        self.outcome.refusal = Some(refusal);
        Ok(())
    }
}

fn is_deleted_by_move(queue: &v1::Queue) -> bool {
    queue.consumers == 0 && queue.config.as_ref().is_some_and(|config| config.delete_when_unused)
}

fn cannot_move(source: &str, problem: &str) -> CallError {
    CallError::Refused(Refusal::invalid(format!("cannot move the messages of {source}, because {problem}")))
}

/// Returns true if the refusal concerns only one message, so that other messages can still be moved.
fn affects_only_one_message(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Unroutable
            | Reason::AlreadyPublished
            | Reason::MessageTooLarge
            | Reason::InvalidArgument
            | Reason::CrossShard
    )
}
