//! Raises the version of the state machine that a group has agreed on.
//!
//! The version selects the rules by which all replicas apply operations, so old and new binaries compute the same state
//! during an upgrade. The leader proposes a newer version once all nodes of the cluster support it.

use crate::context::Context;
use crate::machine::Machine;
use crate::op::Op;
use crate::op::applied::{Answer, Reply};
use crate::op::batch::Batch;
use crate::op_error::UnsupportedVersion;
use crate::op_error::{Invalid, refuse_if};
use crate::rows::RowKey;
use quorate_types::simulation;

impl Batch {
    /// Checks that this binary supports every version to which the batch raises the group.
    ///
    /// # Errors
    /// [`UnsupportedVersion`] if a version is newer than [`Machine::VERSION`].
    pub fn check_version(&self) -> Result<(), UnsupportedVersion> {
        let known = Machine::VERSION;
        let raised = self.ops.iter().filter_map(|envelope| match envelope.op {
            Op::RaiseVersion { to } => Some(to),
            _ => None,
        });
        let needed = raised.max().unwrap_or_default();
        if needed <= known { Ok(()) } else { Err(UnsupportedVersion { needed, known }) }
    }
}

impl Machine {
    /// Raises the version. Succeeds without effect if the group already has this version or a higher one: two leaders
    /// may have proposed the same version.
    ///
    /// A version with other limits sets them here, in `self.limits`, `ctx.limits` and their row.
    pub(crate) fn raise_version(&mut self, to: u32, ctx: &mut Context) -> Reply {
        refuse_if!(to > Self::VERSION, Invalid::UnknownVersion { version: to, newest: Self::VERSION });
        if to > self.version() {
            simulation::reached("state machine version raised");
            self.version = to;
            ctx.version = to;
            ctx.touch(RowKey::Meta);
        }
        Ok(Answer::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::batch::{Envelope, Origin};
    use bytes::Bytes;
    use quorate_types::{GroupId, LogId, Millis};

    const KNOWN: u32 = Machine::VERSION;

    fn raise_batch(versions: &[u32]) -> Batch {
        let envelope = |to: &u32| Envelope { origin: Origin::Unnumbered, op: Op::RaiseVersion { to: *to } };
        let ops = versions.iter().map(envelope).collect();
        Batch { timestamp: Millis::default(), ops, block: Bytes::new() }
    }

    #[test]
    fn entry_that_raises_to_an_unknown_version_is_rejected() {
        assert_eq!(raise_batch(&[]).check_version(), Ok(()));
        assert_eq!(raise_batch(&[1, KNOWN, 1]).check_version(), Ok(()));
        let unsupported = UnsupportedVersion { needed: KNOWN + 1, known: KNOWN };
        assert_eq!(raise_batch(&[1, KNOWN + 1, KNOWN]).check_version(), Err(unsupported));
    }

    #[test]
    fn version_is_raised_and_never_lowered() {
        let mut machine = Machine::new(GroupId::new(1));
        assert_eq!(machine.version(), Machine::VERSION_FIRST);
        for (index, to) in (1..).zip([KNOWN, Machine::VERSION_FIRST]) {
            let applied = machine.apply(LogId { term: 1, index }, &raise_batch(&[to]));
            assert_eq!((applied.replies, machine.version()), (vec![Ok(Answer::Done)], KNOWN));
        }
        let loaded = Machine::load(machine.group(), machine.image()).unwrap();
        assert_eq!(loaded.version(), KNOWN);
    }
}
