//! Restores a virtual host from a backup, in as many steps (and log entries) as necessary.
//!
//! The steps are numbered, so a retry changes nothing. Until the last step the virtual host has no derived indexes and no
//! timers, and refuses most other operations. It stays closed to clients until the system group opens it.
//!
//! A *topic block* ([`Block`]) records where consecutive messages of a topic are in the log. The *entry's block* is the
//! payload section of the log entry that is being applied.

use super::rows::hashed_form;
use crate::codec;
use crate::context::Context;
use crate::machine::Machine;
use crate::op::applied::{Answer, Reply};
use crate::op::restore::{
    EncodedRow, Restore, RestoreEntry, RestoreProgress, RestoreStep, RestoreToken, VhostHeader,
};
use crate::op::{Op, SessionOp, VhostOp};
use crate::op_error::{OpError, RestoreError, refuse_if};
use crate::paged::RowSource;
use crate::rows::{self, LoadError, RowKey};
use crate::sessions::{Session, SessionKind};
use crate::version::since;
use crate::vhost::Block;
use bytes::Bytes;
use quorate_types::{Millis, SessionId, simulation};

use std::time::Duration;

/// A loaded producer's last activity time is set this far into the future, so that it does not expire during the
/// restore. The last step resets it to the current time.
const PRODUCER_GRACE_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);

/// The most rows in one step, which bounds the work of a log entry.
const ROWS_MAX: usize = 10_000;

impl Machine {
    /// Applies one step of a restore. `fragment` is the byte position of the step's payloads in the entry
    /// block.
    pub(crate) fn restore(&mut self, restore: &Restore, fragment: Option<u32>, ctx: &mut Context) -> Reply {
        if let Some(progress) = self.require_vhost()?.restore_progress() {
            refuse_if!(progress.token != restore.token, RestoreError::OtherBackup);
            refuse_if!(progress.is_failed, RestoreError::Inconsistent);
            if restore.number < progress.next_step {
                return Ok(progress.answer());
            }

            let is_next = restore.number == progress.next_step && !progress.is_complete;
            refuse_if!(!is_next, RestoreError::StepOutOfOrder(restore.number));
            self.continue_restore(restore, fragment, ctx)?;
        } else if let RestoreStep::Begin(header) = &restore.step
            && restore.number == 0
        {
            self.begin_restore(restore.token, header, ctx)?;
        } else {
            return Err(RestoreError::StepOutOfOrder(restore.number).into());
        }

        Ok(self.require_vhost()?.finish_restore_step(restore.number, ctx)?.answer())
    }

    fn begin_restore(
        &mut self,
        token: RestoreToken,
        header: &VhostHeader,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        refuse_if!(header.producers > u64::from(ctx.limits.producers_max), RestoreError::TooManyProducers);
        let numbers = [header.now.get(), header.last_topic, header.last_queue, header.last_binding];
        codec::check_counters(&numbers).map_err(|_| RestoreError::CounterTooLarge)?;

        let last_session_before = self.sessions.last_id;
        self.require_vhost()?.begin_restore(token, header, last_session_before)?;

        self.sessions.last_id = last_session_before.saturating_add(header.producers);
        self.now = self.now.max(header.now);
        ctx.touch(RowKey::Meta);
        Ok(())
    }

    /// Applies a step after the first.
    fn continue_restore(
        &mut self,
        restore: &Restore,
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        refuse_if!(restore.rows().count() > ROWS_MAX, RestoreError::StepTooLarge { max: ROWS_MAX });

        let load_result = match &restore.step {
            RestoreStep::Begin(_) => return Err(RestoreError::AlreadyBegun.into()),
            RestoreStep::Rows(rows) => rows.iter().try_for_each(|row| self.restore_row(row, ctx)),
            RestoreStep::Blocks(entries) => self.restore_blocks(entries, fragment, ctx),
            RestoreStep::End => self.end_restore(ctx),
        };

        if load_result.is_err() {
            // The step may already have loaded some of its rows, so the virtual host must refuse all further steps.
            self.require_vhost()?.fail_restore(ctx)?;
        }

        load_result
    }

    fn restore_row(&mut self, row: &EncodedRow, ctx: &mut Context) -> Result<(), OpError> {
        // A replica that runs the release of this version cannot read a newer row, so no replica may.
        let key = RowKey::decode(&row.key).filter(|key| since(key) <= ctx.version);
        let key = key.ok_or_else(|| unreadable_row(row.key.clone()))?;

        let local_key = match key {
            RowKey::Session(number) => self.restore_producer(number, &row.value, ctx.now)?,
            RowKey::ReplyPage(number, first) => {
                let id = self.local_session_id(number)?;
                self.restore_row_verbatim(RowKey::ReplyPage(id, first), &row.value)?
            }
            RowKey::Topic(_)
            | RowKey::Binding(..)
            | RowKey::TopicBinding(..)
            | RowKey::Backfill(..)
            | RowKey::MessageIds(..)
            | RowKey::KeyIndex(..)
            | RowKey::Superseded(..)
            | RowKey::Cancelled(..)
            | RowKey::Queue(_)
            | RowKey::ReadyPage(..)
            | RowKey::DelayedPage(..)
            | RowKey::DeadLetters(..)
            | RowKey::TopicDeclaration(_)
            | RowKey::QueueDeclaration(_)
            | RowKey::QueueMessageIds(..)
            | RowKey::VhostProperties
            | RowKey::Policy(_)
            | RowKey::Link(_)
            | RowKey::MqttFilter(..)
            | RowKey::ParkedUnder(_)
            | RowKey::Will(_)
            | RowKey::Retained(_) => self.restore_row_verbatim(key, &row.value)?,
            _ => return Err(unreadable_row(row.key.clone())),
        };
        ctx.touch(local_key);
        self.require_vhost()?.hash_restored_row(&row.key, &row.value)
    }

    /// Loads a row unchanged and returns its key. The row must not exist yet, and encoding the loaded state must
    /// reproduce the same bytes.
    fn restore_row_verbatim(&mut self, key: RowKey, value: &Bytes) -> Result<RowKey, OpError> {
        refuse_if!(self.row(key).is_some(), conflicting_row(key));

        // A page keeps its bytes, which must not be a part of the log entry.
        self.load_row(key, &Bytes::copy_from_slice(value), RowSource::Foreign)
            .map_err(|error| load_failed(key, &error))?;
        refuse_if!(self.row(key).as_deref() != Some(&value[..]), conflicting_row(key));
        Ok(key)
    }

    /// Loads a producer under a new session id of this virtual host, and keeps it from expiring during the restore.
    fn restore_producer(&mut self, number: SessionId, value: &[u8], now: Millis) -> Result<RowKey, OpError> {
        let id = self.local_session_id(number)?;
        let key = RowKey::Session(number);
        let session = rows::group::decode_session(value).map_err(|_| unreadable_row(key.encode()))?;
        let producer = session.producer().filter(|p| p.first_session == number && p.previous.is_none());
        let producer = producer.ok_or_else(|| conflicting_row(key))?;
        if self.sessions.get(id).is_some() || self.sessions.producer(&producer.name).is_some() {
            return Err(conflicting_row(key));
        }
        let kind = SessionKind::Producer(Box::new(producer.with_first_session(id)));
        self.sessions.insert(id, Session { kind, last_active: now.after(PRODUCER_GRACE_PERIOD), ..session });
        Ok(RowKey::Session(id))
    }

    /// The session id in this virtual host for the producer with this number in the backup.
    fn local_session_id(&mut self, number: SessionId) -> Result<SessionId, OpError> {
        let progress = self.require_vhost()?.restore_progress().ok_or(RestoreError::NotBegun)?;
        refuse_if!(!(1..=progress.producers).contains(&number.get()), RestoreError::UndeclaredProducer);
        Ok(SessionId::new(progress.last_session_before.saturating_add(number.get())))
    }

    fn restore_blocks(
        &mut self,
        entries: &[RestoreEntry],
        fragment: Option<u32>,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let mut payload_start = fragment.ok_or(RestoreError::FragmentMismatch)?;
        for entry in entries {
            for row in &entry.rows {
                self.restore_block(row, entry, payload_start, ctx)?;
            }
            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            payload_start = payload_start.saturating_add(entry.fragment_bytes);
        }
        Ok(())
    }

    /// Loads a topic block of `entry`, whose payload starts at byte `payload_start` of the entry block.
    fn restore_block(
        &mut self,
        row: &EncodedRow,
        entry: &RestoreEntry,
        payload_start: u32,
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let Some(RowKey::Block(topic, first)) = RowKey::decode(&row.key) else {
            return Err(unreadable_row(row.key.clone()));
        };
        let key = RowKey::Block(topic, first);
        let block: Block = rows::decode(key, &row.value).map_err(|error| load_failed(key, &error))?;

        let is_too_small = (block.bytes as usize) < crate::block::fragment_bytes(block.count as usize, 0);
        let is_outside = block.byte_range().end > entry.fragment_bytes as usize;
        refuse_if!(is_too_small || is_outside || !block.is_plausible(), conflicting_row(key));

        let hashed_row = hashed_form(&block);
        let block = Block { index: ctx.id.index, start: payload_start.saturating_add(block.start), ..block };

        let vhost = self.require_vhost()?;
        refuse_if!(!vhost.restore_block(topic, first, block, ctx), conflicting_row(key));
        vhost.hash_restored_row(&row.key, &hashed_row)
    }

    fn end_restore(&mut self, ctx: &mut Context) -> Result<(), OpError> {
        let restoring = self.require_vhost()?.end_restore(ctx)?;

        let first = restoring.last_session_before.saturating_add(1);
        let end = first.saturating_add(restoring.producers);
        for id in (first..end).map(SessionId::new) {
            self.sessions.renew(id, ctx.now, &mut ctx.dirty);
        }
        simulation::reached("virtual host restored");
        Ok(())
    }
}

impl Op {
    /// Whether a virtual host accepts this operation while it is being restored.
    pub(crate) fn is_allowed_during_restore(&self) -> bool {
        matches!(
            self,
            Self::Session(
                SessionOp::OpenNodeSession { .. }
                    | SessionOp::OpenSession { .. }
                    | SessionOp::CloseSession { .. }
                    | SessionOp::ExpireNode { .. }
                    | SessionOp::SetNodeFailure { .. }
            ) | Self::Vhost(VhostOp::Open { .. } | VhostOp::Restore(_))
                | Self::Tick
                | Self::RaiseVersion { .. }
        )
    }
}

fn unreadable_row(key: Vec<u8>) -> OpError {
    RestoreError::UnreadableRow(key).into()
}

fn conflicting_row(key: RowKey) -> OpError {
    RestoreError::ConflictingRow(key.encode()).into()
}

/// Keeps only the kind of a [`LoadError`], because its text must not become replicated state.
fn load_failed(key: RowKey, error: &LoadError) -> OpError {
    match error {
        LoadError::Value { .. } => unreadable_row(key.encode()),
        _ => conflicting_row(key),
    }
}

impl RestoreProgress {
    fn answer(&self) -> Answer {
        Answer::Restored { next: self.next_step, hash: self.hash }
    }
}
