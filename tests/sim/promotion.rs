//! Promotes a standby with the data that it had at a random moment, and checks the result.
//!
//! The standby loses power during the faults, and stays down. The voters finish the run without it, so all other invariants are
//! checked as usual. Then they are killed, and the standby is promoted.

use crate::cluster::{ProcessState, SimNode, client_as_node};
use crate::faults::Undo;
use crate::oracle::{Violation, conservation};
use crate::plan::host;
use crate::rng::Rng;
use crate::run::{advance, wait_for};
use crate::trace;
use crate::workload::HOSTS;
use crate::world::World;
use quorate_client::v1::{RecoverResponse, RecoveryOutcome};
use quorate_client::{CallError, Client, ConsumerOptions, Message, PublisherOptions, Settings};
use quorate_consensus::Group;
use quorate_consensus::recovery::GroupRecovery;
use quorate_machine::Machine;
use quorate_storage::{SimDisk, SimStore, Storage};
use quorate_types::{GroupId, LogId, NodeId, Voter, simulation};
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

/// The promoted node must confirm and deliver a message within this time after its start.
const SERVING_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for each step that works on the stopped standby.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The moments that decide which data the standby has, counted from the start of the faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promotion {
    /// The standby starts again with an empty disk, so that it may be stopped while it receives snapshots.
    wipe_at: Option<Duration>,
    stop_at: Duration,
}

/// The progress of the standby according to the leaders, when it was stopped.
pub(crate) struct StoppedStandby {
    /// The committed entries that a leader counted as copied, when it reported the lag.
    copied: Vec<(Voter, GroupId, u64)>,
}

/// The state of one group that a promotion would keep.
struct KeptState {
    last_entry: Option<LogId>,
    /// The state after the last entry. The hash of a state covers the payloads, so if the plan reports that the disk has destroyed
    /// some, this is the state before the first of them.
    intact: Machine,
}

impl Promotion {
    pub(crate) fn choose(rng: &mut Rng, fault_duration: Duration) -> Self {
        let stop_at = rng.ms(0, u64::try_from(fault_duration.as_millis()).unwrap_or_default());
        let wipe_at = rng.percent(40).then(|| stop_at.saturating_sub(rng.ms(300, 2_500)));

        Self { wipe_at, stop_at }
    }

    /// Wipes or stops the standby if that is due. `start` is the start of the faults.
    pub(crate) fn prepare(&mut self, world: &mut World<'_>, start: Duration) -> Option<StoppedStandby> {
        let elapsed = world.now() - start;
        let standby = world.cluster.standby()?.clone();

        if self.wipe_at.take_if(|at| *at <= elapsed).is_some() {
            trace::line(format_args!("the disk of the standby is wiped"));
            standby.cut_power(&mut world.sim);
            standby.wipe();
            world.is_standby_damaged = true;
            world.undo_after(Duration::ZERO, Undo::Start(world.cluster.nodes.len() - 1));
        }
        if elapsed < self.stop_at {
            return None;
        }

        trace::line(format_args!("the standby is stopped until its promotion"));
        standby.retired.set(true);
        standby.cut_power(&mut world.sim);

        let replicas = world.cluster.nodes.iter().flat_map(SimNode::groups).map(|group| group.status());
        let copied = replicas.flat_map(|status| {
            let applied = status.applied.map_or(0, |id| id.index);
            let of_standby = status.matched.into_iter().filter(|(voter, _)| voter.node == standby.id);
            of_standby.filter_map(move |(voter, index)| Some((voter, status.group, index?.min(applied))))
        });
        Some(StoppedStandby { copied: copied.collect() })
    }
}

/// Kills all voters, promotes the standby, and reports a violation to the oracle if the result is wrong.
pub(crate) fn check(world: &mut World<'_>, stopped: &StoppedStandby) {
    if let Err(detail) = promote_and_check(world, stopped) {
        world.shared.oracle.borrow_mut().report(Violation::new("promotion", detail));
    }
}

fn promote_and_check(world: &mut World<'_>, stopped: &StoppedStandby) -> Result<(), String> {
    let standby = world.cluster.standby().ok_or("there is no standby")?.clone();
    HOSTS.iter().for_each(|host| world.sim.crash(*host));

    let states = match finish(world, "inspector", newest_states(standby.clone()))? {
        Ok(states) => states,
        // A standby that has lost data may have too little for a promotion.
        Err(_) if world.is_standby_damaged => return Ok(()),
        Err(error) => return Err(format!("the standby cannot be promoted: {error}")),
    };
    for KeptState { last_entry, intact } in &states {
        world.shared.oracle.borrow_mut().check_recoverable(intact);

        if intact.applied() != *last_entry && !world.is_standby_damaged {
            return Err(format!("group {} has lost payloads, although its disk is intact", intact.group()));
        }
    }

    replace_voters(world, &standby)?;
    check_serves(world, &standby)?;
    check_groups(world, &standby)?;
    if world.corrupted().is_none_or(|index| !world.cluster.node(index).is_standby) {
        check_has_copied(&standby, stopped, &states)?;
    }
    simulation::reached("standby promoted");
    Ok(())
}

/// Kills all voters, starts the stopped standby, and promotes it.
pub(crate) fn replace_voters(world: &mut World<'_>, standby: &SimNode) -> Result<(), String> {
    for voter in world.cluster.nodes.iter().filter(|node| !node.is_standby) {
        voter.retired.set(true);
        voter.kill(&mut world.sim);
    }
    world.shared.oracle.borrow_mut().record_promotion();

    trace::line(format_args!("the standby is promoted"));
    standby.retired.set(false);
    standby.start(&mut world.sim);

    let promotion = recover(standby.id, (1..=world.plan.voters).collect());
    let plan = finish(world, "promoter", promotion)?.map_err(|error| format!("it failed: {error}"))?;
    if plan.groups.iter().any(|group| group.outcome() == RecoveryOutcome::Empty) {
        simulation::reached("standby promoted with an empty group");
    }
    Ok(())
}

/// Runs `quorate cluster recover --start-empty --yes` on a node.
pub(crate) async fn recover(node: NodeId, lost: Vec<u64>) -> Result<RecoverResponse, CallError> {
    let client = client_as_node(&host(node), node);
    let plan = client.plan_recovery(&lost, STEP_TIMEOUT).await?;

    client.recover(&plan, true, STEP_TIMEOUT).await
}

/// Runs `work` on a new host, and returns its result.
pub(crate) fn finish<T: 'static>(
    world: &mut World<'_>,
    host: &str,
    work: impl Future<Output = T> + 'static,
) -> Result<T, String> {
    let task = world.spawn_client(host, work);
    wait_for(world, STEP_TIMEOUT, "the promotion did not end", |_| {
        (!task.is_done()).then(|| host.to_owned())
    });

    task.take_result().ok_or_else(|| format!("{host} did not finish"))
}

/// The state of each group that a promotion would keep.
async fn newest_states(standby: SimNode) -> Result<Vec<KeptState>, Box<dyn Error>> {
    // A salvage changes the disk.
    let disk = SimDisk::new(0);
    let store = SimStore::new(0);
    disk.copy_from(&standby.disk);
    store.copy_from(&standby.store);

    let (storage, cuts) = Storage::salvage(disk.mount(), store.mount()).await?;
    let mut states = Vec::new();
    for (id, cut) in cuts {
        let Some(mut plan) = GroupRecovery::plan(&storage, id, cut).await? else { continue };
        let mut intact = plan.newest_state().await?;
        let last_entry = intact.applied();

        if let Some(damaged) = plan.lost_blocks.range(storage.group(id).first()..).next() {
            plan.last_index = damaged - 1;
            intact = plan.newest_state().await?;
        }
        states.push(KeptState { last_entry, intact });
    }

    storage.close().await;

    let has_nodes =
        |state: &KeptState| state.intact.system().is_some_and(|system| !system.nodes().is_empty());
    if states.iter().any(has_nodes) {
        Ok(states)
    } else {
        Err("it has no replica of the system group".into())
    }
}

fn check_serves(world: &mut World<'_>, standby: &SimNode) -> Result<(), String> {
    let shared = Rc::clone(&world.shared);
    let node = standby.id.get();

    let served = finish(world, "newcomer", async move {
        let client = shared.client(&mut shared.rng("newcomer"), Some(node)).ok_or("no client")?;
        tokio::time::timeout(SERVING_TIMEOUT, round_trip(client)).await?
    });
    served?.map_err(|error| format!("the promoted node does not serve: {error}"))
}

async fn round_trip(client: Client) -> Result<(), Box<dyn Error>> {
    client.create_topic("after", Settings::new()).await?;
    client.create_queue("after", Settings::new(), &[("after", "#")]).await?;
    client.publisher(PublisherOptions::default()).publish("after", Message::new("x")).await?;

    let mut consumer = client.consume("after", ConsumerOptions::default()).await?;
    consumer.next().await.ok_or("the consumer has ended")??;
    Ok(())
}

/// Checks that the node runs every group alone, with a consistent state and without a running link.
fn check_groups(world: &mut World<'_>, standby: &SimNode) -> Result<(), String> {
    // The leader expires the sessions of the lost nodes in this time.
    let session_timeout = world.plan.session_timeout();
    if !advance(world, 2 * session_timeout) || standby.process() != ProcessState::Up {
        return Err("the promoted node has stopped".to_owned());
    }
    if let Some(reason) = standby.unready_reason() {
        return Err(format!("the promoted node is not ready: {reason}"));
    }

    for group in standby.groups() {
        world.shared.oracle.borrow_mut().check(conservation::check_replica(&standby.host, &group));

        let members = group.members();
        let runs_link = group.read(|machine| {
            machine.vhost().is_some_and(|vhost| vhost.links().iter().any(|link| !link.is_paused()))
        });
        if members.all().count() != 1 || runs_link {
            return Err(format!("group {} runs a link, or has other members: {members:?}", group.id()));
        }
    }
    Ok(())
}

/// Checks that the promotion has lost only entries within the reported lag.
fn check_has_copied(standby: &SimNode, stopped: &StoppedStandby, states: &[KeptState]) -> Result<(), String> {
    let members: Vec<Voter> =
        standby.groups().iter().map(Group::members).flat_map(|members| members.voters).collect();

    for (_, group, index) in stopped.copied.iter().filter(|(voter, ..)| members.contains(voter)) {
        let kept =
            states.iter().find(|state| state.intact.group() == *group).and_then(|state| state.last_entry);
        if kept.is_none_or(|kept| kept.index < *index) {
            return Err(format!("group {group} was copied up to entry {index}, but {kept:?} is kept"));
        }
    }
    Ok(())
}
