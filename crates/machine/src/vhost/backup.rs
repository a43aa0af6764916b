//! The part of a backup and of a restore that concerns a virtual host's own state. [`crate::backup`] adds the sessions, and
//! decodes and orders the steps.

use super::{Block, VhostState};
use crate::context::Context;
use crate::op::restore::{ContentHash, RestoreProgress, RestoreToken, VhostHeader};
use crate::op_error::{OpError, RestoreError, refuse_if};
use crate::rows::RowKey;
use quorate_types::{Millis, TopicId};

impl VhostState {
    /// Whether a restore has started in this virtual host and is not complete.
    pub fn is_restoring(&self) -> bool {
        self.restoring.is_some_and(|restoring| !restoring.is_complete)
    }

    /// The hash of the rows that the restore `token` loaded. `None` if that restore is incomplete or did not run on
    /// this virtual host.
    pub fn restored_hash(&self, token: &RestoreToken) -> Option<ContentHash> {
        self.restoring.filter(|r| r.is_complete && r.token == *token).map(|restoring| restoring.hash)
    }

    /// The progress of the restore that created this virtual host or is still filling it.
    pub(crate) fn restore_progress(&self) -> Option<RestoreProgress> {
        self.restoring
    }

    /// The header of a backup that is taken at `now` and has this many producers.
    pub(crate) fn backup_header(&self, now: Millis, producers: u64) -> VhostHeader {
        VhostHeader {
            now,
            last_topic: self.last_topic_id,
            last_queue: self.last_queue_id,
            last_binding: self.last_binding,
            producers,
        }
    }

    /// The indexes of the retained log entries from `first` on, until they have at least `blocks_wanted` blocks.
    pub(crate) fn backup_batch(&self, first: u64, blocks_wanted: u64) -> Vec<u64> {
        let mut indexes = Vec::new();
        let mut blocks = 0;

        for (index, entry) in self.entries.starting_from(first) {
            indexes.push(index);
            blocks += entry.blocks;
            if blocks >= blocks_wanted {
                break;
            }
        }
        indexes
    }

    /// Starts a restore, if the virtual host is empty. The producers receive the session ids after `last_session_before`.
    pub(crate) fn begin_restore(
        &mut self,
        token: RestoreToken,
        header: &VhostHeader,
        last_session_before: u64,
    ) -> Result<(), OpError> {
        refuse_if!(!self.topics.is_empty() || !self.queues.is_empty(), RestoreError::VhostNotEmpty);

        self.last_topic_id = header.last_topic;
        self.last_queue_id = header.last_queue;
        self.last_binding = header.last_binding;

        let producers = header.producers;
        self.restoring =
            Some(RestoreProgress { token, last_session_before, producers, ..RestoreProgress::default() });
        Ok(())
    }

    /// Adds a block of the backup. Returns `false` if its topic does not exist or has no room for it.
    pub(crate) fn restore_block(
        &mut self,
        topic: TopicId,
        first: u64,
        block: Block,
        ctx: &mut Context,
    ) -> bool {
        self.topics.get_mut(&topic).is_some_and(|topic| topic.restore_block(first, block, ctx))
    }

    /// Adds a row that was loaded to the hash of the restore.
    pub(crate) fn hash_restored_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), OpError> {
        self.require_restore()?.hash.add(key, value);
        Ok(())
    }

    /// Records that the step with this number was applied, and returns the new progress.
    pub(crate) fn finish_restore_step(
        &mut self,
        number: u64,
        ctx: &mut Context,
    ) -> Result<RestoreProgress, OpError> {
        let progress = self.require_restore()?;
        progress.next_step = number.saturating_add(1);
        ctx.touch(RowKey::Restore);

        Ok(*progress)
    }

    /// Records that a step had invalid rows, so that all further steps are refused.
    pub(crate) fn fail_restore(&mut self, ctx: &mut Context) -> Result<(), OpError> {
        self.require_restore()?.is_failed = true;
        ctx.touch(RowKey::Restore);
        Ok(())
    }

    /// Validates the loaded rows, builds the derived state, and returns the final progress.
    pub(crate) fn end_restore(&mut self, ctx: &mut Context) -> Result<RestoreProgress, OpError> {
        self.check_foreign_rows().map_err(|_| RestoreError::Inconsistent)?;
        self.finish_loading(|_| false).map_err(|_| RestoreError::Inconsistent)?;
        self.renew_all(ctx);

        let progress = self.require_restore()?;
        progress.is_complete = true;
        Ok(*progress)
    }

    fn require_restore(&mut self) -> Result<&mut RestoreProgress, RestoreError> {
        self.restoring.as_mut().ok_or(RestoreError::NotBegun)
    }
}
