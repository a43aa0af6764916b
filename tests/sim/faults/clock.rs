//! Clock faults: a node's wall clock jumps or drifts.

use super::FaultKind;
use crate::rng::Rng;
use crate::world::World;

pub(super) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) -> Option<String> {
    let node = world.cluster.node(rng.index(world.cluster.nodes.len()));
    let signed = |rng: &mut Rng, max: u64| {
        let drawn = i64::try_from(rng.between(0, 2 * max)).unwrap_or(0);
        drawn - i64::try_from(max).unwrap_or(0)
    };
    if kind == FaultKind::ClockDrift {
        let ppm = signed(rng, 50_000);
        node.clock.set_drift(ppm);
        return Some(format!("{} runs {ppm} ppm too fast", node.host));
    }
    // Sizes range from a small correction by a time daemon to a clock that was off by a day.
    let max = rng.pick(&[50, 3_000, 20_000, 86_400_000]).unwrap_or(50);
    let ms = signed(rng, max);
    node.clock.jump(ms);
    let description = format!("{} jumps by {ms} ms", node.host);

    record_lead(world);
    Some(description)
}

/// Two clocks are the majority of a group with three voters, whose time follows them. One wrong clock excuses nothing.
fn record_lead(world: &World<'_>) {
    let mut leads = Vec::from_iter(world.cluster.nodes.iter().map(|node| node.clock.lead()));
    leads.sort_unstable();

    if let [.., second, _] = leads[..] {
        let mut oracle = world.shared.oracle.borrow_mut();
        oracle.clock_lead = oracle.clock_lead.max(second);
    }
}
