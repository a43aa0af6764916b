//! The faults that an operator must lead out of. Each strikes any set of nodes.

use super::clients::start_publishers;
use super::stage::Stage;
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::trace;
use quorate_types::NodeId;

/// The site that the faults strike.
const ORIGINAL: usize = 0;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The nodes stop, and keep their data.
    Stop,
    /// The nodes start again with empty disks.
    Wipe,
    /// The machines are gone.
    Destroy,
    /// All nodes move to new names.
    Rename,
    /// All nodes restart with each other's addresses, and DNS is stale for a while.
    Swap,
    /// Snapshots of the volumes start as another site.
    Copy,
    /// The nodes start from earlier snapshots of their volumes. These may be from before a loss or a recovery.
    Restore,
    /// The logs no longer open, although all their entries are intact.
    LoseLogEnd,
    /// The same message is destroyed on each of the nodes.
    DestroyPayload,
}

/// Gives some nodes a new snapshot, each at another moment.
pub(super) fn take_snapshots(stage: &mut Stage, rng: &mut Rng) -> Result<(), Violation> {
    for node in stage.sites[ORIGINAL].running() {
        let Some(pod) = stage.sites[ORIGINAL].pods.get_mut(&node) else { continue };

        if pod.snapshot.is_none() || rng.percent(20) {
            pod.snapshot = Some(pod.take_snapshot());
            stage.advance(rng.ms(0, 500))?;
        }
    }
    Ok(())
}

pub(super) fn inject(stage: &mut Stage, rng: &mut Rng) -> Result<(), Violation> {
    use Fault::{Copy, Destroy, DestroyPayload, LoseLogEnd, Rename, Restore, Stop, Swap, Wipe};

    let faults = [
        Stop,
        Stop,
        Wipe,
        Wipe,
        Wipe,
        Destroy,
        Destroy,
        Destroy,
        Rename,
        Swap,
        Copy,
        Restore,
        Restore,
        LoseLogEnd,
        DestroyPayload,
    ];
    let fault = rng.pick(&faults).unwrap_or(Stop);
    let nodes = match fault {
        Rename | Swap => stage.sites[ORIGINAL].running(),
        _ => choose_nodes(stage, rng),
    };
    stage.faults += 1;
    trace::line(format_args!("FAULT {fault:?} of nodes {nodes:?}"));

    if let Copy = fault {
        start_copy(stage, &nodes, rng);
        return Ok(());
    }

    stage.sites[ORIGINAL].observe();
    nodes.iter().for_each(|node| stage.stop(ORIGINAL, *node));
    match fault {
        Wipe | Destroy => nodes.iter().for_each(|node| stage.wipe(ORIGINAL, *node)),
        Rename => stage.sites[ORIGINAL].rename(&stage.plan),
        Swap => stage.sites[ORIGINAL].shift_names(1 + rng.index(4)),
        Restore => nodes.iter().for_each(|node| restore(stage, *node)),
        LoseLogEnd => nodes.iter().for_each(|node| lose_log_end(stage, *node)),
        DestroyPayload => destroy_payload(stage, &nodes, rng),
        Stop | Copy => {}
    }

    if !matches!(fault, Stop | Destroy) {
        start_in_any_order(stage, nodes, rng)?;
    }
    if let Swap = fault {
        stage.advance(rng.ms(500, 3_000))?;
        stage.sites[ORIGINAL].shift_names(0);
    }
    Ok(())
}

/// At least one node. Small sets are more frequent, because most large ones leave nothing to recover.
fn choose_nodes(stage: &Stage, rng: &mut Rng) -> Vec<u64> {
    let mut nodes = Vec::from_iter(stage.sites[ORIGINAL].pods.keys().copied());
    let count = rng.pick(&[1, 1, 2, 2, 2, 2, 3, 3, nodes.len()]).unwrap_or(1);

    while nodes.len() > count {
        nodes.remove(rng.index(nodes.len()));
    }
    nodes
}

fn start_in_any_order(stage: &mut Stage, mut nodes: Vec<u64>, rng: &mut Rng) -> Result<(), Violation> {
    let pause_ms_max = rng.pick(&[0, 200, 2_500]).unwrap_or_default();

    while !nodes.is_empty() {
        stage.start(ORIGINAL, nodes.remove(rng.index(nodes.len())));
        stage.advance(rng.ms(0, pause_ms_max))?;
    }
    Ok(())
}

/// For the copy, the volumes of all other nodes are lost.
fn start_copy(stage: &mut Stage, nodes: &[u64], rng: &mut Rng) {
    stage.sites[ORIGINAL].observe();
    let original = &stage.sites[ORIGINAL];
    let mut copy = original.blank_copy(&format!("copy{}-", stage.faults), &stage.plan);

    for (id, pod) in &original.pods {
        match copy.pods.get_mut(id).filter(|_| nodes.contains(id) && pod.has_data()) {
            Some(copied) => {
                copied.load(&pod.take_snapshot());
                copied.has_lost_data = pod.has_lost_data;
                copied.start(&mut stage.sim);
            }
            None => copy.record_loss(*id),
        }
    }

    copy.note_total_loss();
    stage.add_site(copy);
    start_publishers(stage, stage.sites.len() - 1, rng);
}

fn restore(stage: &mut Stage, node: u64) {
    let site = &mut stage.sites[ORIGINAL];
    let Some(snapshot) = site.pods.get_mut(&node).and_then(|pod| pod.snapshot.take()) else { return };
    site.record_loss(node);

    if let Some(pod) = site.pods.get_mut(&node) {
        for holdings in [&pod.holdings, &snapshot.holdings] {
            site.ledger.borrow_mut().record_unreliable(NodeId::new(node), holdings);
        }
        pod.load(&snapshot);
    }
}

fn lose_log_end(stage: &mut Stage, node: u64) {
    let site = &mut stage.sites[ORIGINAL];

    site.record_loss(node);
    site.pods[&node].node.disk.delete("log-end");
}

fn destroy_payload(stage: &mut Stage, nodes: &[u64], rng: &mut Rng) {
    let site = &mut stage.sites[ORIGINAL];
    let Some(payload) = site.ledger.borrow().any_payload(rng) else { return };

    for node in nodes {
        let disk = &site.pods[node].node.disk;
        let places = disk.find(payload.as_bytes());
        places.iter().for_each(|(path, offset)| drop(disk.flip_bit(path, *offset, 0)));

        if !places.is_empty() {
            site.record_loss(*node);
            site.ledger.borrow_mut().record_destroyed(&payload);
        }
    }
}
