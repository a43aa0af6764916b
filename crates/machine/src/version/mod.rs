//! Tells which [version](Machine::version) of the state machine has introduced an operation, a reply, an effect or a row.
//!
//! A group may be at the version of an older release, and some of its replicas may run that release. They could not decode
//! anything newer.

mod variants;

pub use variants::ADDED_VARIANTS;
pub(crate) use variants::since;

use crate::rows::RowKey;
use crate::{Applied, Batch, Machine, Op, VhostOp, VhostSetting};
use quorate_types::simulation;

impl Op {
    /// The first version that has this operation, with all of its variants, settings and rows. A node refuses it for a group
    /// at an earlier version. This takes about as long as encoding the operation.
    pub fn since(&self) -> u32 {
        let content = match self {
            Self::Vhost(VhostOp::Declare(declare)) => Some(declare.declaration.since()),
            Self::Vhost(VhostOp::Configure { changes, policies, .. }) => {
                policies.iter().map(|policies| policies.definition.since()).chain([changes.since()]).max()
            }
            Self::Vhost(VhostOp::ConfigureVhost(settings)) => settings.iter().filter_map(policy_since).max(),
            Self::Vhost(VhostOp::Restore(restore)) => {
                restore.rows().filter_map(|row| RowKey::decode(&row.key)).map(|key| since(&key)).max()
            }
            _ => None,
        };

        since(self).max(content.unwrap_or_default())
    }
}

impl Machine {
    /// Asserts that an entry has neither brought nor produced anything newer than the version of the group.
    pub(crate) fn debug_assert_nothing_newer(&self, batch: &Batch, applied: &Applied) {
        if !cfg!(debug_assertions) || self.version == Self::VERSION {
            return;
        }

        // Tests of the state machine alone may apply any operation.
        if let Some(newer) = batch.ops.iter().find(|envelope| envelope.op.since() > self.version) {
            debug_assert!(!simulation::is_running(), "version {} lacks {newer:?}", self.version);
            return;
        }

        let results = (&applied.replies, &applied.effects);
        debug_assert!(since(&results) <= self.version, "version {} lacks some of {results:?}", self.version);

        for key in self.dirty.other_keys().filter(|key| since(key) > self.version) {
            debug_assert!(self.row(key).is_none(), "version {} lacks the row {key:?}", self.version);
        }
    }
}

fn policy_since(setting: &VhostSetting) -> Option<u32> {
    let VhostSetting::Policy(policy) = setting else { return None };

    Some(policy.definition.since())
}
