//! Tests the advice of the status like code.
//!
//! A run strikes any set of nodes, also a majority. An *obedient operator* then reads only the status, answers its conditions
//! truthfully, and runs the real commands. Two properties must hold:
//!
//! - *Safety:* a confirmed message is missing only for a reason that the [`ledger`] accepts. That also reveals a second set of
//!   nodes that confirms for the cluster. A recovery pauses all links. A group with too few replicas gives none up.
//! - *Progress:* a few steps lead to a cluster without problems, which confirms in every virtual host.

mod clients;
mod faults;
mod ledger;
mod remedies;
mod site;
mod stage;

use crate::oracle::Violation;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::run::Summary;
use crate::trace;
use site::Site;
use stage::Stage;

/// The probes that a run of many seeds with the operator must reach. They include every kind of advice.
pub const OPERATOR_PROBES: &[&str] = &[
    "advice: wait",
    "advice: start a node that has its data",
    "advice: list a node as a peer",
    "advice: start a removed node",
    "advice: start a standby",
    "advice: start without foreign data",
    "advice: replace",
    "advice: rebuild a node that differs",
    "advice: rebuild a node that was left behind",
    "advice: recover",
    "advice: recover without lost nodes",
    "advice: recover with an empty virtual host",
    "advice: promote",
    "advice: finish a recovery",
    "advice: restore",
    "copy recovered",
    "damaged log recovered",
    "group with a majority kept in a recovery",
    "node replaced by a new one",
    "recovery finished after a restart",
    "recovery replaced an unusable replica",
    "survivor destroyed during a recovery",
];

/// Runs one seed. Of the plan, it uses only the seed and the settings of the nodes.
pub(crate) fn run(plan: Plan) -> Summary {
    let mut rng = Rng::new(plan.seed, "operator");
    let mut stage = Stage::new(plan);
    let violation = run_rounds(&mut stage, &mut rng).err();
    if let Some(violation) = &violation {
        trace::line(format_args!("VIOLATION {violation}"));
    }

    let confirmed = stage.sites.iter().map(|site| site.ledger.borrow().confirmed_count).sum();
    Summary { simulated: stage.now(), confirmed, faults: stage.faults, violation }
}

fn run_rounds(stage: &mut Stage, rng: &mut Rng) -> Result<(), Violation> {
    set_up(stage, rng)?;

    for _ in 0..rng.between(1, 2) {
        for _ in 0..rng.between(1, 3) {
            faults::take_snapshots(stage, rng)?;
            faults::inject(stage, rng)?;
            stage.advance(rng.ms(0, 2_000))?;
        }

        // A copy comes first, so that the check of the original shows any harm.
        for site in (0..stage.sites.len()).rev() {
            remedies::heal(stage, site, rng)?;
        }
        stage.remove_copies();
    }
    Ok(())
}

/// Forms a cluster of one to five nodes. Further nodes are still joining, and groups are moving to them, when the faults begin.
fn set_up(stage: &mut Stage, rng: &mut Rng) -> Result<(), Violation> {
    let nodes = rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 5]).unwrap_or(3);
    let mut site = Site::new("n", nodes.min(3), rng.percent(50));
    (1..=site.listed).for_each(|node| site.add_pod(&stage.plan, node, false));
    stage.add_site(site);

    stage.start_all(0);
    remedies::wait_for_health(stage)?;
    clients::create_topology(stage, 0)?;
    clients::start_publishers(stage, 0, rng);

    let has_standby = rng.percent(25);
    for node in stage.sites[0].listed + 1..=nodes + u64::from(has_standby) {
        stage.sites[0].add_pod(&stage.plan, node, node > nodes);
    }
    trace::line(format_args!("the cluster has {nodes} nodes, and a standby: {has_standby}"));
    stage.start_all(0);

    let pause = if rng.percent(50) { rng.ms(300, 4_000) } else { rng.ms(4_000, 9_000) };
    stage.advance(pause)
}
