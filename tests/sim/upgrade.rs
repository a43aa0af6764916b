//! Holds a cluster at the previous version of the state machine, and perhaps ends that during the faults.
//!
//! One node claims to run the previous release. While the cluster is held, the state machine itself asserts that no newer operation,
//! reply, effect or row appears.

use crate::cluster::{Cluster, SimNode};
use crate::oracle::Violation;
use crate::plan::NODES;
use crate::rng::Rng;
use crate::trace;
use quorate_consensus::Group;
use quorate_machine::Machine;
use quorate_types::{NodeId, simulation};
use std::time::Duration;

/// The version of the last release.
pub const PREVIOUS_VERSION: u32 = Machine::VERSION - 1;

/// The node that is upgraded last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Upgrade {
    node: NodeId,
    /// The time into the fault phase at which it is upgraded. With `None`, it never is.
    after: Option<Duration>,
}

impl Upgrade {
    /// Returns `None` for a cluster that has the newest version from its start.
    pub(crate) fn choose(seed: u64, fault_duration: Duration) -> Option<Self> {
        let mut rng = Rng::new(seed, "upgrade");
        let node = NodeId::new(rng.between(1, NODES));
        let after =
            rng.percent(50).then(|| fault_duration * u32::try_from(rng.below(100)).unwrap_or(0) / 100);

        rng.percent(30).then_some(Self { node, after })
    }

    pub(crate) fn begin(self) {
        simulation::hold_version(Some((self.node, PREVIOUS_VERSION)));
    }

    /// Upgrades the node if its time has come.
    pub(crate) fn advance(self, elapsed: Duration) {
        if self.is_held() && self.after.is_some_and(|after| elapsed >= after) {
            trace::line(format_args!("node {} is upgraded", self.node));
            simulation::reached("last node upgraded during the faults");
            simulation::hold_version(None);
        }
    }

    /// Checks that the system group is not raised while it lists the node that is behind.
    pub(crate) fn check(self, group: &Group) -> Result<(), Violation> {
        let is_raised_early = self.is_held()
            && group.read(|machine| {
                machine.version() > PREVIOUS_VERSION
                    && machine.system().is_some_and(|system| system.node(self.node).is_some())
            });

        if is_raised_early {
            return Err(Violation::new(
                "upgrade",
                format!("the version was raised without node {}", self.node),
            ));
        }
        Ok(())
    }

    fn is_held(self) -> bool {
        simulation::held_version(self.node).is_some()
    }
}

/// Names a group that is still to be raised, although no node is behind or down.
pub(crate) fn pending_raise(cluster: &Cluster, upgrade: Option<Upgrade>) -> Option<String> {
    // A standby that is stopped until its promotion is still a member.
    let is_standby_down = cluster.standby().is_some_and(|standby| standby.retired.get());

    if is_standby_down || upgrade.is_some_and(Upgrade::is_held) {
        return None;
    }

    let mut groups = cluster.active().flat_map(SimNode::groups);
    let behind = groups.find(|group| group.read(Machine::version) < Machine::VERSION)?;
    Some(format!("group {} has not been raised to the newest version", behind.id()))
}
