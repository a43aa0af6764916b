//! Defines a load and runs it: connects consumers and producers, publishes, waits for the last delivery and builds the
//! report.
//!
//! A producer's *window* is the number of messages that it may have sent without having received their confirms.

use crate::consumers::consume;
use crate::error::BenchError;
use crate::latency::LatencyHistogram;
use crate::pace::Pace;
use crate::payload::BYTES_MIN;
use crate::producers::{ProducerResult, ProducerTask};
use crate::report::{FloodStats, Report, StageStats};
use crate::target::{Layout, Target};
use std::error::Error;
use std::iter::repeat_n;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// How often progress is reported and completion is checked.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The load fails if deliveries are outstanding and none arrives for this long.
const DELIVERY_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The load fails if no confirm arrives for this long. Longer than the clients' own timeouts, whose errors are more
/// informative.
const CONFIRM_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The condition on which the producers stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCondition {
    /// Stop after this duration.
    Elapsed(Duration),
    /// Stop after this many messages, summed over all producers.
    Messages(u64),
}

/// The parameters of one measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// The name of the topic to publish to, or the prefix of the names if there are several topics.
    pub topic: String,
    /// The number of topics. Each producer publishes to them round-robin.
    pub topics: u32,
    /// The first word of each message's subject.
    pub subject: String,
    /// The number of producers.
    pub producers: u32,
    /// The maximum number of unconfirmed messages per producer. With 1, each message waits for the previous confirm.
    pub window: u32,
    /// The payload size in bytes. Values below 16 are raised to 16.
    pub message_bytes: usize,
    /// The publish rate.
    pub pace: Pace,
    /// When the producers stop.
    pub until: StopCondition,
    /// The number of subscriptions per topic. Each subscription receives all messages of its topic.
    pub subscriptions: u32,
    /// The number of consumers per subscription. With 0, the load only publishes.
    pub consumers: u32,
    /// The maximum number of unsettled messages per consumer.
    pub credit: u32,
    /// Whether consumers attach only after publishing has finished, so that they drain a backlog.
    pub consume_after_publishing: bool,
}

impl Default for Load {
    /// One producer with a window of 4,096 that publishes for ten seconds, without consumers.
    fn default() -> Self {
        Self {
            topic: "bench".to_owned(),
            topics: 1,
            subject: "bench".to_owned(),
            producers: 1,
            window: 4096,
            message_bytes: 256,
            pace: Pace::ClosedLoop,
            until: StopCondition::Elapsed(Duration::from_secs(10)),
            subscriptions: 0,
            consumers: 0,
            credit: 10_000,
            consume_after_publishing: false,
        }
    }
}

impl Load {
    /// Returns the topics and subscriptions that the load needs.
    #[must_use]
    pub fn layout(&self) -> Layout {
        let numbered = |number| format!("{}-{number}", self.topic);
        let topics = match self.topics {
            0 | 1 => vec![self.topic.clone()],
            many => (1..=many).map(numbered).collect(),
        };
        Layout { topics, subscriptions: self.subscriptions }
    }
}

/// The progress of a running load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The time since the producers started. Restarts from zero when consumers attach to drain a backlog.
    pub elapsed: Duration,
    /// The number of confirmed messages.
    pub confirmed: u64,
    /// The number of deliveries, excluding redeliveries.
    pub delivered: u64,
}

/// The consumer tasks.
type ConsumerTasks<E> = JoinSet<Result<LatencyHistogram, BenchError<E>>>;

/// Counters shared by all producer and consumer tasks.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) confirmed: AtomicU64,
    pub(crate) delivered: AtomicU64,
}

/// Runs a load against a target. Call [`Target::prepare`] with the load's layout first.
///
/// `progress` is first called when all clients are connected and each producer has published one warm-up message per
/// topic, and then every 100 ms.
///
/// # Errors
/// Returns the first error of any producer or consumer, or an error if confirms or deliveries stall.
pub async fn run<T: Target + 'static>(
    target: &T,
    load: &Load,
    mut progress: impl FnMut(Progress),
) -> Result<Report, BenchError<T::Error>> {
    let mut load = load.clone();
    load.message_bytes = load.message_bytes.max(BYTES_MIN);
    load.producers = load.producers.max(1);
    let (layout, load) = (load.layout(), Arc::new(load));
    let counters = Arc::new(Counters::default());
    let started = Instant::now();
    let (stop_sender, stop_receiver) = watch::channel(false);
    let mut consumers = JoinSet::new();
    let shared = (started, Arc::clone(&counters), stop_receiver);
    if !load.consume_after_publishing {
        spawn_consumers(target, &load, &shared, &mut consumers).await?;
    }
    let topics: Arc<[String]> = layout.topics.into();
    let mut warm_ups = JoinSet::new();
    for index in 0..load.producers {
        let producer = target.producer(index, load.window).await.map_err(BenchError::Publish)?;
        let (load, topics) = (Arc::clone(&load), Arc::clone(&topics));
        warm_ups.spawn(
            ProducerTask::<T> { producer, load, topics, index, started }.warm_up(Arc::clone(&counters)),
        );
    }
    let mut producer_tasks = Vec::new();
    while let Some(joined) = warm_ups.join_next().await {
        producer_tasks.push(joined.map_err(|_| BenchError::Cancelled)??);
    }
    progress(Progress::default());
    let mut monitor = Monitor::new(&counters, &mut progress);
    let mut producers = JoinSet::new();
    for task in producer_tasks {
        producers.spawn(task.run(Arc::clone(&counters)));
    }
    let producer_results = monitor.wait_for_producers(&mut producers, &mut consumers).await?;
    if load.consume_after_publishing {
        monitor.started_at = Instant::now();
        spawn_consumers(target, &load, &shared, &mut consumers).await?;
    }
    if load.consumers > 0 {
        monitor.wait_for_deliveries(&mut consumers, load.subscriptions).await?;
    }
    let elapsed = monitor.started_at.elapsed();
    // Without consumers, the channel may have no receiver.
    let _ = stop_sender.send(true);
    let delivery_latency = merge_latencies(consumers).await?;
    Ok(build_report(&load, &producer_results, delivery_latency, elapsed))
}

/// Connects all consumers and spawns a task for each.
async fn spawn_consumers<T: Target + 'static>(
    target: &T,
    load: &Load,
    (started, counters, stop_receiver): &(Instant, Arc<Counters>, watch::Receiver<bool>),
    tasks: &mut ConsumerTasks<T::Error>,
) -> Result<(), BenchError<T::Error>> {
    let layout = load.layout();
    let consumers = layout.all_subscriptions().flat_map(|s| repeat_n(s, load.consumers as usize));
    for (index, subscription) in (0..).zip(consumers) {
        let consumer =
            target.consumer(&subscription, index, load.credit).await.map_err(BenchError::Consume)?;
        tasks.spawn(consume::<T>(consumer, *started, Arc::clone(counters), stop_receiver.clone()));
    }
    Ok(())
}

/// Polls the counters until publishing or delivery is complete, reports progress, and checks the tasks for errors.
struct Monitor<'a, P> {
    started_at: Instant,
    counters: &'a Counters,
    progress: &'a mut P,
    ticks: tokio::time::Interval,
}

impl<'a, P: FnMut(Progress)> Monitor<'a, P> {
    fn new(counters: &'a Counters, progress: &'a mut P) -> Self {
        let mut ticks = interval(PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { started_at: Instant::now(), counters, progress, ticks }
    }

    async fn tick(&mut self) -> Progress {
        self.ticks.tick().await;
        let progress = Progress {
            elapsed: self.started_at.elapsed(),
            confirmed: self.counters.confirmed.load(Ordering::Relaxed),
            delivered: self.counters.delivered.load(Ordering::Relaxed),
        };
        (self.progress)(progress);
        progress
    }

    async fn wait_for_producers<E: Error + 'static>(
        &mut self,
        producers: &mut JoinSet<Result<ProducerResult, BenchError<E>>>,
        consumers: &mut ConsumerTasks<E>,
    ) -> Result<Vec<ProducerResult>, BenchError<E>> {
        let mut producer_results = Vec::new();
        let mut stall_detector = StallDetector::new();
        while !producers.is_empty() {
            check_consumers(consumers)?;
            let confirmed = self.counters.confirmed.load(Ordering::Relaxed);
            if stall_detector.unchanged_for(confirmed) > CONFIRM_STALL_TIMEOUT {
                return Err(BenchError::ConfirmsStalled {
                    confirmed,
                    waited_s: CONFIRM_STALL_TIMEOUT.as_secs(),
                });
            }
            tokio::select! {
                biased;
                ended = producers.join_next() => match ended {
                    Some(joined) => producer_results.push(joined.map_err(|_| BenchError::Cancelled)??),
                    None => break,
                },
                _ = self.tick() => {}
            }
        }
        Ok(producer_results)
    }

    async fn wait_for_deliveries<E: Error + 'static>(
        &mut self,
        consumers: &mut ConsumerTasks<E>,
        subscriptions: u32,
    ) -> Result<(), BenchError<E>> {
        let mut stall_detector = StallDetector::new();
        loop {
            check_consumers(consumers)?;
            let progress = self.tick().await;
            let expected = progress.confirmed * u64::from(subscriptions);
            if progress.delivered >= expected {
                return Ok(());
            }
            if stall_detector.unchanged_for(progress.delivered) > DELIVERY_STALL_TIMEOUT {
                let delivered = progress.delivered;
                return Err(BenchError::DeliveriesStalled {
                    delivered,
                    expected,
                    waited_s: DELIVERY_STALL_TIMEOUT.as_secs(),
                });
            }
        }
    }
}

/// Detects that a counter has stopped increasing.
struct StallDetector {
    last: u64,
    changed_at: Instant,
}

impl StallDetector {
    fn new() -> Self {
        Self { last: 0, changed_at: Instant::now() }
    }

    /// Records the counter's current value and returns how long it has been unchanged.
    fn unchanged_for(&mut self, value: u64) -> Duration {
        if value != self.last {
            *self = Self { last: value, changed_at: Instant::now() };
        }
        self.changed_at.elapsed()
    }
}

/// Returns an error if a consumer task has exited. Consumers must run until the load stops them.
fn check_consumers<E: Error + 'static>(consumers: &mut ConsumerTasks<E>) -> Result<(), BenchError<E>> {
    match consumers.try_join_next() {
        None => Ok(()),
        Some(joined) => joined.map_err(|_| BenchError::Cancelled)?.and(Err(BenchError::Cancelled)),
    }
}

async fn merge_latencies<E: Error + 'static>(
    mut consumers: ConsumerTasks<E>,
) -> Result<LatencyHistogram, BenchError<E>> {
    let mut merged = LatencyHistogram::new();
    while let Some(joined) = consumers.join_next().await {
        merged.merge(&joined.map_err(|_| BenchError::Cancelled)??);
    }
    Ok(merged)
}

fn build_report(
    load: &Load,
    producer_results: &[ProducerResult],
    delivery_latency: LatencyHistogram,
    elapsed: Duration,
) -> Report {
    let mut latency = LatencyHistogram::new();
    producer_results.iter().for_each(|p| latency.merge(&p.latency));
    let confirmed = producer_results.iter().map(|p| p.confirmed).sum();
    let publish_time = producer_results.iter().map(|p| p.elapsed).max().unwrap_or_default();
    let flood = producer_results.iter().filter_map(|p| p.flood).reduce(FloodStats::merge);
    Report {
        flood,
        producers: load.producers,
        window: load.window,
        message_bytes: load.message_bytes,
        publish: StageStats::new(confirmed, load.message_bytes, publish_time, &latency),
        deliver: (load.consumers > 0).then(|| {
            StageStats::new(delivery_latency.count(), load.message_bytes, elapsed, &delivery_latency)
        }),
    }
}
