//! Invariant: a leader expires a node only after a full session timeout without a heartbeat from it.
//!
//! A node that is cut off stops delivering after half a timeout, so it has stopped before its leases are given to other
//! consumers.

use super::Violation;
use crate::world::TICK;
use quorate_types::simulation::Fact;
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Tracks when each node last received a heartbeat from each other node.
#[derive(Default)]
pub(crate) struct ExpiryChecker {
    pub(crate) session_timeout: Duration,
    last_heartbeat: BTreeMap<(NodeId, GroupId, NodeId), Duration>,
}

impl ExpiryChecker {
    pub(super) fn check(&mut self, fact: &Fact, now: Duration) -> Result<(), Violation> {
        match *fact {
            Fact::HeartbeatReceived { by, group, node } => {
                self.last_heartbeat.insert((by, group, node), now);
                Ok(())
            }
            Fact::NodeExpiring { by, group, node } => match self.last_heartbeat.get(&(by, group, node)) {
                // A node's clock can be up to one tick ahead of `now`.
                Some(last_heartbeat) if now.saturating_sub(*last_heartbeat) + TICK < self.session_timeout => {
                    let detail = format!(
                        "node {by} expires node {node} only {:?} after its last heartbeat; the timeout is {:?}",
                        now.saturating_sub(*last_heartbeat),
                        self.session_timeout
                    );
                    Err(Violation::new("expiry", detail))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}
