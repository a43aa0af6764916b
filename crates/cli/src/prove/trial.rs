//! Runs one trial of `quorate prove`: creates a topic and queues, applies load and optional faults, waits for
//! the remaining deliveries, and audits the result.
//!
//! The [`Nemesis`] injects the faults. With `--exactly-once`, [`Workers`] also move every message to a second topic.

use super::checker::Checker;
use super::consumers::consume;
use super::exclusive::ExclusivityCheck;
use super::history::History;
use super::nemesis::{FaultCounts, Nemesis};
use super::publishers::publish;
use super::report::Report;
use super::verdict::Violations;
use super::workers::Workers;
use super::{amqp, audit, mqtt};
use crate::connect::access::ClusterTarget;
use crate::connect::clients::client_starting_at;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    /// Quorate's own protocol.
    Grpc,
    /// AMQP 0-9-1, with confirms and transactions.
    Amqp,
    /// MQTT 5, with QoS 1 and 2, persistent sessions and wills.
    Mqtt,
}

/// The load and duration of a trial.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct TrialOptions {
    /// How long to publish and inject faults.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = quorate_client::syntax::parse_duration)]
    pub(crate) duration: Duration,
    /// How publishers and consumers connect.
    #[arg(long, value_enum, default_value_t = Protocol::Grpc)]
    pub(crate) protocol: Protocol,
    /// Also check that workers move each message exactly once.
    ///
    /// Workers publish each message to another topic and ack it in the same commit. They are killed at random.
    #[arg(long)]
    pub(crate) exactly_once: bool,
    /// Number of publishers, each with its own client and session.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) publishers: u32,
    /// Messages per second, over all publishers.
    #[arg(long, value_name = "N", default_value_t = 2_000)]
    pub(crate) rate: u32,
    /// Message size in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    pub(crate) message_bytes: usize,
}

/// A trial on a running cluster. Its publishers and consumers share it.
pub(crate) struct Trial {
    pub(super) options: TrialOptions,
    pub(super) cluster: ClusterTarget,
    /// The nodes' ports for AMQP or MQTT, as `host:port`. Empty for gRPC.
    pub(super) addresses: Vec<String>,
    pub(super) topic: String,
    /// The checker identifies a queue by its index in this list. With MQTT, these are the client IDs of sessions.
    pub(super) queues: [String; 2],
    /// The queue that workers consume, and the topic that they publish to.
    pub(super) worker_route: (String, String),
    pub(super) history: History,
    output: Output,
}

/// Whether each queue is exclusive. The first has one consumer, so order can be checked. The second has one
/// consumer per node, like a work queue.
const EXCLUSIVE: [bool; 2] = [true, false];

impl Trial {
    /// Creates a trial. Its random id is part of its payloads and of the names of its topics and queues.
    pub(crate) fn new(
        options: TrialOptions,
        cluster: ClusterTarget,
        addresses: Vec<String>,
        output: Output,
    ) -> Arc<Self> {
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
            output,
        })
    }

    /// Whether the queue with this index has one consumer at a time.
    pub(super) fn is_exclusive(queue: usize) -> bool {
        EXCLUSIVE[queue]
    }

    /// Runs the trial, with faults if there is a nemesis, and returns its report.
    ///
    /// `seed` decides when workers are killed. They write their logs into `directory`; without one, their logs are
    /// discarded.
    pub(crate) async fn run(
        self: &Arc<Self>,
        mut nemesis: Option<Nemesis<'_>>,
        seed: u64,
        directory: Option<&Path>,
    ) -> Result<Report, Failure> {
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
        let mut workers = self.start_workers(seed, directory, &mut consumers, &consumers_stop)?;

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
        }
        if self.options.exactly_once {
            spinner.set_message("waiting for the workers");
            audit::wait_until_settled(first_client, &self.worker_route.0, STALL_TIMEOUT).await?;
        }
        let _ = stop_consumers.send(true);
        while consumers.join_next().await.is_some() {}
        spinner.set_message("reading the topic back through every node");
        self.history.checker.lock().expect_final_reads(clients.len());
        audit::read_back(&clients, &self.topic, &self.history, Checker::record_stored, &spinner).await?;
        if self.options.exactly_once {
            let topic = &self.worker_route.1;
            audit::read_back(&clients, topic, &self.history, Checker::record_moved, &spinner).await?;
        }
        let (counts, mut violations) = self.history.checker.lock().finish(self.options.exactly_once);
        let wills = self.check_wills(first_client, &mut violations).await?;
        let all_compared =
            audit::check_consistency(first_client, &self.queue_names(), &mut violations).await?;
        spinner.finish_and_clear();
        if !all_compared {
            self.output.note("some replicas were behind or unreachable, so their state was not compared");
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
    pub(crate) async fn clean_up(&self) -> Result<(), Failure> {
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
    ) -> Result<Option<u64>, Failure> {
        if self.options.protocol != Protocol::Mqtt {
            return Ok(None);
        }

        let devices = self.history.devices.lock().clone();
        devices.check(client, &self.topic, violations).await.map(Some)
    }

    /// Returns a client that connects first to the node at `index`.
    fn client(&self, index: usize) -> Result<Client, Failure> {
        client_starting_at(&self.cluster, index)
    }

    async fn prepare(&self, client: &Client) -> Result<(), Failure> {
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

    fn start_publishers(self: &Arc<Self>, stop: &watch::Receiver<bool>) -> Result<JoinSet<()>, Failure> {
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

    fn start_consumers(self: &Arc<Self>, stop: &watch::Receiver<bool>) -> Result<JoinSet<()>, Failure> {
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
    ) -> Result<Option<Workers>, Failure> {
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
