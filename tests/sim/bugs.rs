//! The list of planted bugs: deliberate mistakes in production code that the simulator can enable, to verify that its
//! invariant checks detect them.
//!
//! To add one, guard the mistake with [`quorate_types::simulation::bug_enabled`] and add its name here. A bug that random seeds
//! rarely trigger gets a scenario in `tests/rare_faults.rs` instead.
//!
//! Any change to the code alters the run of every seed, so no seed is recorded here. Instead, a bug can name the faults and the
//! workload that it needs, and the search skips the seeds whose plans lack them.

use crate::faults::FaultKind::{BitRot, FailedSync, LostSector, PowerCutAll, Wipe};
use crate::faults::Sickness;
use crate::oracle::Violation;
use crate::plan::Plan;
use crate::pool::Pool;
use crate::run::Report;
use anyhow::{Result, bail, ensure};
use std::fmt;

/// A bug counts as undetected after this many runs.
const RUNS_MAX: usize = 300;

/// A deliberate mistake in production code.
#[derive(Clone, Copy, Debug)]
pub struct PlantedBug {
    /// The argument of `bug_enabled`.
    pub name: &'static str,
    is_worth_running: fn(&Plan) -> bool,
    needs_operator: bool,
}

/// The run that has detected a planted bug.
#[derive(Debug)]
pub struct Detection {
    /// Number of runs up to and including this one.
    pub runs: usize,
    name: &'static str,
    seed: u64,
    violation: Violation,
}

/// The planted bugs that random seeds must detect.
pub const BUGS: &[PlantedBug] = &[
    // Storage.
    bug("skip the fsync").needs(|plan| plan.injects(PowerCutAll)),
    bug("acknowledge before the fsync").needs(|plan| plan.injects(PowerCutAll)),
    bug("continue after a failed fsync").needs(|plan| plan.injects(FailedSync)),
    bug("ignore checksums").needs(|plan| plan.injects(BitRot)),
    bug("retire a segment that is still in use"),
    bug("an unreadable sector stops the node").needs(|plan| plan.injects(LostSector)),
    // Consensus.
    bug("forget the vote"),
    bug("vote with an empty disk").needs(|plan| plan.injects(Wipe)),
    bug("confirm before commit"),
    bug("purge one entry too many"),
    bug("apply an entry twice"),
    bug("a snapshot leaves out a row"),
    bug("read without a quorum check"),
    // The state machine.
    bug("ignore the attempt number of a settlement"),
    bug("treat a nack as an ack"),
    bug("an attempt is not counted"),
    bug("a commit with a stale lease still publishes"),
    bug("leases of a detached consumer are dropped"),
    bug("a dead letter is lost").needs(|plan| plan.workload.dead_letters),
    bug("a seek does not revoke leases"),
    bug("a removal is not reported"),
    bug("a gap in the journal is not reported").needs(|plan| plan.injects(PowerCutAll)),
    bug("a paused queue delivers"),
    bug("ignore the identity of a reattaching consumer"),
    bug("two consumers are active"),
    bug("two consumers share a key").needs(|plan| plan.workload.queue_kinds),
    bug("deliver expired messages").needs(|plan| plan.workload.delays_and_priorities),
    bug("a full backlog does not evict").needs(|plan| plan.workload.backlog_limits),
    bug("a full backlog accepts publishes").needs(|plan| plan.workload.backlog_limits),
    bug("one publish in fifty is not routed"),
    bug("a message forwarded by two paths is stored twice").needs(|plan| plan.workload.forwarding),
    bug("a snapshot loses session sequence numbers"),
    bug("accept a fenced producer"),
    bug("a refusal uses up a producer's number")
        .needs(|plan| plan.workload.producers > 0 && plan.workload.backlog_limits),
    bug("a duplicate message ID is not detected").needs(|plan| plan.workload.message_id_retries),
    bug("the identifier of a message with QoS 2 is forgotten").needs(|plan| plan.workload.mqtt),
    // Nodes and clients.
    bug("a backfill misses a message").needs(|plan| plan.workload.earliest_starts),
    bug("a header binding misses a message").needs(|plan| plan.workload.headers),
    bug("forwarded messages lose their order").needs(|plan| plan.workload.forwarding),
    bug("compaction copies the wrong message"),
    bug("compaction drops the newest value of a key").needs(|plan| plan.workload.compacted_topic),
    bug("a dead letter is replaced by its neighbour").needs(|plan| plan.workload.dead_letters),
    bug("moving blocks mixes up messages"),
    bug("the summary of a page omits a message"),
    bug("a reply is matched to the wrong request"),
    bug("expire nodes too early"),
    bug("retry with a new sequence number"),
    bug("a leader short of disk or memory keeps leading").needs(|plan| plan.shortage.is_some()),
    bug("a sick leader keeps leading").needs(|plan| {
        matches!(plan.sickness, Some(Sickness::HangingDisk | Sickness::Loses(_)))
            && !plan.dns_outage
            && !plan.survivors
    }),
    bug("a virtual host goes back in time unnoticed")
        .needs(|plan| plan.survivors && plan.promotion.is_none()),
    bug("the version is raised before all nodes support it").needs(Plan::has_node_behind),
    bug("a link ignores its checkpoint").needs(|plan| plan.workload.links),
    bug("a connection does not wait for an earlier will").needs(|plan| plan.workload.mqtt),
    bug("a drain does not catch up").needs(|plan| plan.workload.amqp10),
    bug("a lower link credit is ignored").needs(|plan| plan.workload.amqp10),
    // Advice and recovery.
    bug("a recovery chooses an older replica").needs_operator(),
    bug("any replica may lead after a recovery").needs_operator(),
    bug("a plan hides that it takes a group back").needs_operator(),
    bug("a silent node counts as lost").needs_operator(),
    bug("a replacement is advised without a majority").needs_operator(),
    bug("a group with too few replicas is balanced").needs_operator(),
];

/// Looks up a name in [`BUGS`].
#[must_use]
pub fn find_bug(name: &str) -> Option<PlantedBug> {
    BUGS.iter().find(|bug| bug.name == name).copied()
}

const fn bug(name: &'static str) -> PlantedBug {
    PlantedBug { name, is_worth_running: |_| true, needs_operator: false }
}

impl PlantedBug {
    /// Runs the suitable seeds from `first_seed` on with this bug, until one violates an invariant.
    ///
    /// # Errors
    /// If no run detects the bug, or a run fails without reaching it.
    pub fn search(self, pool: Pool, first_seed: u64) -> Result<Detection> {
        let name = self.name;
        let pool = Pool { bug: Some(name), has_operator: self.needs_operator, ..pool };
        let seeds = (first_seed..).filter(|seed| (self.is_worth_running)(&pool.plan(*seed)));

        let mut runs = 0;
        let mut last = None;
        pool.run(seeds.take(RUNS_MAX), |report| {
            runs += 1;
            last.insert(report).violation.is_none()
        });

        let Some(Report { seed, bug_hits, violation: Some(violation), .. }) = last else {
            bail!("{name}: not detected in {runs} runs");
        };
        // A run that has panicked reports no hits, so it must pass without the bug.
        let is_cause = bug_hits > 0 || Pool { bug: None, ..pool }.run_one(seed).violation.is_none();
        ensure!(is_cause, "{name}: seed {seed} fails for another reason: {violation}");

        Ok(Detection { runs, name, seed, violation })
    }

    const fn needs_operator(self) -> Self {
        Self { needs_operator: true, ..self }
    }

    const fn needs(self, is_worth_running: fn(&Plan) -> bool) -> Self {
        Self { is_worth_running, ..self }
    }
}

impl fmt::Display for Detection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, name, seed, violation } = self;

        write!(f, "{runs:>4} runs: {name}: seed {seed} violated {:.100}", violation.to_string())
    }
}
