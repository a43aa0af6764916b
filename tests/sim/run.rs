//! Runs one seed: forms the cluster, injects faults, ends them, waits until the cluster is idle, and checks the
//! invariants.

use crate::cluster::SimNode;
use crate::faults::{self, FaultKind, Sickness};
use crate::oracle::progress::ProgressCheck;
use crate::oracle::{Violation, end_of_run, restore};
use crate::plan::{NODES, Plan};
use crate::promotion::{self, StoppedStandby};
use crate::rng::Rng;
use crate::upgrade;
use crate::workload::Phase;
use crate::workload::mixture;
use crate::world::World;
use crate::{determinism, net, operator, trace};
use quorate_types::simulation;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Time limit for forming the cluster.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for each recovery step after the faults have ended, such as draining the queues.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long publishing continues after the faults have ended. These messages must be delivered like all others.
const PUBLISH_AFTER_FAULTS: Duration = Duration::from_secs(1);
/// Time limit for replacing a killed leader. Simulated leases and election timeouts are at most one second.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which nodes replace the idle connections that earlier faults have broken.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// The probes of the log entries that a leader proposes after it has read messages.
const BACKGROUND_WORK: [&str; 6] = [
    "backfill scan completed",
    "block compacted",
    "block moved",
    "dead letter stored",
    "dead letter waits for room",
    "dead-letter topic stores nothing",
];
/// Longer than the pause of each task that proposes those.
const REST_MIN: Duration = Duration::from_millis(1_100);
/// How often a condition is checked while waiting for it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The result of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// Length of the fault phase, in simulated time. A replay needs the same length.
    pub fault_duration: Duration,
    /// Whether the run had [the operator](Plan::with_operator).
    pub has_operator: bool,
    /// The first invariant violation, if any.
    pub violation: Option<Violation>,
    /// The trace hash, which covers every event of the run.
    pub trace_hash: u64,
    /// The last lines of the trace.
    pub last_lines: Vec<String>,
    /// How much simulated time passed.
    pub simulated: Duration,
    /// Number of confirmed messages.
    pub confirmed: usize,
    /// Number of injected faults.
    pub faults: u64,
    /// Number of hits of each probe.
    pub probe_hits: BTreeMap<String, u64>,
    /// How often the planted bug was triggered.
    pub bug_hits: u64,
}

impl Report {
    /// The report of a run that panicked or could not start.
    pub(crate) fn failed(plan: &Plan, detail: &str) -> Self {
        Self {
            seed: plan.seed,
            fault_duration: plan.fault_duration,
            has_operator: plan.has_operator,
            violation: Some(Violation::new("panic", detail)),
            trace_hash: 0,
            last_lines: Vec::new(),
            simulated: Duration::ZERO,
            confirmed: 0,
            faults: 0,
            probe_hits: BTreeMap::new(),
            bug_hits: 0,
        }
    }

    /// Describes the result. For a failure, includes the violation, the last events and the command that replays the
    /// seed.
    #[must_use]
    pub fn explain(&self, bug: Option<&str>) -> String {
        let Some(violation) = &self.violation else { return format!("seed {}: passed", self.seed) };
        let bug = bug.map(|bug| format!(" --bug {bug:?}")).unwrap_or_default();
        let kind = if self.has_operator {
            "--operator".to_owned()
        } else {
            format!("--chaos {}", self.fault_duration.as_secs())
        };
        let last_lines: String = self.last_lines.iter().map(|line| format!("    {line}\n")).collect();
        format!(
            "seed {} violated {violation}\n  last events:\n{last_lines}  to replay: target/debug/sim --seed {} {kind}{bug}",
            self.seed, self.seed,
        )
    }
}

/// The counts and the result of a run.
pub(crate) struct Summary {
    pub(crate) simulated: Duration,
    pub(crate) confirmed: usize,
    pub(crate) faults: u64,
    pub(crate) violation: Option<Violation>,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The configuration, faults and workload.
    pub plan: Plan,
    /// Name of the planted bug to enable.
    pub bug: Option<&'static str>,
    /// Print every line of the trace.
    pub print: bool,
}

/// Runs a simulation on a new thread and waits for its report.
#[must_use]
pub fn run(options: RunOptions) -> Report {
    let plan = options.plan.clone();
    let thread = std::thread::Builder::new().name(format!("seed {}", plan.seed)).stack_size(8 << 20);
    match thread.spawn(move || simulate(options)) {
        Ok(running) => running.join().unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied());
            Report::failed(&plan, text.unwrap_or("the simulation panicked"))
        }),
        Err(error) => Report::failed(&plan, &format!("cannot start a thread: {error}")),
    }
}

fn simulate(options: RunOptions) -> Report {
    let RunOptions { plan, bug, print } = options;
    let Plan { seed, fault_duration, has_operator, .. } = plan;
    determinism::enable(seed);
    trace::start(print);
    simulation::start(bug);
    if plan.small_pages {
        simulation::use_small_pages();
    }

    let Summary { simulated, confirmed, faults, violation } =
        if has_operator { operator::run(plan) } else { run_workload(plan) };
    let probe_hits =
        simulation::probe_hits().into_iter().map(|(point, count)| (point.to_owned(), count)).collect();
    let bug_hits = simulation::bug_hits();
    let (trace_hash, last_lines) = trace::finish();
    Report {
        seed,
        fault_duration,
        has_operator,
        violation,
        trace_hash,
        last_lines,
        simulated,
        confirmed,
        faults,
        probe_hits,
        bug_hits,
    }
}

fn run_workload(plan: Plan) -> Summary {
    if let Some(upgrade) = plan.upgrade {
        upgrade.begin();
    }

    let mut world = World::new(plan);
    run_phases(&mut world);

    let mut oracle = world.shared.oracle.borrow_mut();
    Summary {
        simulated: world.now(),
        confirmed: oracle.history.confirmed_count(),
        faults: world.faults,
        violation: oracle.take_violation(),
    }
}

fn run_phases(world: &mut World<'_>) {
    if world.plan.workload.mixture {
        world.spawn_client("mixer", mixture::run(Rc::clone(&world.shared)));
    }
    if world.plan.voters > NODES {
        set_replica_count(world);
    }
    if world.plan.form_before_faults
        && !wait_for(world, FORMATION_TIMEOUT, "the cluster did not form", pending_formation)
    {
        return;
    }
    let mut stopped_standby = None;
    if !inject_faults(world, &mut stopped_standby) {
        return;
    }
    trace::line(format_args!("ending all faults"));
    faults::heal(world);
    world.shared.enter_phase(Phase::Recovering);
    if !advance(world, PUBLISH_AFTER_FAULTS) {
        return;
    }
    if !check_leader_shortage(world) {
        return;
    }
    world.shared.enter_phase(Phase::Draining);
    if !wait_for(world, RECOVERY_TIMEOUT, "the cluster did not become idle", pending_work) {
        return;
    }
    trace::line(format_args!("the cluster is idle"));
    end_of_run::check(&world.cluster, &mut world.shared.oracle.borrow_mut());
    if !check_rest(world) {
        return;
    }
    if world.plan.restore && !check_restore(world) {
        return;
    }
    if let Some(standby) = stopped_standby {
        promotion::check(world, &standby);
    } else if world.plan.survivors {
        cancel_storage_failures(world);
        crate::survivors::check(world);
    } else if world.plan.dns_outage {
        check_failover_without_dns(world);
    } else if let Some(sickness) = world.plan.sickness {
        // A corrupted node may still fail, and no other node may be sick then.
        let mut rng = Rng::new(world.plan.seed, "sick node");
        let leader = world.vhost_leader().filter(|_| rng.percent(50));
        let corrupted = world.corrupted().filter(|index| !world.cluster.node(*index).is_standby);
        let any = rng.index(voter_count(world));
        check_progress(world, sickness, corrupted.or(leader).unwrap_or(any));
    }
}

/// Checks that no task of a leader keeps moving or copying messages. Returns `false` after a violation.
fn check_rest(world: &mut World<'_>) -> bool {
    let last_change = Cell::new((0, world.now()));

    wait_for(world, RECOVERY_TIMEOUT, "the leaders did not come to rest", |world| {
        let hits = simulation::probe_hits();
        let work: u64 = hits
            .into_iter()
            .filter(|(probe, _)| BACKGROUND_WORK.contains(probe))
            .map(|(_, count)| count)
            .sum();
        if work != last_change.get().0 {
            last_change.set((work, world.now()));
        }

        (world.now() < last_change.get().1 + REST_MIN).then(|| "a task still writes".to_owned())
    })
}

fn voter_count(world: &World<'_>) -> usize {
    world.cluster.nodes.iter().filter(|node| !node.is_standby).count()
}

/// Makes every voter a replica of every group, while the workload is starting.
fn set_replica_count(world: &mut World<'_>) {
    let shared = Rc::clone(&world.shared);
    let count = u32::try_from(world.plan.voters).unwrap_or_default();

    world.spawn_client("operator", async move {
        let Some(client) = shared.client(&mut shared.rng("operator"), None) else { return };
        while client.set_replicas(None, count).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
}

/// Leaves one node sick, and checks that the clients of another make progress.
pub(crate) fn check_progress(world: &mut World<'_>, sickness: Sickness, node_index: usize) {
    cancel_storage_failures(world);
    if !advance(world, SETTLING_TIME) {
        return;
    }

    let is_prepared = Rc::new(Cell::new(false));
    let check = ProgressCheck {
        sickness,
        sick_host: world.cluster.node(node_index).host.clone(),
        healthy_host: world.cluster.node((node_index + 1) % voter_count(world)).host.clone(),
        is_prepared: Rc::clone(&is_prepared),
    };
    let task = world.spawn_client("survivor", check.run());

    while !task.is_done() && world.step() {
        if is_prepared.take() {
            sickness.inject(world, node_index);
        }
    }

    if let Some(Err(detail)) = task.take_result() {
        trace_replicas(world);
        world
            .shared
            .oracle
            .borrow_mut()
            .report(Violation::new("progress", format!("{sickness:?}: {detail}")));
    }
}

/// Cancels the failures that are still pending, because they would restart a second node.
fn cancel_storage_failures(world: &World<'_>) {
    for node in &world.cluster.nodes {
        node.disk.fail_sync_after(u64::MAX);
        node.store.fail_apply_after(u64::MAX);
    }
}

/// Restores a backup and compares it with the original. Returns `false` after a violation.
fn check_restore(world: &mut World<'_>) -> bool {
    let shared = Rc::clone(&world.shared);
    let task = world.spawn_client("restorer", async move {
        let Some(client) = shared.client(&mut shared.rng("restore"), None) else { return };
        let result = restore::check(client).await;
        shared.oracle.borrow_mut().check(result);
    });

    wait_for(world, RECOVERY_TIMEOUT, "the restore did not end", |world| {
        if task.is_done() { pending_formation(world) } else { Some("it is still running".to_owned()) }
    })
}

/// Checks that a leader that dies while name resolution is down is replaced. Runs last, so that no other fault can
/// delay the election.
fn check_failover_without_dns(world: &mut World<'_>) {
    let Some(leader) = world.vhost_leader() else { return };
    trace::line(format_args!("name resolution is down; killing {}", world.cluster.node(leader).host));
    cancel_storage_failures(world);
    net::set_names_resolve(false);
    world.cluster.node(leader).kill(&mut world.sim);
    wait_for(world, FAILOVER_TIMEOUT, "no leader was elected without name resolution", leaderless_group);
}

fn leaderless_group(world: &World<'_>) -> Option<String> {
    let groups: Vec<_> = world.cluster.nodes.iter().flat_map(SimNode::groups).collect();
    let is_led = |id| groups.iter().any(|group| group.id() == id && group.leadership().borrow().is_leader);
    let leaderless = groups.iter().find(|group| !is_led(group.id()))?;
    Some(format!("group {} has no leader", leaderless.id()))
}

/// Injects the plan's shortage on a virtual host's leader and waits until another node leads. Returns `false`
/// after a violation.
fn check_leader_shortage(world: &mut World<'_>) -> bool {
    let Some(shortage) = world.plan.shortage else { return true };
    // No other node can take over while a lost disk is being replaced.
    let missing_voter = |world: &World<'_>| (!world.is_healthy()).then(|| "a group lacks a voter".to_owned());
    if !wait_for(world, RECOVERY_TIMEOUT, "the groups did not regain all of their voters", missing_voter) {
        return false;
    }
    let Some(at) = world.vhost_leader() else { return true };
    // A leader does not hand over to a node whose clock is wrong.
    for node in &world.cluster.nodes {
        node.clock.synchronize_with(&world.cluster.node(at).clock);
    }
    faults::set_shortage(world, at, shortage, true);
    let leads = move |world: &World<'_>| world.leads_vhost(at).then(|| format!("{shortage:?}"));
    let handed_over =
        wait_for(world, RECOVERY_TIMEOUT, "the leader with a shortage did not hand over", leads);
    faults::set_shortage(world, at, shortage, false);
    handed_over
}

/// Runs the fault phase. Returns `false` after a violation.
fn inject_faults(world: &mut World<'_>, stopped_standby: &mut Option<StoppedStandby>) -> bool {
    let mut rng = Rng::new(world.plan.seed, "faults");
    let kinds: Vec<(FaultKind, Duration)> = world.plan.faults.iter().map(|(k, d)| (*k, *d)).collect();
    let mut due: Vec<(Duration, FaultKind, Duration)> = kinds
        .into_iter()
        .map(|(kind, interval)| (world.now() + random_interval(&mut rng, interval), kind, interval))
        .collect();
    let start = world.now();
    let mut promotion = world.plan.promotion;

    while world.now() < start + world.plan.fault_duration {
        if !world.step() {
            return false;
        }
        if let Some(promotion) = promotion.as_mut().filter(|_| stopped_standby.is_none()) {
            *stopped_standby = promotion.prepare(world, start);
        }
        if let Some(upgrade) = world.plan.upgrade {
            upgrade.advance(world.now() - start);
        }
        for (at, kind, interval) in &mut due {
            if world.now() >= *at {
                *at = world.now() + random_interval(&mut rng, *interval);
                faults::inject(world, *kind, &mut rng);
            }
        }
    }
    true
}

fn random_interval(rng: &mut Rng, interval: Duration) -> Duration {
    let ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
    rng.ms(1, 2 * ms)
}

pub(crate) fn advance(world: &mut World<'_>, time: Duration) -> bool {
    let end = world.now() + time;
    while world.now() < end {
        if !world.step() {
            return false;
        }
    }
    true
}

/// Advances the simulation until `pending` returns `None`, and records a liveness violation if that takes longer than
/// `limit`. Returns `false` after any violation.
pub(crate) fn wait_for(
    world: &mut World<'_>,
    limit: Duration,
    detail: &str,
    pending: impl Fn(&World<'_>) -> Option<String>,
) -> bool {
    let deadline = world.now() + limit;
    loop {
        if !advance(world, POLL_INTERVAL) {
            return false;
        }
        let Some(why) = pending(world) else { return true };
        if world.now() >= deadline {
            trace_replicas(world);
            let violation = Violation::new("liveness", format!("{detail} within {limit:?}: {why}"));
            world.shared.oracle.borrow_mut().report(violation);
            return false;
        }
    }
}

/// Writes the status of every replica to the trace, to help diagnose a liveness violation.
fn trace_replicas(world: &World<'_>) {
    for node in &world.cluster.nodes {
        for group in node.groups() {
            let status = group.status();
            trace::line(format_args!(
                "{} group {}: {:?} of term {} (leader {:?}), last {:?}, committed {:?}, applied {:?}, voters {:?}, learners {:?}",
                node.host,
                status.group,
                status.role,
                status.leadership.term,
                status.leadership.leader.map(|leader| leader.node),
                status.last_index,
                status.committed,
                status.applied,
                status.members.voters,
                status.members.learners,
            ));
        }
    }
}

fn pending_formation(world: &World<'_>) -> Option<String> {
    let nodes = world.cluster.active();
    let waiting =
        nodes.filter_map(|node| node.unready_reason().map(|why| format!("{}: {why}", node.host))).next();
    let subscribed = world.shared.queues.borrow().len() as u64 >= world.plan.workload.queues;
    let has_links = !world.plan.workload.links || world.shared.oracle.borrow().links.is_set_up;
    let is_growing = world.plan.voters > NODES && !world.is_healthy();

    waiting
        .or_else(|| (!subscribed || !has_links).then(|| "the queues or links do not exist yet".to_owned()))
        .or_else(|| is_growing.then(|| "a group lacks a voter".to_owned()))
}

fn pending_work(world: &World<'_>) -> Option<String> {
    end_of_run::pending_work(&world.cluster, &world.shared.oracle.borrow())
        .or_else(|| upgrade::pending_raise(&world.cluster, world.plan.upgrade))
}
