//! Runs one trial of `quorate prove`: creates a topic and subscriptions, applies load and optional faults, waits for
//! the remaining deliveries, and audits the result.
//!
//! The [`Nemesis`] injects the faults. With `--exactly-once`, [`Workers`] also move every message to a second topic.

use super::audit;
use super::checker::Checker;
use super::consumers::{ConsumerSpec, consume};
use super::exclusive::ExclusivityCheck;
use super::history::History;
use super::nemesis::{FaultCounts, Nemesis};
use super::publishers::{PublisherSpec, publish};
use super::report::Report;
use super::workers::Workers;
use crate::access::ClusterTarget;
use crate::clients::client_starting_at;
use crate::failure::Failure;
use crate::output::Output;
use indicatif::ProgressBar;
use quorate_client::{Client, OsEntropy, v1};
use quorate_types::{Entropy, NamespaceName, Shards};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

/// Retention of the trial's topics. Messages must be retained for the final read, however long the trial lasts.
const RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// If no message is delivered for this long, the outstanding messages count as lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Time to keep consuming after the last expected delivery, to detect unexpected ones.
const LINGER: Duration = Duration::from_secs(1);

/// Time for all nodes to become ready after the last fault.
const HEAL_TIMEOUT: Duration = Duration::from_secs(90);

/// Time between updates of the progress display.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The load and duration of a trial.
#[derive(Clone, Debug)]
pub(crate) struct TrialOptions {
    pub(crate) duration: Duration,
    pub(crate) publishers: u32,
    /// The total rate of all publishers.
    pub(crate) messages_per_second: u32,
    pub(crate) message_bytes: usize,
    /// Number of shards to spread the topics over. With one shard, the trial uses the namespace `default`.
    pub(crate) shards: Shards,
    /// The directory for the workers' logs, if any, and the seed that decides when they are killed. `None`: no workers.
    pub(crate) workers: Option<(Option<PathBuf>, u64)>,
}

/// A trial on a running cluster.
pub(crate) struct Trial {
    options: TrialOptions,
    cluster: ClusterTarget,
    namespace: String,
    topic: String,
    subscriptions: Vec<String>,
    /// The subscription that workers consume, and the topic that they publish to.
    worker_route: (String, String),
    history: Arc<History>,
    output: Output,
}

/// Whether each subscription is exclusive. The first has one consumer, so order can be checked. The second has one
/// consumer per node, like a work queue.
const EXCLUSIVE: [bool; 2] = [true, false];

impl Trial {
    /// Creates a trial. Its random id is part of its payloads and of the names of its topics and subscriptions.
    pub(crate) fn new(options: TrialOptions, cluster: ClusterTarget, output: Output) -> Self {
        let trial_id = OsEntropy.next_u64();
        let topic = format!("prove-{trial_id:016x}");
        let subscriptions = vec![format!("{topic}-one"), format!("{topic}-many")];
        let history =
            Arc::new(History::new(trial_id, options.publishers as usize, &EXCLUSIVE, options.shards));
        let is_spread = options.shards.is_sharded();
        let namespace = if is_spread { topic.clone() } else { NamespaceName::DEFAULT.to_owned() };
        let worker_route = (format!("{topic}-work"), format!("{topic}-out"));
        Self { options, cluster, namespace, topic, subscriptions, worker_route, history, output }
    }

    /// Runs the trial, with faults if there is a nemesis, and returns its report.
    pub(crate) async fn run(&self, mut nemesis: Option<Nemesis<'_>>) -> Result<Report, Failure> {
        let clients: Vec<Client> =
            (0..self.cluster.nodes.len()).map(|index| self.client(index)).collect::<Result<_, _>>()?;
        let first_client =
            clients.first().ok_or_else(|| Failure::Usage("no node address was given".to_owned()))?;
        self.prepare(first_client).await?;
        let started = Instant::now();
        let (stop_publishers, publishers_stop) = watch::channel(false);
        let (stop_consumers, consumers_stop) = watch::channel(false);
        let mut consumers = self.start_consumers(&consumers_stop)?;
        let mut publishers = self.start_publishers(&publishers_stop)?;
        let mut workers = self.start_workers()?;
        self.history.mark_load_boundary();
        self.run_load(nemesis.as_mut(), workers.as_mut()).await?;
        self.history.mark_load_boundary();
        // The send fails only if all publishers have already exited.
        let _ = stop_publishers.send(true);
        let spinner = self.output.spinner("waiting for all nodes to recover");
        if let Some(nemesis) = nemesis.as_mut() {
            nemesis.heal(HEAL_TIMEOUT).await?;
        }
        while publishers.join_next().await.is_some() {}
        self.wait_for_deliveries(&spinner).await;
        if let Some(workers) = workers.as_mut() {
            workers.restart_stopped()?;
            spinner.set_message("waiting for the workers");
            audit::wait_until_settled(first_client, &self.worker_route.0, STALL_TIMEOUT).await?;
        }
        let _ = stop_consumers.send(true);
        while consumers.join_next().await.is_some() {}
        spinner.set_message("reading the topic back through every node");
        audit::read_back(&clients, &self.topic, &self.history, Checker::record_stored, &spinner).await?;
        if workers.is_some() {
            let topic = &self.worker_route.1;
            audit::read_back(&clients, topic, &self.history, Checker::record_moved, &spinner).await?;
        }
        let (counts, mut violations) = self.history.checker.lock().finish(workers.is_some());
        let all_compared =
            audit::check_consistency(first_client, &self.subscriptions, &mut violations).await?;
        spinner.finish_and_clear();
        if !all_compared {
            self.output.note("some replicas were behind or unreachable, so their state was not compared");
        }
        let fault_counts = nemesis.map(|n| n.counts).unwrap_or_default();
        let mut report = Report::new(counts, violations, self.history.longest_gap(), fault_counts);
        report.seconds = started.elapsed().as_secs_f64();
        report.publishers = self.options.publishers;
        report.subscriptions = self.subscriptions.len();
        report.worker_kills = workers.map(|workers| workers.kills);
        Ok(report)
    }

    /// Deletes the trial's subscriptions, topics and namespace from a cluster that is also used by others.
    pub(crate) async fn clean_up(&self) -> Result<(), Failure> {
        let client = self.client(0)?;
        for subscription in &self.subscriptions {
            client.delete_subscription(subscription).await?;
        }
        if self.options.workers.is_some() {
            client.delete_subscription(&self.worker_route.0).await?;
            client.delete_topic(&self.worker_route.1).await?;
        }
        client.delete_topic(&self.topic).await?;
        if self.options.shards.is_sharded() {
            client.delete_namespace(&self.namespace).await?;
        }
        Ok(())
    }

    /// Returns a client that connects first to the node at `index`.
    fn client(&self, index: usize) -> Result<Client, Failure> {
        client_starting_at(&self.cluster, index, &self.namespace)
    }

    async fn prepare(&self, client: &Client) -> Result<(), Failure> {
        let (shards, retention_ms) = (self.options.shards, Some(RETENTION_MS));
        if shards.is_sharded() {
            client.create_namespace(&self.namespace, shards.count()).await?;
        }
        // A moved message keeps its key and therefore its shard, so a worker can publish and ack it in one commit.
        let spread_by_key = shards.is_sharded();
        let topic_config = v1::TopicConfig { retention_ms, spread_by_key, ..Default::default() };
        client.create_topic(&self.topic, topic_config.clone()).await?;
        if self.options.workers.is_some() {
            client.create_topic(&self.worker_route.1, topic_config).await?;
            let config = v1::SubscriptionConfig::default();
            client.create_subscription(&self.worker_route.0, config, &[(&self.topic, "#")]).await?;
        }
        for subscription in &self.subscriptions {
            let config = v1::SubscriptionConfig::default();
            client.create_subscription(subscription, config, &[(&self.topic, "#")]).await?;
        }
        Ok(())
    }

    fn start_publishers(&self, stop: &watch::Receiver<bool>) -> Result<JoinSet<()>, Failure> {
        let mut tasks = JoinSet::new();
        let count = self.options.publishers.max(1);
        for publisher in 0..self.options.publishers {
            let spec = PublisherSpec {
                publisher,
                topic: self.topic.clone(),
                messages_per_second: (self.options.messages_per_second / count).max(1),
                message_bytes: self.options.message_bytes,
            };
            let client = self.client(publisher as usize)?;
            tasks.spawn(publish(client, Arc::clone(&self.history), spec, stop.clone()));
        }
        Ok(tasks)
    }

    fn start_consumers(&self, stop: &watch::Receiver<bool>) -> Result<JoinSet<()>, Failure> {
        let mut tasks = JoinSet::new();
        for (subscription_index, subscription) in self.subscriptions.iter().enumerate() {
            let is_exclusive = EXCLUSIVE[subscription_index];
            let check = || ExclusivityCheck::new(&self.cluster, &self.namespace, &self.topic, subscription);
            let exclusive = is_exclusive.then(check).transpose()?;
            let spec = ConsumerSpec { subscription_index, subscription: subscription.clone(), exclusive };
            let count = if is_exclusive { 1 } else { self.cluster.nodes.len() };
            for index in 0..count {
                let client = self.client(index)?;
                tasks.spawn(consume(client, Arc::clone(&self.history), spec.clone(), stop.clone()));
            }
        }
        Ok(tasks)
    }

    fn start_workers(&self) -> Result<Option<Workers>, Failure> {
        let Some((directory, seed)) = &self.options.workers else { return Ok(None) };
        let (subscription, topic) = &self.worker_route;
        Workers::start(directory.as_deref(), *seed, (&self.cluster, &self.namespace), (subscription, topic))
            .map(Some)
    }

    async fn run_load(
        &self,
        nemesis: Option<&mut Nemesis<'_>>,
        workers: Option<&mut Workers>,
    ) -> Result<(), Failure> {
        let duration_ms = u64::try_from(self.options.duration.as_millis()).unwrap_or(u64::MAX);
        let bar = self.output.bar(duration_ms, "publishing and consuming");
        let (faults, fault_counts) = watch::channel(FaultCounts::default());
        let deadline = Instant::now() + self.options.duration;
        let injecting = async {
            let Some(nemesis) = nemesis else {
                sleep(self.options.duration).await;
                return Ok(());
            };
            nemesis.inject_until(deadline, |fault_counts| _ = faults.send_replace(fault_counts)).await
        };
        let killing_workers = async {
            match workers {
                Some(workers) => workers.kill_repeatedly().await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            biased;
            result = injecting => result,
            result = killing_workers => result,
            () = self.show_progress(&bar, &fault_counts) => Ok(()),
        };
        bar.finish_and_clear();
        result
    }

    /// Updates the progress bar. Never returns.
    async fn show_progress(&self, bar: &ProgressBar, fault_counts: &watch::Receiver<FaultCounts>) {
        let started = Instant::now();
        let mut ticks = interval(PROGRESS_INTERVAL);
        loop {
            ticks.tick().await;
            let (counts, fault_counts) =
                (self.history.checker.lock().counts().clone(), *fault_counts.borrow());
            bar.set_position(u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX));
            bar.set_message(format!(
                "{} kills, {} pauses, {} confirmed, {} delivered",
                fault_counts.kills, fault_counts.pauses, counts.confirmed, counts.delivered
            ));
        }
    }

    /// Waits until all confirmed messages are delivered, or until deliveries stop.
    async fn wait_for_deliveries(&self, spinner: &ProgressBar) {
        let mut last_change = (0, Instant::now());
        loop {
            let outstanding = self.history.checker.lock().outstanding();
            if outstanding == 0 {
                break;
            }
            spinner.set_message(format!("draining: {outstanding} to be delivered"));
            let delivered = self.history.checker.lock().counts().delivered;
            if delivered != last_change.0 {
                last_change = (delivered, Instant::now());
            } else if last_change.1.elapsed() >= STALL_TIMEOUT {
                return;
            }
            sleep(PROGRESS_INTERVAL).await;
        }
        sleep(LINGER).await;
    }
}
