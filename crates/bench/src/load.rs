//! Defines a load and runs it: connects consumers and producers, publishes, waits for the last delivery and builds the
//! report.
//!
//! A producer's *window* is its limit on unconfirmed messages.

use crate::consumers::consume;
use crate::error::BenchError;
use crate::latency::LatencyHistogram;
use crate::pace::Pace;
use crate::payload::BYTES_MIN;
use crate::producers::{ProducerResult, ProducerTask};
use crate::report::{FloodStats, Report, StageStats};
use crate::target::{Layout, Target};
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
    /// Stop after this many messages, summed over all producers. Warm-up messages do not count.
    Messages(u64),
}

/// The parameters of one measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// The name of the topic to publish to, or the prefix of the names if there are several topics.
    pub topic: String,
    /// The number of topics. Each producer publishes to them round-robin.
    pub topics: u32,
    /// The prefix of the routing keys: producer N publishes with the routing key `PREFIX.N`.
    pub routing_key: String,
    /// The number of producers.
    pub producers: u32,
    /// The maximum number of unconfirmed messages per producer. With 1, each message waits for the previous confirm.
    pub window: u32,
    /// The payload size in bytes. Values below 16 are raised to 16.
    pub message_bytes: usize,
    /// The publish rate of all producers together.
    pub pace: Pace,
    /// When the producers stop.
    pub until: StopCondition,
    /// The number of queues per topic. Each queue receives all messages of its topic.
    pub queues: u32,
    /// The number of consumers per queue. With 0, the load only publishes.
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
            routing_key: "bench".to_owned(),
            producers: 1,
            window: 4096,
            message_bytes: 256,
            pace: Pace::ClosedLoop,
            until: StopCondition::Elapsed(Duration::from_secs(10)),
            queues: 0,
            consumers: 0,
            credit: 10_000,
            consume_after_publishing: false,
        }
    }
}

impl Load {
    /// Returns the topics and queues that the load needs.
    pub fn layout(&self) -> Layout {
        let numbered = |number| format!("{}-{number}", self.topic);
        let topics = match self.topics {
            0 | 1 => vec![self.topic.clone()],
            many => (1..=many).map(numbered).collect(),
        };
        Layout { topics, queues: self.queues }
    }
}

/// The progress of a running load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The time since the producers started. Restarts from zero when consumers attach to drain a backlog.
    pub elapsed: Duration,
    /// The number of confirmed messages, including the warm-up.
    pub confirmed: u64,
    /// The number of deliveries, excluding redeliveries.
    pub delivered: u64,
}

/// Producer or consumer tasks that each return an `R`.
type Tasks<R, E> = JoinSet<Result<R, BenchError<E>>>;

/// The state that all producer and consumer tasks share.
pub(crate) struct Shared {
    pub(crate) load: Load,
    pub(crate) layout: Layout,
    /// The start of the load, before connecting and warming up. Send times in payloads are relative to it.
    pub(crate) started: Instant,
    pub(crate) confirmed: AtomicU64,
    pub(crate) delivered: AtomicU64,
    /// Set when the consumers should stop.
    pub(crate) done: watch::Sender<bool>,
}

/// Runs a load against a target. Call [`Target::prepare`] with the load's layout first.
///
/// `progress` is first called when each producer has connected and published one warm-up message per topic, and then
/// every 100 ms. Consumers connect before the producers, unless they drain a backlog.
///
/// # Errors
/// Returns the first error of any producer or consumer, or an error if confirms or deliveries stall.
pub async fn run<T: Target>(
    target: &T,
    load: &Load,
    mut progress: impl FnMut(Progress),
) -> Result<Report, BenchError<T::Error>> {
    let mut load = load.clone();
    load.message_bytes = load.message_bytes.max(BYTES_MIN);
    load.producers = load.producers.max(1);
    let shared = Arc::new(Shared {
        layout: load.layout(),
        load,
        started: Instant::now(),
        confirmed: AtomicU64::new(0),
        delivered: AtomicU64::new(0),
        done: watch::Sender::new(false),
    });
    let load = &shared.load;
    let mut consumers = JoinSet::new();
    if !load.consume_after_publishing {
        consumers = spawn_consumers(target, &shared).await?;
    }
    let mut warm_ups = JoinSet::new();
    for index in 0..load.producers {
        let producer = target.producer(index, load.window).await.map_err(BenchError::Publish)?;
        warm_ups.spawn(ProducerTask { producer, shared: Arc::clone(&shared), index }.warm_up());
    }
    let producer_tasks = join_all(warm_ups).await?;
    // Allocated before the measurement, because a thousand histograms take 170 MB.
    let histograms = vec![LatencyHistogram::new(); producer_tasks.len()];

    progress(Progress::default());
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut monitor = Monitor { started_at: Instant::now(), shared: &shared, progress, ticks, consumers };
    let producers =
        producer_tasks.into_iter().zip(histograms).map(|(task, latency)| task.run(latency)).collect();
    let producer_results = monitor.wait_for_producers(producers).await?;
    if load.consume_after_publishing {
        monitor.started_at = Instant::now();
        monitor.consumers = spawn_consumers(target, &shared).await?;
    }
    if load.consumers > 0 {
        monitor.wait_for_deliveries().await?;
    }
    let elapsed = monitor.started_at.elapsed();
    shared.done.send_replace(true);
    let delivery_latencies = join_all(monitor.consumers).await?;
    Ok(build_report(load, &producer_results, &delivery_latencies, elapsed))
}

/// Connects all consumers and spawns a task for each.
async fn spawn_consumers<T: Target>(
    target: &T,
    shared: &Arc<Shared>,
) -> Result<Tasks<LatencyHistogram, T::Error>, BenchError<T::Error>> {
    let Shared { load, layout, .. } = &**shared;
    let mut tasks = JoinSet::new();
    let consumers = layout.all_queues().flat_map(|s| repeat_n(s, load.consumers as usize));
    for (index, queue) in (0..).zip(consumers) {
        let consumer = target.consumer(&queue, index, load.credit).await;
        tasks.spawn(consume(consumer.map_err(BenchError::Consume)?, Arc::clone(shared)));
    }
    Ok(tasks)
}

/// Returns the results of all tasks, or the first error.
async fn join_all<R: 'static, E: 'static>(mut tasks: Tasks<R, E>) -> Result<Vec<R>, BenchError<E>> {
    let mut results = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        results.push(joined??);
    }
    Ok(results)
}

/// Polls the counters until publishing or delivery is complete, reports progress, and checks the tasks for errors.
struct Monitor<'a, P, E> {
    /// The time from which [`Progress::elapsed`] and the delivery throughput are measured.
    started_at: Instant,
    shared: &'a Shared,
    progress: P,
    ticks: tokio::time::Interval,
    consumers: Tasks<LatencyHistogram, E>,
}

impl<P: FnMut(Progress), E: 'static> Monitor<'_, P, E> {
    async fn tick(&mut self) -> Progress {
        self.ticks.tick().await;
        let progress = Progress {
            elapsed: self.started_at.elapsed(),
            confirmed: self.shared.confirmed.load(Ordering::Relaxed),
            delivered: self.shared.delivered.load(Ordering::Relaxed),
        };
        (self.progress)(progress);
        progress
    }

    async fn wait_for_producers(
        &mut self,
        mut producers: Tasks<ProducerResult, E>,
    ) -> Result<Vec<ProducerResult>, BenchError<E>> {
        let mut producer_results = Vec::new();
        let mut stall_detector = StallDetector::new();
        while !producers.is_empty() {
            self.check_consumers()?;
            let confirmed = self.shared.confirmed.load(Ordering::Relaxed);
            if stall_detector.unchanged_for(confirmed) > CONFIRM_STALL_TIMEOUT {
                let waited_s = CONFIRM_STALL_TIMEOUT.as_secs();
                return Err(BenchError::ConfirmsStalled { confirmed, waited_s });
            }
            tokio::select! {
                biased;
                Some(joined) = producers.join_next() => producer_results.push(joined??),
                _ = self.tick() => {}
            }
        }
        Ok(producer_results)
    }

    async fn wait_for_deliveries(&mut self) -> Result<(), BenchError<E>> {
        let mut stall_detector = StallDetector::new();
        loop {
            self.check_consumers()?;
            let Progress { confirmed, delivered, .. } = self.tick().await;
            let expected = confirmed * u64::from(self.shared.load.queues);
            if delivered >= expected {
                return Ok(());
            }
            if stall_detector.unchanged_for(delivered) > DELIVERY_STALL_TIMEOUT {
                let waited_s = DELIVERY_STALL_TIMEOUT.as_secs();
                return Err(BenchError::DeliveriesStalled { delivered, expected, waited_s });
            }
        }
    }

    /// Returns an error if a consumer task has exited. Consumers must run until the load stops them.
    fn check_consumers(&mut self) -> Result<(), BenchError<E>> {
        let Some(joined) = self.consumers.try_join_next() else { return Ok(()) };
        // Return the consumer's own error, or `Cancelled` if it exited without one.
        joined?.and(Err(BenchError::Cancelled))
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

fn build_report(
    load: &Load,
    producer_results: &[ProducerResult],
    delivery_latencies: &[LatencyHistogram],
    elapsed: Duration,
) -> Report {
    let stats = |latency: LatencyHistogram, elapsed| {
        StageStats::new(latency.count(), load.message_bytes, elapsed, &latency)
    };
    let (mut publish_latency, mut delivery_latency) = (LatencyHistogram::new(), LatencyHistogram::new());
    producer_results.iter().for_each(|p| publish_latency.merge(&p.latency));
    delivery_latencies.iter().for_each(|latency| delivery_latency.merge(latency));
    let publish_time = producer_results.iter().map(|p| p.elapsed).max().unwrap_or_default();
    Report {
        flood: producer_results.iter().filter_map(|p| p.flood).reduce(FloodStats::merge),
        producers: load.producers,
        window: load.window,
        message_bytes: load.message_bytes,
        publish: stats(publish_latency, publish_time),
        deliver: (load.consumers > 0).then(|| stats(delivery_latency, elapsed)),
    }
}
