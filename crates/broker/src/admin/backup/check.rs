//! [`BackupCheck`]: tests that a backup can be restored, without a cluster.

use super::parts::{hash_to_proto, parse_part};
use quorate_machine::{Answer, Batch, Envelope, Machine, Op, Origin, Restore, RestoreStep, VhostOp};
use quorate_types::{GroupId, LogId, Millis, Reason, Refusal, Rope};
use quorate_wire::v1::{self, backup_part::Part};

/// Restores a backup into a state machine in memory, with the code that a cluster uses. It holds the state of one
/// virtual host at a time, and no payloads.
pub struct BackupCheck {
    machine: Machine,
    /// Number of the next part of the current virtual host.
    part_number: u64,
}

impl Default for BackupCheck {
    fn default() -> Self {
        Self { machine: Machine::new(GroupId::new(1)), part_number: 0 }
    }
}

impl BackupCheck {
    /// Checks the next part of the backup.
    ///
    /// # Errors
    /// The refusal that a restore would receive, or `INVALID_ARGUMENT` if a virtual host does not match its content hash.
    pub fn add(&mut self, part: v1::BackupPart) -> Result<(), Refusal> {
        let expected_hash = match &part.part {
            Some(Part::Header(header)) if header.machine_version > Machine::VERSION => {
                let text = "it is from a newer release than this binary: use a newer quorate";
                return Err(Refusal::new(Reason::Upgrading, text));
            }
            Some(Part::Trailer(trailer)) => Some(trailer.content_hash.clone()),
            _ => None,
        };
        let (step, payload) = parse_part(part)?;
        if matches!(step, RestoreStep::Begin(_)) {
            *self = Self::default();
            self.apply(Op::RaiseVersion { to: Machine::VERSION }, &Rope::new())?;
            self.apply(VhostOp::Open { revision: 1 }, &Rope::new())?;
        }

        let restore = Restore { token: [0; 16], number: self.part_number, step };
        self.part_number += 1;
        match (self.apply(VhostOp::Restore(Box::new(restore)), &payload)?, expected_hash) {
            (Some(Answer::Restored { hash, .. }), Some(expected)) if hash_to_proto(hash) != expected => {
                Err(Refusal::invalid("a virtual host does not match its content hash"))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, op: impl Into<Op>, payload: &Rope) -> Result<Option<Answer>, Refusal> {
        let index = self.machine.applied().map_or(0, |applied| applied.index) + 1;
        let ops = vec![Envelope { origin: Origin::Unnumbered, op: op.into() }];
        let batch = Batch { timestamp: Millis::default(), ops, block: payload.parts().concat().into() };

        let mut applied = self.machine.apply(LogId { term: 1, index }, &batch);
        Ok(applied.replies.pop().transpose()?)
    }
}
