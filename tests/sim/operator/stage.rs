//! [`Stage`]: the simulated network with all sites, and the loop that advances time.

use super::site::{Pod, Site};
use crate::cluster::ProcessState;
use crate::oracle::{Violation, balancing};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::{determinism, trace};
use futures::future::LocalBoxFuture;
use quorate_types::simulation;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use turmoil::{Builder, Sim};

/// The step by which time advances. These runs last for minutes, and test nothing that depends on a finer timing.
const TICK: Duration = Duration::from_millis(5);
/// The time between two observations. A replica has synced an entry this long after it has applied it.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a supervisor restarts a node that has failed.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// No run comes close to this length, because each wait has a limit.
const DURATION_MAX: Duration = Duration::from_secs(3_600);

/// The state of one run.
pub(super) struct Stage {
    pub(super) plan: Plan,
    pub(super) sim: Sim<'static>,
    /// The original comes first.
    pub(super) sites: Vec<Site>,
    pub(super) faults: u64,
    /// The IDs of the clusters that have been healthy.
    pub(super) known_clusters: BTreeSet<String>,
    /// All clients share one host, because the cost of a tick grows with the square of the number of hosts.
    client_tasks: mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>,
    now: Duration,
    observed_at: Duration,
}

impl Stage {
    pub(super) fn new(plan: Plan) -> Self {
        let mut sim = Builder::new()
            .rng_seed(Rng::new(plan.seed, "network").next())
            .simulation_duration(DURATION_MAX)
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(TICK)
            // turmoil never frees the port of a connection that has failed, and nodes keep calling their lost peers.
            .ephemeral_ports(10_000..=u16::MAX)
            .tcp_capacity(1 << 16)
            .enable_random_order()
            .build();

        let (client_tasks, mut tasks) = mpsc::unbounded_channel();
        sim.client("desk", async move {
            while let Some(task) = tasks.recv().await {
                tokio::task::spawn_local(task);
            }
            Ok(())
        });

        let plan = plan.with_faults(&[]);
        Self {
            plan,
            sim,
            sites: Vec::new(),
            faults: 0,
            known_clusters: BTreeSet::new(),
            client_tasks,
            now: Duration::ZERO,
            observed_at: Duration::ZERO,
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.now
    }

    pub(super) fn add_site(&mut self, site: Site) {
        self.sites.push(site);
    }

    /// Stops and forgets all sites except the original.
    pub(super) fn remove_copies(&mut self) {
        for mut site in self.sites.split_off(1) {
            site.pods.values_mut().for_each(|pod| pod.stop(&mut self.sim));
            site.hosts.take();
        }
    }

    pub(super) fn start(&mut self, site: usize, node: u64) {
        if let Some(pod) = self.sites[site].pods.get_mut(&node) {
            pod.start(&mut self.sim);
        }
    }

    pub(super) fn start_all(&mut self, site: usize) {
        self.sites[site].pods.values_mut().for_each(|pod| pod.start(&mut self.sim));
    }

    pub(super) fn stop(&mut self, site: usize, node: u64) {
        if let Some(pod) = self.sites[site].pods.get_mut(&node) {
            pod.stop(&mut self.sim);
        }
    }

    pub(super) fn wipe(&mut self, site: usize, node: u64) {
        self.sites[site].wipe(node, &mut self.sim);
    }

    /// Starts a client task. It is cancelled when the receiver of its result is dropped.
    pub(super) fn spawn<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> oneshot::Receiver<T> {
        let (mut sender, result) = oneshot::channel();

        self.detach(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                value = work => drop(sender.send(value)),
            }
        });
        result
    }

    /// Starts a client task whose result is not needed.
    pub(super) fn detach(&self, work: impl Future<Output = ()> + 'static) {
        // The receiver lives as long as the simulation.
        drop(self.client_tasks.send(Box::pin(work)));
    }

    /// Runs a client task, which must have a time limit, and returns its result.
    pub(super) fn call<T: 'static>(
        &mut self,
        work: impl Future<Output = T> + 'static,
    ) -> Result<T, Violation> {
        let mut result = self.spawn(work);

        loop {
            if let Ok(value) = result.try_recv() {
                return Ok(value);
            }
            self.step()?;
        }
    }

    pub(super) fn advance(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.now + time;
        while self.now < end {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        determinism::set_elapsed(self.now);
        self.sim
            .step()
            .map_err(|error| Violation::new("panic", format!("the simulation failed: {error}")))?;
        self.now += TICK;
        determinism::set_elapsed(self.now);

        // A disk that goes back in time breaks the rules of Raft, so those are not checked.
        for fact in simulation::take_facts() {
            trace::fact(&fact);
            balancing::check(&fact)?;
        }
        if self.now >= self.observed_at + OBSERVE_INTERVAL {
            self.observed_at = self.now;
            for site in &mut self.sites {
                site.pods.values_mut().for_each(|pod| pod.holdings.age(&pod.node));
                site.observe();
            }
        }

        let mut pods = self.sites.iter_mut().flat_map(|site| site.pods.values_mut());
        pods.try_for_each(|pod| supervise(pod, &mut self.sim, self.now))
    }
}

/// Restarts a node that has exited. Only damage and a removal may make a node exit.
fn supervise(pod: &mut Pod, sim: &mut Sim<'_>, now: Duration) -> Result<(), Violation> {
    match pod.node.process() {
        ProcessState::Restarting => pod.node.restart(sim),
        ProcessState::Down if pod.restart_at.is_some_and(|time| time <= now) => pod.start(sim),
        ProcessState::Exited => {
            let failure = pod.node.take_failure().unwrap_or_default();
            let detail = format!("{} exited: {failure}", pod.node.host);
            trace::line(format_args!("{detail}"));
            pod.stop(sim);

            if failure.contains("was removed from the cluster") {
                pod.is_removed = true;
            } else if failure.contains("damaged") {
                pod.restart_at = Some(now + RESTART_DELAY);
            } else {
                return Err(Violation::new("fail_stop", detail));
            }
        }
        ProcessState::Up | ProcessState::Down => {}
    }
    Ok(())
}
