//! Network faults: partitions, held traffic, delays and broken connections.

use super::{FaultKind, Undo};
use crate::rng::Rng;
use crate::trace;
use crate::workload::HOSTS;
use crate::world::World;
use std::collections::BTreeMap;
use std::time::Duration;
use turmoil::Sim;

/// A stuttering node stands still for most of each period.
const STUTTER_PERIOD: Duration = Duration::from_millis(600);
const STUTTER_PAUSE: Duration = Duration::from_millis(500);

/// The blocked links and the hosts whose traffic is held. Both are reference-counted, because faults overlap.
#[derive(Debug, Default)]
pub(crate) struct Links {
    blocked: BTreeMap<(String, String), u32>,
    held: BTreeMap<String, u32>,
}

impl Links {
    fn block(&mut self, sim: &Sim<'_>, links: &[(String, String)]) {
        for (from, to) in links {
            *self.blocked.entry((from.clone(), to.clone())).or_default() += 1;
            sim.partition_oneway(from.as_str(), to.as_str());
        }
    }

    fn unblock(&mut self, sim: &Sim<'_>, links: &[(String, String)]) {
        for link in links {
            let Some(count) = self.blocked.get_mut(link) else { continue };
            *count -= 1;
            if *count == 0 {
                self.blocked.remove(link);
                sim.repair_oneway(link.0.as_str(), link.1.as_str());
            }
        }
    }

    /// Holds all traffic to and from a host until it is released.
    fn hold(&mut self, sim: &Sim<'_>, host: &str, others: &[String]) {
        *self.held.entry(host.to_owned()).or_default() += 1;
        for other in others.iter().filter(|other| *other != host) {
            sim.hold(host, other.as_str());
        }
    }

    fn release(&mut self, sim: &Sim<'_>, host: &str, others: &[String]) {
        let Some(count) = self.held.get_mut(host) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.held.remove(host);
        for other in others.iter().filter(|other| *other != host && !self.held.contains_key(*other)) {
            sim.release(host, other.as_str());
        }
        // turmoil's `release` also repairs links that another fault has blocked, so block them again.
        for (from, to) in self.blocked.keys() {
            sim.partition_oneway(from.as_str(), to.as_str());
        }
    }
}

pub(super) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let nodes = world.cluster.hosts();
    let duration = rng.ms(200, 4_000);
    let one = rng.index(nodes.len());
    let other = (one + 1 + rng.index(nodes.len() - 1)) % nodes.len();
    match kind {
        FaultKind::Pause => pause(world, one, duration),
        FaultKind::Stutter => {
            stutter(world, one, duration);
            Some(format!("{} for {duration:?}", nodes[one]))
        }
        FaultKind::NarrowLink => {
            let rate = rng.between(50, 1_000) * 1_000;
            crate::net::narrow_link(Some((world.sim.lookup(nodes[one].as_str()), rate)));
            world.undo_after(duration, Undo::EndNarrowLink);
            Some(format!("{rate} B/s to {} for {duration:?}", nodes[one]))
        }
        FaultKind::Loss => {
            let percent = rng.between(1, 10);
            #[expect(clippy::cast_precision_loss, reason = "the value is at most 10")]
            set_loss(world, percent as f64 / 1_000.0);
            world.undo_after(duration, Undo::EndLoss);
            Some(format!("{percent} of 1,000 messages break a link, for {duration:?}"))
        }
        FaultKind::Delay => {
            let latency_max = rng.ms(30, 250);
            world.sim.set_max_message_latency(latency_max);
            world.undo_after(duration, Undo::EndDelay);
            Some(format!("up to {latency_max:?}, for {duration:?}"))
        }
        _ => {
            let links = match kind {
                FaultKind::Partition => {
                    links_between(&[nodes[one].clone()], &all_except(&nodes, one), rng.percent(50))
                }
                FaultKind::OneWayPartition => vec![(nodes[one].clone(), nodes[other].clone())],
                FaultKind::BridgePartition => {
                    links_between(&[nodes[one].clone()], &[nodes[other].clone()], false)
                }
                FaultKind::IsolateLeader => {
                    let leader = world.leader()?;
                    links_between(&[nodes[leader].clone()], &all_except(&nodes, leader), rng.percent(30))
                }
                _ => {
                    let clients: Vec<String> = HOSTS.iter().map(|h| (*h).to_owned()).collect();
                    pairs(&clients, &[nodes[one].clone()])
                }
            };
            world.links.block(&world.sim, &links);
            let description = format!("{links:?} for {duration:?}");
            world.undo_after(duration, Undo::Unblock(links));
            Some(description)
        }
    }
}

/// The links between two sets of nodes, in both directions. With `clients`, also those between the first set and the
/// client hosts.
fn links_between(one: &[String], other: &[String], clients: bool) -> Vec<(String, String)> {
    let mut links = pairs(one, other);
    if clients {
        let hosts: Vec<String> = HOSTS.iter().map(|h| (*h).to_owned()).collect();
        links.extend(pairs(one, &hosts));
    }
    links
}

fn pairs(one: &[String], other: &[String]) -> Vec<(String, String)> {
    let pair = |a: &String, b: &String| [(a.clone(), b.clone()), (b.clone(), a.clone())];
    one.iter().flat_map(|a| other.iter().flat_map(move |b| pair(a, b))).collect()
}

fn all_except(nodes: &[String], one: usize) -> Vec<String> {
    nodes
        .iter()
        .enumerate()
        .filter(|(node_index, _)| *node_index != one)
        .map(|(_, node)| node.clone())
        .collect()
}

/// Imitates a paused process: holds its traffic in both directions and stalls its disk. Unlike in a real pause, its
/// timers keep running. `quorate prove` pauses real processes.
fn pause(world: &mut World<'_>, node_index: usize, duration: Duration) -> Option<String> {
    freeze(world, node_index);
    resume_after(world, node_index, duration);
    Some(format!("{} for {duration:?}", world.cluster.node(node_index).host))
}

pub(crate) fn stutter(world: &mut World<'_>, node_index: usize, duration: Duration) {
    for start in (0..).map(|round| round * STUTTER_PERIOD).take_while(|start| *start < duration) {
        world.undo_after(start, Undo::Freeze(node_index));
        resume_after(world, node_index, start + STUTTER_PAUSE);
    }
}

pub(super) fn freeze_for_stutter(world: &mut World<'_>, node_index: usize) {
    freeze(world, node_index);
    world.cluster.node(node_index).pauses.record(STUTTER_PAUSE);
}

fn freeze(world: &mut World<'_>, node_index: usize) {
    let all_hosts = world.all_hosts();
    let node = world.cluster.node(node_index);
    world.links.hold(&world.sim, &node.host, &all_hosts);
    node.disk.stall(true);
}

fn resume_after(world: &mut World<'_>, node_index: usize, time: Duration) {
    world.undo_after(time, Undo::Release(world.cluster.node(node_index).host.clone()));
    world.undo_after(time, Undo::Unstall(node_index));
}

pub(super) fn unblock(world: &mut World<'_>, links: &[(String, String)]) {
    trace::line(format_args!("unblocking {links:?}"));
    world.links.unblock(&world.sim, links);
}

pub(super) fn release(world: &mut World<'_>, host: &str) {
    trace::line(format_args!("{host} resumes"));
    let all_hosts = world.all_hosts();
    world.links.release(&world.sim, host, &all_hosts);
}

pub(super) fn set_loss(world: &mut World<'_>, rate: f64) {
    world.sim.set_fail_rate(rate);
}

pub(super) fn end_delay(world: &mut World<'_>) {
    world.sim.set_max_message_latency(world.plan.latency_max);
}
