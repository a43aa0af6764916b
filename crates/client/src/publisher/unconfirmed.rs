//! Batches that have a sequence number but no result yet. They are resent unchanged on each new stream until they are
//! answered. Within a session, the cluster stores each sequence number only once.
//!
//! Methods that remove messages return [`Permits`]: the messages' share of the publisher's window. The caller
//! must release them. A [`crate::Producer`] numbers its batches itself, and never changes its session.

use super::batch::Batch;
use super::{Encoded, Permits};
use crate::error::PublishError;
use quorate_types::{Refusal, SessionId, simulation};
use quorate_wire::v1;
use std::collections::VecDeque;
use tokio::time::Instant;

#[derive(Debug)]
struct SequencedBatch {
    sequence: u64,
    batch: Batch,
    /// Number of streams on which the batch was sent in this session.
    send_count: u32,
}

/// Unconfirmed batches in order. The first `in_flight` of them have been sent on the current stream.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    session: Option<SessionId>,
    last_sequence: u64,
    batches: VecDeque<SequencedBatch>,
    in_flight: usize,
}

/// The result of a request.
#[derive(Debug)]
pub(super) enum Outcomes {
    /// The entire request failed.
    All(PublishError),
    /// One outcome for each run of consecutive messages to one topic, in request order.
    Each(Vec<Result<v1::Receipt, PublishError>>),
}

/// A response does not match the oldest request in flight, so the stream cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnexpectedResponse;

impl Unconfirmed {
    pub(super) fn session(&self) -> Option<SessionId> {
        self.session
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Number of requests that were sent on the current stream and not answered.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Size of the messages in the oldest batch, which is answered first.
    pub(super) fn oldest_bytes(&self) -> usize {
        self.batches.front().map_or(0, |oldest| oldest.batch.messages.iter().map(Encoded::len).sum())
    }

    /// Starts a new session, and renumbers all batches from 1.
    pub(super) fn open(&mut self, session: SessionId) {
        self.session = Some(session);
        self.in_flight = 0;
        self.last_sequence = 0;
        for entry in &mut self.batches {
            self.last_sequence += 1;
            entry.sequence = self.last_sequence;
            entry.send_count = 0;
        }
    }

    /// Marks all batches for resending after the stream has broken.
    pub(super) fn rewind(&mut self) {
        self.in_flight = 0;
        if simulation::bug_enabled("retry with a new sequence number") {
            for entry in &mut self.batches {
                self.last_sequence += 1;
                entry.sequence = self.last_sequence;
            }
        }
    }

    pub(super) fn push(&mut self, batch: Batch) {
        self.last_sequence += 1;
        let sequence = batch.sequence.unwrap_or(self.last_sequence);
        self.batches.push_back(SequencedBatch { sequence, batch, send_count: 0 });
    }

    /// Whether a batch has yet to be sent on the current stream.
    pub(super) fn has_unsent(&self) -> bool {
        self.in_flight < self.batches.len()
    }

    /// Returns the next request to send, and counts it as sent.
    pub(super) fn next_request(&mut self, vhost: &str) -> Option<v1::PublishRequest> {
        let session = self.session?.get();
        let entry = self.batches.get_mut(self.in_flight)?;
        self.in_flight += 1;
        entry.send_count = entry.send_count.saturating_add(1);
        Some(v1::PublishRequest {
            vhost: vhost.to_owned(),
            session,
            sequence: entry.sequence,
            ..entry.batch.request()
        })
    }

    /// Completes the oldest batch with its final result, and returns its window capacity.
    pub(super) fn complete(
        &mut self,
        sequence: u64,
        outcomes: Outcomes,
    ) -> Result<Permits, UnexpectedResponse> {
        let has_all_outcomes = |batch: &Batch| match &outcomes {
            Outcomes::All(_) => true,
            // A producer can reuse a number. The response then belongs to the original request, whose topics may
            // differ.
            Outcomes::Each(each) => batch.sequence.is_some() || batch.outcome_count() == each.len(),
        };
        let is_match = |n: &mut SequencedBatch| {
            self.in_flight > 0 && n.sequence == sequence && has_all_outcomes(&n.batch)
        };
        let entry = self.batches.pop_front_if(is_match).ok_or(UnexpectedResponse)?;
        self.in_flight -= 1;
        Ok(match outcomes {
            Outcomes::All(error) => entry.batch.fail_all(&error),
            Outcomes::Each(each) => entry.batch.complete_each(each),
        })
    }

    /// Handles the loss of the session. Batches that were sent on an earlier stream may be stored, and resending could
    /// duplicate them, so they fail with `OutcomeUnknown`. Batches that were sent only on the current stream arrived
    /// after the session had ended. They are not stored, and stay here for the next session.
    pub(super) fn lose_session(&mut self) -> Permits {
        self.session = None;
        let in_flight = std::mem::take(&mut self.in_flight);
        let was_sent_earlier =
            |(index, n): (usize, &SequencedBatch)| n.send_count > u32::from(index < in_flight);
        let possibly_stored =
            self.batches.iter().enumerate().take_while(|&entry| was_sent_earlier(entry)).count();
        let mut permits = Permits::default();
        for entry in self.batches.drain(..possibly_stored) {
            simulation::reached("publish outcome lost with its session");
            permits += entry.batch.fail_all(&PublishError::OutcomeUnknown);
        }
        permits
    }

    /// Fails all batches with `refusal`, because no session can be opened.
    pub(super) fn refuse(&mut self, refusal: &Refusal) -> Permits {
        let error = PublishError::Refused(refusal.clone());
        self.batches.drain(..).map(|entry| entry.batch.fail_all(&error)).sum()
    }

    /// Fails the messages that have timed out. Sent batches and a producer's batches fail with `sent_error` and stay,
    /// because removing them would leave a gap in the sequence. Other messages fail with `unsent_error` and are
    /// removed, so they are never stored. Returns the window capacity of the removed messages.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        sent_error: &PublishError,
        unsent_error: &PublishError,
    ) -> Permits {
        let is_used = |n: &&SequencedBatch| n.send_count > 0 || n.batch.sequence.is_some();
        let numbers_used = self.batches.iter().take_while(is_used).count();
        for entry in self.batches.iter_mut().take(numbers_used) {
            for waiter in &mut entry.batch.waiters {
                if waiter.deadline > now {
                    return Permits::default();
                }
                waiter.complete(Err(sent_error.clone()));
            }
        }
        let mut permits = Permits::default();
        while let Some(entry) = self.batches.get_mut(numbers_used) {
            permits += entry.batch.expire(now, unsent_error);
            if !entry.batch.waiters.is_empty() {
                break;
            }
            self.batches.remove(numbers_used);
            self.last_sequence -= 1;
            self.batches.iter_mut().skip(numbers_used).for_each(|later| later.sequence -= 1);
        }
        permits
    }
}

#[cfg(test)]
#[path = "unconfirmed_tests.rs"]
mod tests;
