//! Applies committed entries to the state machine in log order, and installs snapshots.
//!
//! After a start, the replica *replays* the entries that were already in its log, and does not emit their effects,
//! because it may have emitted them before. It has *caught up* when the replay ends.

use super::checkpoint::snapshot_delay;
use super::{Image, Replica, State, StateHash};
use crate::codec;
use crate::effects::GroupEvent;
use crate::type_config::{Entry, Payload, SnapshotMeta, StoredMembership, log_id};
use quorate_machine::{Answer, Batch, block};
use quorate_machine::{
    Applied, Cause, Effect, EntryEvents, EventKind, MessageEvent, MessageRef, Place, Reply, VhostState, entry,
};
use quorate_types::GroupId;
use quorate_types::simulation::{self, Fact};
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// Approximate bytes that the log adds to each entry.
const RECORD_OVERHEAD_BYTES: u64 = 48;
/// The maintenance task is woken after this many applied bytes. Far below the default thresholds for checkpoints and
/// snapshots.
const WAKE_BYTES: u64 = 256 << 10;
/// The maintenance task is also woken after this many changed rows.
const WAKE_ROWS: usize = 256;

impl Replica {
    /// Applies one committed entry. Passes its replies, one per operation, to `respond`, and then emits its effects,
    /// except during the replay.
    ///
    /// # Errors
    /// If the entry cannot be decoded or needs a newer binary, or a panic has left the state half-changed. The node
    /// must stop, because it would diverge from the other replicas.
    pub(crate) fn apply(&self, raft_entry: Entry, respond: impl FnOnce(Vec<Reply>)) -> io::Result<()> {
        let at = log_id(&raft_entry.log_id);
        let mut bytes = RECORD_OVERHEAD_BYTES;
        let batch = match &raft_entry.payload {
            Payload::Normal(data) => {
                bytes += data.bytes.len() as u64;
                let batch = entry::decode(data.bytes.clone()).map_err(io::Error::other)?;
                batch.check_version().map_err(io::Error::other)?;
                Some(batch)
            }
            Payload::Blank | Payload::Membership(_) => None,
        };
        let mut state = self.lock_unpoisoned().map_err(io::Error::other)?;
        let Applied { replies, mut effects, events, .. } = match (raft_entry.payload, &batch) {
            (_, Some(batch)) => {
                if simulation::bug_enabled("apply an entry twice")
                    && self.me.node.get() == 2
                    && at.index.is_multiple_of(16)
                {
                    state.machine.apply(at, batch);
                }
                let applied = state.machine.apply(at, batch);
                state.applied_at = Instant::now();
                state.entry_times.record(at.index, batch.timestamp);
                report_offsets(batch, &applied.replies);
                applied
            }
            (payload, None) => {
                state.machine.skip(at);
                if let Payload::Membership(membership) = payload {
                    state.membership = StoredMembership::new(Some(raft_entry.log_id), membership);
                }
                Applied::default()
            }
        };
        effects.retain(|effect| {
            let Effect::DropBlock { index } = effect else { return true };
            state.pending_drops.push(*index);
            false
        });
        let (voter, group, hash) = (self.me, self.group, state.machine.hash());
        simulation::record(|| Fact::Applied { voter, group, id: at, state: hash });
        state.hashes.record(StateHash { index: at.index, hash });
        report_leases(group, &effects);
        report_evictions(group, &events);
        let should_wake = state.count_applied(bytes);
        let is_replaying = state.replay_until.is_some();
        let caught_up = state.replay_until.is_some_and(|until| at.index >= until);
        if caught_up {
            state.replay_until = None;
        }
        let timeline = state.machine.vhost().map(VhostState::timeline);
        let now = state.machine.now();
        self.publish_progress(state, at.index);
        if should_wake {
            self.maintenance_wakeup.notify_one();
        }
        respond(replies);
        if caught_up {
            self.effects.emit(group, GroupEvent::CaughtUp);
        }
        if !is_replaying && !effects.is_empty() {
            self.effects.emit(group, GroupEvent::Effects { at, effects });
        }
        if let Some(timeline) = timeline {
            let block = batch.as_ref().map_or(&[][..], |batch| &batch.block);
            self.effects
                .record(group, &EntryEvents { timeline, index: at.index, at: now, events: &events, block });
        }
        Ok(())
    }

    /// Replaces the state with that of a snapshot. Durable on return.
    ///
    /// # Errors
    /// If the state machine cannot be loaded from the rows, or the storage fails.
    pub(crate) async fn install(&self, meta: &SnapshotMeta, image: Arc<Image>) -> io::Result<()> {
        let Some(last) = meta.last_log_id.as_ref().map(log_id) else { return Ok(()) };
        let machine = image.machine(self.group).map_err(io::Error::other)?;
        self.versions.cover(machine.version()).await?;

        let live = machine.live_blocks();
        let _write_guard = self.write_lock.lock().await;
        let rows = image.rows.clone();
        let encoded = codec::encode_snapshot_meta(meta);
        self.storage.install(encoded, last, rows, live).await.map_err(io::Error::other)?;
        let mut state = self.lock();
        let is_replaying = state.replay_until.is_some();
        simulation::reached("snapshot installed");
        let (voter, group, hash) = (self.me, self.group, machine.hash());
        simulation::record(|| Fact::Installed { voter, group, last, state: hash });
        let mut new_state = State::new(machine, meta.last_membership.clone());
        new_state.snapshot_index = Some(last.index);
        new_state.snapshot_size_bytes = image.size_bytes();
        new_state.snapshot_delay = snapshot_delay(self.me.node);
        new_state.drop_guards = state.drop_guards;
        new_state.is_running = state.is_running;
        new_state.is_poisoned = state.is_poisoned;
        new_state.stored_snapshot = (!state.is_running).then(|| (meta.clone(), image));
        *state = new_state;
        self.publish_progress(state, last.index);
        self.effects.emit(group, GroupEvent::Installed);
        if is_replaying {
            self.effects.emit(self.group, GroupEvent::CaughtUp);
        }
        Ok(())
    }
}

/// Reports to the simulator where the messages of AMQP publishers are stored.
fn report_offsets(batch: &Batch, replies: &[Reply]) {
    if !simulation::ENABLED {
        return;
    }

    let mut position = 0;
    for (envelope, reply) in batch.ops.iter().zip(replies) {
        let mut fragment = u32::try_from(position).unwrap_or(u32::MAX);
        position += envelope.op.fragment_bytes();
        let receipts: Vec<_> = match reply {
            Ok(Answer::Published { outcomes, .. }) => {
                outcomes.iter().map(|outcome| outcome.as_ref().ok()).collect()
            }
            Ok(Answer::Committed { appended, .. }) => appended.iter().map(Some).collect(),
            _ => continue,
        };

        for (publish, receipt) in envelope.op.publishes().zip(receipts) {
            if let Some(receipt) = receipt.filter(|_| publish.allow_partial) {
                let messages = block::bodies(&batch.block, fragment, receipt.count).unwrap_or_default();
                for (offset, message) in (receipt.first_offset..).zip(messages) {
                    simulation::record(|| Fact::Stored { offset, message });
                }
            }
            fragment = fragment.saturating_add(publish.fragment_bytes);
        }
    }
}

/// Reports new leases to the simulator. All replicas report the same leases, and the first report counts.
fn report_leases(group: GroupId, effects: &[Effect]) {
    for effect in effects {
        let Effect::Deliver(deliver) = effect else { continue };
        for run in &deliver.runs {
            simulation::record(|| Fact::Leased {
                group,
                consumer: deliver.consumer,
                position: run.position,
                count: run.count,
                attempt: run.attempt,
                granted_before: run.granted_before,
            });
        }
    }
}

/// Reports to the simulator the messages that were removed because a backlog was full.
fn report_evictions(group: GroupId, events: &[MessageEvent]) {
    for event in events.iter().take_while(|_| simulation::ENABLED) {
        if let Place::Queue(queue, _) = event.place
            && let EventKind::Removed(Cause::OverLimit, _)
            | EventKind::Died(Cause::OverLimit | Cause::Refused, _) = event.kind
        {
            let MessageRef { topic, offset } = event.first;
            simulation::record(|| Fact::Evicted { group, queue, topic, offset, count: event.count });
        }
    }
}

impl State {
    /// Accounts for an applied entry of `bytes`. Returns whether to wake the maintenance task.
    fn count_applied(&mut self, bytes: u64) -> bool {
        let was_clean = self.dirty_since.is_none();
        self.dirty_since.get_or_insert_with(Instant::now);
        let wakes_before = self.bytes_since_snapshot / WAKE_BYTES;
        self.bytes_since_checkpoint += bytes;
        self.bytes_since_snapshot += bytes;
        let rows = self.machine.changed_row_count();
        let rows_before = std::mem::replace(&mut self.last_changed_rows, rows);
        was_clean
            || self.bytes_since_snapshot / WAKE_BYTES != wakes_before
            || rows / WAKE_ROWS != rows_before / WAKE_ROWS
    }
}
