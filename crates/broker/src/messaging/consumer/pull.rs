//! Leases messages to a client that has no connection between its requests.
//!
//! A pull attaches a passive consumer of its own. The client settles with a commit that names the consumer's token, so any node can
//! take that request. The pulling node keeps the consumer attached until then.

use super::{AttachRequest, Consumer, DeliveryRun, ReadLimits};
use crate::limits::quotas::OpenStream;
use crate::messaging::VhostClient;
use futures::future::{BoxFuture, try_join_all};
use quorate_machine::{Answer, ConsumerIdentity, ConsumerMode, ConsumerToken, OpError, VhostOp, VhostState};
use quorate_topology::stream_topic;
use quorate_types::{Backoff, QueueName, Reason, Refusal};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The first pause before a pull tries again, or looks whether its messages are settled.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// How often a waiting pull checks without a wake-up. Its node can lose its replica, and a woken pull can fail before it takes
/// its message.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The longest pause between two attempts to lease ready messages that are held back, for example in a paused queue. Each
/// attempt writes to the log.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest time for which a node keeps a consumer whose messages are all settled.
const LINGER_MAX: Duration = Duration::from_millis(400);

/// The settings of one pull.
#[derive(Clone, Debug)]
pub struct PullRequest {
    /// The queue to pull from.
    pub queue: QueueName,
    /// A random token, which the client must name in its commits, with the epoch 0.
    pub token: ConsumerToken,
    /// How much the pull may return.
    pub limits: ReadLimits,
    /// How long to wait for the first message.
    pub wait: Duration,
}

/// The result of a pull. Dropping it requeues the messages.
pub struct Pulled {
    /// At least one message.
    pub runs: Vec<DeliveryRun>,
    consumer: Consumer,
}

/// The facts about a queue that a waiting pull needs.
struct Supply {
    ready: u64,
    expires_after: Option<Duration>,
}

impl VhostClient {
    /// Waits for ready messages, and leases them. Returns `None` if none arrived in time. Waiting writes nothing to the log, except
    /// to keep a queue from expiring, or to show demand to a link. The pull counts as a stream in quotas.
    ///
    /// If the future is dropped, the messages are requeued, and no delivery attempt is used up.
    ///
    /// # Errors
    /// As [`Self::attach`]. `QUEUE_EXCLUSIVE` if the queue allows only one active consumer. `INVALID_ARGUMENT` for a stream.
    pub fn pull(
        self: &Arc<Self>,
        request: PullRequest,
    ) -> BoxFuture<'static, Result<Option<Pulled>, Refusal>> {
        let vhost = Arc::clone(self);
        let deadline = Instant::now() + request.wait;

        Box::pin(async move {
            let PullRequest { queue, token, limits, .. } = request;
            vhost.check_consume(&queue)?;
            vhost.check_owner(&queue).await?;

            let waiting = vhost.open_stream_for_pull().await?;
            let mut ready = vhost.wait_for_messages(&queue, deadline).await?;
            if ready == 0 {
                return Ok(None);
            }
            drop(waiting);

            let mut consumer = vhost.attach(passive_consumer(&queue, token)).await?;
            let mut backoff = Backoff::new(PAUSE_MIN, RETRY_PAUSE_MAX);
            while ready > 0 {
                let runs = consumer.pull(ready.min(limits.messages_max), limits.bytes_max).await?;
                if !runs.is_empty() {
                    return Ok(Some(Pulled { runs, consumer }));
                }
                let pause = backoff.next_delay();
                if Instant::now() + pause > deadline {
                    sleep_until(deadline).await;
                    break;
                }

                sleep(pause).await;
                ready = vhost.wait_for_messages(&queue, deadline).await?;
            }
            Ok(None)
        })
    }

    /// The client's previous pull may still count as a stream for a moment after its settle.
    async fn open_stream_for_pull(&self) -> Result<OpenStream, Refusal> {
        let deadline = Instant::now() + 2 * LINGER_MAX;

        loop {
            match self.parts.quotas.open_stream(self.quota_keys.clone()) {
                Err(_) if Instant::now() < deadline => sleep(PAUSE_MIN).await,
                opened => return opened,
            }
        }
    }

    /// Returns the number of ready messages, which is 0 only after the deadline.
    async fn wait_for_messages(&self, queue: &QueueName, deadline: Instant) -> Result<u64, Refusal> {
        if !self.read(|state| Supply::of(state, queue))?.is_ok_and(|supply| supply.ready > 0) {
            self.catch_up().await?;
        }

        // Fails for a missing queue, so that a client cannot fill the watch with names.
        self.read(|state| Supply::of(state, queue))??;
        let signal = self.local_group.ready_watch.subscribe(queue);

        let mut renew_at = Instant::now();
        loop {
            let access_changed = self.access_changed();
            self.check_consume(queue)?;
            if !self.is_serving() {
                return Err(Refusal::new(
                    Reason::Unavailable,
                    "this node has stopped serving the queue: pull again",
                ));
            }
            if !self.local_group.delivery.replica().may_deliver() {
                self.wait_until_deliverable().await?;
            }

            let Supply { ready, expires_after } = self.read(|state| Supply::of(state, queue))??;
            let now = self.log_time();
            let must_renew = expires_after.is_some() && Instant::now() >= renew_at;
            if ready == 0 && (must_renew || self.read(|state| state.must_record_poll(queue.as_str(), now))?) {
                self.change(VhostOp::RenewQueue { queue: queue.clone(), is_poll: true }).await?;
                renew_at = Instant::now() + PAUSE_MIN.max(expires_after.unwrap_or_default() / 2);
            }
            if ready > 0 || Instant::now() >= deadline {
                return Ok(ready);
            }

            let mut wake_at = deadline.min(Instant::now() + RECHECK_INTERVAL);
            if expires_after.is_some() {
                wake_at = wake_at.min(renew_at);
            }

            tokio::select! {
                biased;
                () = signal.notified() => {}
                () = access_changed => {}
                () = self.draining() => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }
}

impl Supply {
    fn of(vhost: &VhostState, queue: &QueueName) -> Result<Self, Refusal> {
        if stream_topic(queue).is_some_and(|topic| vhost.topic_config(topic.as_str()).is_some()) {
            return Err(Refusal::invalid(format_args!(
                "{queue} is a stream, and a pull keeps no position in it: consume it over AMQP or gRPC instead"
            )));
        }
        let config =
            vhost.config_of_queue(queue.as_str()).ok_or_else(|| OpError::QueueNotFound(queue.clone()))?;

        // Two pulls would hold messages at the same time, which breaks the order that such a queue promises.
        if config.kind.has_single_active_consumer() {
            let text = format!(
                "queue {queue} allows only one active consumer: consume it over AMQP or gRPC instead"
            );
            return Err(Refusal::new(Reason::QueueExclusive, text));
        }

        let ready = vhost.ready_count(queue.as_str()).unwrap_or(0);
        Ok(Self { ready, expires_after: config.lifetime.expires_after })
    }
}

fn passive_consumer(queue: &QueueName, token: ConsumerToken) -> AttachRequest {
    AttachRequest {
        queue: queue.clone(),
        permission_name: Some(queue.clone()),
        credit: 1,
        priority: 0,
        // Unlike the last epoch, this one keeps the leases for a while if the node dies.
        identity: Some(ConsumerIdentity { token, epoch: 1 }),
        mode: ConsumerMode::Passive,
        held: Vec::new(),
    }
}

impl Consumer {
    /// Leases up to `count` messages, and reads about `bytes_max` of them. [`Pulled::hold`] releases the others.
    async fn pull(&mut self, count: u64, bytes_max: usize) -> Result<Vec<DeliveryRun>, Refusal> {
        let vhost = Arc::clone(self.vhost());
        let consumer = self.id();

        let answers = try_join_all((0..count).map(|_| vhost.change(VhostOp::Pull { consumer }))).await?;
        let leased =
            answers.iter().filter(|answer| matches!(answer, Answer::Pulled { run: Some(_), .. })).count();
        if self.outstanding() < leased as u64 {
            vhost.catch_up().await?;
        }

        let deadline = vhost.gateway.deadline();
        let mut runs = Vec::new();
        let mut messages = 0;
        let mut bytes = 0;
        while messages < self.outstanding() && bytes < bytes_max && (messages == 0 || !self.lacks_room()) {
            timeout_at(deadline, self.ready()).await.map_err(|_| {
                Refusal::new(Reason::Overloaded, "this node has no room for the messages now: try again")
            })??;

            for run in self.read(ReadLimits { messages_max: count, bytes_max: bytes_max - bytes }).await? {
                messages += run.count();
                bytes += run.messages.bytes;
                runs.push(run);
            }
        }
        Ok(runs)
    }
}

impl Pulled {
    /// Records that the client receives [`Self::runs`], and keeps them leased until they are settled. After `lease`, or when
    /// the node stops serving, the unsettled messages are requeued, and have used up a delivery attempt.
    pub fn hold(self, lease: Duration) -> BoxFuture<'static, ()> {
        let Self { runs, mut consumer } = self;
        let admission = Arc::clone(&consumer.vhost().client.admission);
        consumer.set_sent(runs.last().map_or(0, DeliveryRun::granted_end));

        Box::pin(async move {
            if consumer.held() < consumer.outstanding() && consumer.release_unsent().await.is_err() {
                return;
            }

            let settled = async {
                let mut backoff = Backoff::new(PAUSE_MIN, LINGER_MAX);
                while consumer.outstanding() > 0 {
                    sleep(backoff.next_delay()).await;
                }
            };

            tokio::select! {
                biased;
                _ = consumer.closed() => {}
                () = admission.evicted() => {}
                _ = timeout(lease, settled) => {}
            }
        })
    }
}
