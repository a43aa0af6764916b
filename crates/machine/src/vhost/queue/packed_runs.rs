//! How ready, delayed and dead runs are stored in a [`PagedMap`](crate::paged::PagedMap), and the orders in which they are found.

use super::dead_letter_store::{DeadRun, Destination, MoveState};
use super::run::{DelayedRun, ReadyRun};
use crate::codec;
use crate::message::options::{Label, ShortKey};
use crate::message::provenance::DeathReason;
use crate::paged::{Fields, Ranks, Record, Table, Totals};
use crate::rows::RowKey;
use quorate_types::{Millis, QueueId, TopicId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Range;

/// The total that counts the messages of all runs.
pub(crate) const MESSAGES: usize = 0;
/// The total that counts the measured payloads of all runs.
pub(crate) const BYTES: usize = 1;

/// The order of the runs that have a time to live, by the time at which they expire.
pub(crate) const BY_EXPIRY: usize = 0;
/// The order of the ready runs with a priority above 0, by [`priority_rank`].
pub(crate) const BY_PRIORITY: usize = 1;
/// The order of the delayed runs that wait after a failed attempt, by [`priority_rank`], and then the parked ones.
pub(crate) const BY_BACKOFF: usize = 1;
/// The order of all delayed runs but the parked ones, by the time at which they become ready.
pub(crate) const BY_DUE_TIME: usize = 2;

/// Follows every [`priority_rank`], so a parked run holds back no ready one.
const PARKED_RANK: u64 = 1 << 32;

/// The values of [`Label::redriven`], by their number in a page.
const REDRIVE_REASONS: [Option<DeathReason>; 5] = [
    None,
    Some(DeathReason::Rejected),
    Some(DeathReason::MaxAttempts),
    Some(DeathReason::Expired),
    Some(DeathReason::BacklogFull),
];

/// The size of the payloads shares a field with the reason.
const REASON_COUNT: u64 = REDRIVE_REASONS.len() as u64;

// The fields that a delayed run encodes differently. The time that changes most must be among the first seven fields.
const TIME: usize = 4;
const DUE_AFTER: usize = 6;
const TIME_TO_LIVE: usize = 12;
const HAS_EXPIRY: usize = 13;

// The fields of a dead run that refer to the table of its page. It has no time to live, so `TIME` is the time of its death.
const FAILURE: usize = 12;
const STATE: usize = 13;

/// The rank of a priority: the highest priority has the lowest rank.
pub(crate) fn priority_rank(priority: u8) -> u64 {
    (u8::MAX - priority).into()
}

impl ReadyRun {
    fn expiry_rank(&self) -> Option<u64> {
        Some(self.label.expires.get()).filter(|expires| *expires > 0)
    }
}

impl Record for ReadyRun {
    fn row_key(queue: u64, bound: u64) -> RowKey {
        RowKey::ReadyPage(QueueId::new(queue), bound)
    }

    fn extent(&self) -> u64 {
        self.count
    }

    fn totals(&self) -> Totals {
        [self.count, self.label.bytes_of(self.count), 0]
    }

    fn ranks(&self) -> Ranks {
        let priority = self.label.priority;

        [self.expiry_rank(), (priority > 0).then(|| priority_rank(priority)), None]
    }

    fn span(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.count)
    }

    fn to_fields(&self, _: &mut Table) -> Fields {
        let label = self.label;
        let redriven = REDRIVE_REASONS.iter().position(|reason| *reason == label.redriven);

        [
            0,
            self.count,
            self.offset,
            label.key.get(),
            label.expires.get(),
            label.priority.into(),
            label.due_after_secs.into(),
            self.topic.get(),
            u64::from(label.rest_due_after_secs).wrapping_sub(label.due_after_secs.into()),
            self.attempts.into(),
            label.revocations.into(),
            label.payload_bytes.map_or(0, |bytes| 1 + u64::from(bytes)) * REASON_COUNT
                + redriven.unwrap_or_default() as u64,
            0,
            0,
        ]
    }

    fn from_fields(fields: &Fields, _: &[&[u8]]) -> Option<Self> {
        let [_, count, offset, key, expires, priority, due_after, topic, rest_due_after, rest @ ..] = *fields;
        let [attempts, revocations, size_and_reason, ..] = rest;
        offset.checked_add(count)?;

        let label = Label {
            key: ShortKey::new(key),
            priority: priority.try_into().ok()?,
            expires: Millis::new(expires),
            due_after_secs: due_after.try_into().ok()?,
            rest_due_after_secs: rest_due_after.wrapping_add(due_after).try_into().ok()?,
            revocations: revocations.try_into().ok()?,
            redriven: *REDRIVE_REASONS.get(usize::try_from(size_and_reason % REASON_COUNT).ok()?)?,
            payload_bytes: (size_and_reason / REASON_COUNT)
                .checked_sub(1)
                .map(u32::try_from)
                .transpose()
                .ok()?,
        };
        Some(Self { topic: TopicId::new(topic), offset, count, attempts: attempts.try_into().ok()?, label })
    }

    fn predict_next(fields: &mut Fields) {
        let [_, count, offset, ..] = fields;

        *offset = offset.wrapping_add(*count);
    }
}

impl Record for DelayedRun {
    fn row_key(queue: u64, bound: u64) -> RowKey {
        RowKey::DelayedPage(QueueId::new(queue), bound)
    }

    fn extent(&self) -> u64 {
        self.run.count
    }

    fn totals(&self) -> Totals {
        self.run.totals()
    }

    fn ranks(&self) -> Ranks {
        if self.is_parked() {
            return [self.run.expiry_rank(), Some(PARKED_RANK), None];
        }
        let backoff = (self.run.attempts > 0).then(|| priority_rank(self.run.label.priority));

        [self.run.expiry_rank(), backoff, Some(self.due.get())]
    }

    fn span(&self) -> Range<u64> {
        self.run.span()
    }

    /// Due times can be random. The expiry time and the delay are stored relative to the due time, so they change little.
    fn to_fields(&self, table: &mut Table) -> Fields {
        let due = self.due.get();
        let mut fields = self.run.to_fields(table);

        if let Some(expires) = self.run.expiry_rank() {
            fields[HAS_EXPIRY] = 1;
            fields[TIME_TO_LIVE] = expires.wrapping_sub(due);
        }
        fields[TIME] = due;
        fields[DUE_AFTER] = (due / 1_000).wrapping_sub(fields[DUE_AFTER]);

        fields
    }

    fn from_fields(fields: &Fields, table: &[&[u8]]) -> Option<Self> {
        let due = fields[TIME];
        let mut ready = *fields;

        ready[TIME] = if fields[HAS_EXPIRY] == 0 { 0 } else { fields[TIME_TO_LIVE].wrapping_add(due) };
        ready[DUE_AFTER] = (due / 1_000).wrapping_sub(fields[DUE_AFTER]);

        Some(Self { run: ReadyRun::from_fields(&ready, table)?, due: Millis::new(due) })
    }

    fn predict_next(fields: &mut Fields) {
        ReadyRun::predict_next(fields);
    }
}

impl Record for DeadRun {
    /// Each run can have a failure text of its own, and large rows take much memory in the row store.
    const PER_PAGE_MAX: usize = 32;

    fn row_key(queue: u64, bound: u64) -> RowKey {
        RowKey::DeadLetters(QueueId::new(queue), bound)
    }

    fn extent(&self) -> u64 {
        self.run.count
    }

    fn totals(&self) -> Totals {
        self.run.totals()
    }

    fn ranks(&self) -> Ranks {
        Ranks::default()
    }

    fn span(&self) -> Range<u64> {
        0..0
    }

    fn to_fields(&self, table: &mut Table) -> Fields {
        let mut fields = self.run.to_fields(table);

        fields[TIME] = self.dead_lettered_at.get();
        fields[FAILURE] = put_value(table, &(self.reason, &self.failure));
        fields[STATE] = put_value(table, &(self.state, &self.destination));
        fields
    }

    fn from_fields(fields: &Fields, table: &[&[u8]]) -> Option<Self> {
        let mut ready = *fields;
        let dead_lettered_at = Millis::new(std::mem::take(&mut ready[TIME]));
        let run = ReadyRun::from_fields(&ready, table)?;
        let (reason, failure) = get_value(table, fields[FAILURE])?;
        let (state, destination): (MoveState, Option<Destination>) = get_value(table, fields[STATE])?;

        (state.awaits_move() == destination.is_some()).then_some(Self {
            run,
            reason,
            failure,
            dead_lettered_at,
            state,
            destination,
        })
    }

    fn predict_next(fields: &mut Fields) {
        ReadyRun::predict_next(fields);
    }
}

fn put_value(table: &mut Table, value: &impl Serialize) -> u64 {
    let mut bytes = Vec::new();
    codec::append(&mut bytes, value);
    table.index_of(bytes)
}

fn get_value<T: DeserializeOwned>(table: &[&[u8]], index: u64) -> Option<T> {
    let mut bytes = *table.get(usize::try_from(index).ok()?)?;
    codec::take(&mut bytes)
}
