//! Runs one trial of `quorate prove`: creates a topic and queues, applies load and optional faults, waits for
//! the remaining deliveries, and audits the result.
//!
//! The [`Nemesis`] injects the faults. With `--exactly-once`, [`Workers`] also move every message to a second topic.

use crate::checker::Checker;
use crate::cluster::Cluster;
use crate::consumers::consume;
use crate::error::ProveError;
use crate::exclusive::ExclusivityCheck;
use crate::history::History;
use crate::nemesis::{FaultCounts, Nemesis};
use crate::progress::Progress;
use crate::publishers::publish;
use crate::report::Report;
use crate::verdict::Violations;
use crate::workers::Workers;
use crate::{amqp, audit, mqtt};
use quorate_client::{Client, ConfigureMode, OsEntropy};
use quorate_topology::Settings;
use quorate_types::Entropy;
use quorate_types::mqtt::ClientId;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

/// Retention of the trial's topics. The final read needs every message, so this must be longer than any trial.
const RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// If no message is delivered for this long, the outstanding messages count as lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Time to keep consuming after the last expected delivery, to detect unexpected ones.
const LINGER: Duration = Duration::from_secs(1);

/// Time for all nodes to become ready after the last fault.
const HEAL_TIMEOUT: Duration = Duration::from_secs(90);

/// Time between updates of the progress display.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The protocol of a trial's publishers and consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Quorate's own protocol.
    Grpc,
    /// AMQP 0-9-1, with confirms and transactions.
    Amqp,
    /// MQTT 5, with QoS 1 and 2, persistent sessions and wills.
    Mqtt,
}

/// The load and duration of a trial.
#[derive(Clone, Copy, Debug)]
pub struct TrialOptions {
    /// How long to publish and inject faults.
    pub duration: Duration,
    /// How publishers and consumers connect.
    pub protocol: Protocol,
    /// Also check that workers move each message exactly once.
    ///
    /// Workers publish each message to another topic and ack it in the same commit. They are killed at random.
    pub exactly_once: bool,
    /// Number of publishers, each with its own client and session.
    pub publishers: u32,
    /// Messages per second, over all publishers.
    pub rate: u32,
    /// Message size in bytes.
    pub message_bytes: usize,
}

/// A trial on a running cluster. Its publishers and consumers share it.
pub struct Trial {
    pub(crate) options: TrialOptions,
    pub(crate) cluster: Cluster,
    /// The nodes' ports for AMQP or MQTT, as `host:port`. Empty for gRPC.
    pub(crate) addresses: Vec<String>,
    pub(crate) topic: String,
    /// The checker identifies a queue by its index in this list. With MQTT, these are the client IDs of sessions.
    pub(crate) queues: [String; 2],
    /// The queue that workers consume, and the topic that they publish to.
    pub(crate) worker_route: (String, String),
    pub(crate) history: History,
}

/// Whether each queue is exclusive. The first has one consumer, so order can be checked. The second has one
/// consumer per node, like a work queue.
const EXCLUSIVE: [bool; 2] = [true, false];

impl Trial {
    /// Creates a trial. Its random id is part of its payloads and of the names of its topics and queues.
    ///
    /// `addresses` are the nodes' ports for AMQP or MQTT, as `host:port`. A trial over gRPC needs none.
    pub fn new(options: TrialOptions, cluster: Cluster, addresses: Vec<String>) -> Arc<Self> {
        let trial_id = OsEntropy.next_u64();
        let topic = format!("prove-{trial_id:016x}");
        let queues = [format!("{topic}-one"), format!("{topic}-many")];

        // A session has one consumer at a time.
        let is_mqtt = options.protocol == Protocol::Mqtt;
        let history = History::new(trial_id, &options, &EXCLUSIVE.map(|exclusive| exclusive || is_mqtt));
        let worker_route = (format!("{topic}-work"), format!("{topic}-out"));
        Arc::new(Self {
            options,
            cluster,
            addresses,
            topic: if is_mqtt { quorate_types::mqtt::TOPIC.to_owned() } else { topic },
            queues,
            worker_route,
            history,
        })
    }

    /// Whether the queue with this index has one consumer at a time.
    pub(crate) fn is_exclusive(queue: usize) -> bool {
        EXCLUSIVE[queue]
    }

    /// Runs the trial, with faults if there is a nemesis, and returns its report.
    ///
    /// `seed` decides when workers are killed. They write their logs into `directory`; without one, their logs are
    /// discarded.
    ///
    /// # Errors
    /// [`ProveError`] if the trial cannot be prepared or audited, or if a process cannot be controlled.
    pub async fn run(
        self: &Arc<Self>,
        mut nemesis: Option<Nemesis<'_>>,
        seed: u64,
        directory: Option<&Path>,
        progress: &mut dyn Progress,
    ) -> Result<Report, ProveError> {
        let clients: Vec<Client> =
            (0..self.cluster.nodes.len()).map(|index| self.client(index)).collect::<Result<_, _>>()?;
        let first_client = clients.first().ok_or(ProveError::NoNode)?;
        self.prepare(first_client).await?;
        let started = Instant::now();
        let (stop_publishers, publishers_stop) = watch::channel(false);
        let (stop_consumers, consumers_stop) = watch::channel(false);
        let mut consumers = self.start_consumers(&consumers_stop)?;
        let mut publishers = self.start_publishers(&publishers_stop)?;
        let mut workers = self.start_workers(seed, directory, &mut consumers, &consumers_stop)?;

        self.history.mark_load_boundary();
        self.run_load(nemesis.as_mut(), workers.as_mut(), progress).await?;
        self.history.mark_load_boundary();
        // The send fails only if all publishers have already exited.
        let _ = stop_publishers.send(true);
        progress.begin_step("waiting for all nodes to recover", None);
        if let Some(nemesis) = nemesis.as_mut() {
            nemesis.heal(HEAL_TIMEOUT).await?;
        }
        while publishers.join_next().await.is_some() {}
        self.wait_for_deliveries(progress).await;
        if let Some(workers) = workers.as_mut() {
            workers.restart_stopped()?;
        }
        if self.options.exactly_once {
            progress.set_text("waiting for the workers");
            audit::wait_until_settled(first_client, &self.worker_route.0, STALL_TIMEOUT).await?;
        }
        let _ = stop_consumers.send(true);
        while consumers.join_next().await.is_some() {}
        progress.set_text("reading the topic back through every node");
        self.history.checker.lock().expect_final_reads(clients.len());
        audit::read_back(&clients, &self.topic, &self.history, Checker::record_stored, progress).await?;
        if self.options.exactly_once {
            let topic = &self.worker_route.1;
            audit::read_back(&clients, topic, &self.history, Checker::record_moved, progress).await?;
        }
        let (counts, mut violations) = self.history.checker.lock().finish(self.options.exactly_once);
        let wills = self.check_wills(first_client, &mut violations).await?;
        let all_compared =
            audit::check_consistency(first_client, &self.queue_names(), &mut violations).await?;
        progress.end_step();
        if !all_compared {
            progress.note("some replicas were behind or unreachable, so their state was not compared");
        }
        violations.workers_crashed = workers.as_ref().map_or(0, |workers| workers.crashes);
        let fault_counts = nemesis.map(|n| n.counts).unwrap_or_default();
        let mut report = Report::new(counts, violations, self.history.longest_gap(), fault_counts);
        report.seconds = started.elapsed().as_secs_f64();
        report.publishers = self.options.publishers;
        report.queues = self.queues.len();
        report.wills = wills;

        let kills =
            workers.map_or(self.history.amqp_worker_kills.load(Ordering::Relaxed), |workers| workers.kills);
        report.worker_kills = self.options.exactly_once.then_some(kills);
        Ok(report)
    }

    /// Deletes the trial's queues and topics, and its virtual host if it created one. Used after a run with
    /// `--nodes`.
    ///
    /// # Errors
    /// [`ProveError`] if the cluster refuses a deletion or does not answer.
    pub async fn clean_up(&self) -> Result<(), ProveError> {
        let client = self.client(0)?;
        for queue in &self.queues {
            client.delete_queue(queue).await?;
        }
        if self.options.exactly_once {
            client.delete_queue(&self.worker_route.0).await?;
            client.delete_topic(&self.worker_route.1).await?;
        }
        client.delete_topic(&self.topic).await?;
        Ok(())
    }

    fn queue_names(&self) -> [String; 2] {
        self.queues.clone().map(|name| match ClientId::parse(&name) {
            Ok(client_id) if self.options.protocol == Protocol::Mqtt => client_id.queue_name().to_string(),
            _ => name,
        })
    }

    /// Returns the number of lost connections, if the protocol has wills.
    async fn check_wills(
        &self,
        client: &Client,
        violations: &mut Violations,
    ) -> Result<Option<u64>, ProveError> {
        if self.options.protocol != Protocol::Mqtt {
            return Ok(None);
        }

        let devices = self.history.devices.lock().clone();
        devices.check(client, &self.topic, violations).await.map(Some)
    }

    /// Returns a client that connects first to the node at `index`.
    fn client(&self, index: usize) -> Result<Client, ProveError> {
        Ok(self.cluster.client(index)?)
    }

    async fn prepare(&self, client: &Client) -> Result<(), ProveError> {
        let retention = Settings::new().with("retention-age", Some(RETENTION_MS));
        if self.options.protocol == Protocol::Mqtt {
            // A standard exchange is always created with its standard settings.
            client.create_topic(&self.topic, Settings::new()).await?;
            client.configure_topic(&self.topic, &retention, ConfigureMode::KeepMessages).await?;
            return mqtt::subscribe(self).await;
        }

        client.create_topic(&self.topic, retention.clone()).await?;
        if self.options.exactly_once {
            client.create_topic(&self.worker_route.1, retention).await?;
            let config = Settings::new();
            client.create_queue(&self.worker_route.0, config, &[(&self.topic, "#")]).await?;
        }
        for queue in &self.queues {
            let config = Settings::new();
            client.create_queue(queue, config, &[(&self.topic, "#")]).await?;
        }
        Ok(())
    }

    fn start_publishers(self: &Arc<Self>, stop: &watch::Receiver<bool>) -> Result<JoinSet<()>, ProveError> {
        let mut tasks = JoinSet::new();
        for index in 0..self.options.publishers {
            let (trial, stop) = (Arc::clone(self), stop.clone());

            match self.options.protocol {
                Protocol::Grpc => tasks.spawn(publish(self.client(index as usize)?, trial, index, stop)),
                Protocol::Amqp => tasks.spawn(amqp::publish(trial, index, stop)),
                Protocol::Mqtt => tasks.spawn(mqtt::publish(trial, index, stop)),
            };
        }

        if self.options.protocol == Protocol::Mqtt {
            for device in 0..self.addresses.len() {
                tasks.spawn(mqtt::run_device(Arc::clone(self), device, stop.clone()));
            }
        }
        Ok(tasks)
    }

    fn start_consumers(self: &Arc<Self>, stop: &watch::Receiver<bool>) -> Result<JoinSet<()>, ProveError> {
        let mut tasks = JoinSet::new();
        for (queue, is_exclusive) in EXCLUSIVE.into_iter().enumerate() {
            let count = if is_exclusive || self.options.protocol == Protocol::Mqtt {
                1
            } else {
                self.cluster.nodes.len()
            };
            for node in 0..count {
                let (trial, stop) = (Arc::clone(self), stop.clone());

                match self.options.protocol {
                    Protocol::Grpc => {
                        let exclusive = is_exclusive.then(|| ExclusivityCheck::new(self)).transpose()?;
                        tasks.spawn(consume(self.client(node)?, trial, queue, exclusive, stop))
                    }
                    Protocol::Amqp => tasks.spawn(amqp::consume(trial, queue, node, stop)),
                    Protocol::Mqtt => tasks.spawn(mqtt::consume(trial, queue, stop)),
                };
            }
        }
        Ok(tasks)
    }

    /// Starts the workers of `--exactly-once`. Returns them if they are processes. AMQP workers are added to `tasks`.
    fn start_workers(
        self: &Arc<Self>,
        seed: u64,
        directory: Option<&Path>,
        tasks: &mut JoinSet<()>,
        stop: &watch::Receiver<bool>,
    ) -> Result<Option<Workers>, ProveError> {
        match self.options.protocol {
            _ if !self.options.exactly_once => Ok(None),
            Protocol::Mqtt => Ok(None),
            Protocol::Grpc => Workers::start(self, seed, directory).map(Some),
            Protocol::Amqp => {
                for node in 0..self.addresses.len() {
                    tasks.spawn(amqp::work(Arc::clone(self), node, seed, stop.clone()));
                }
                Ok(None)
            }
        }
    }

    async fn run_load(
        &self,
        nemesis: Option<&mut Nemesis<'_>>,
        workers: Option<&mut Workers>,
        progress: &mut dyn Progress,
    ) -> Result<(), ProveError> {
        progress.begin_step("publishing and consuming", Some(self.options.duration));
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
            () = self.show_progress(progress, &fault_counts) => Ok(()),
        };
        progress.end_step();
        result
    }

    /// Updates the progress display. Never returns.
    async fn show_progress(&self, progress: &mut dyn Progress, fault_counts: &watch::Receiver<FaultCounts>) {
        let started = Instant::now();
        let mut ticks = interval(PROGRESS_INTERVAL);
        loop {
            ticks.tick().await;
            let (counts, fault_counts) =
                (self.history.checker.lock().counts().clone(), *fault_counts.borrow());
            progress.set_elapsed(started.elapsed());
            progress.set_text(&format!(
                "{} kills, {} pauses, {} confirmed, {} delivered",
                fault_counts.kills, fault_counts.pauses, counts.confirmed, counts.delivered
            ));
        }
    }

    /// Waits until all confirmed messages are delivered, or until deliveries stop.
    async fn wait_for_deliveries(&self, progress: &mut dyn Progress) {
        let mut last_change = (0, Instant::now());
        loop {
            let outstanding = self.history.checker.lock().outstanding();
            if outstanding == 0 {
                break;
            }
            progress.set_text(&format!("draining: {outstanding} to be delivered"));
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
