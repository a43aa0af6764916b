//! Moves dead letters to their dead-letter topic.
//!
//! A dead letter keeps its subject, headers, key and priority. The state machine does not know them, so it marks the
//! dead letter as pending, and the leader reads the message and proposes the move. One *step* reads the dead
//! letters of several subscriptions, so that their moves share one log entry.

use super::block_work::{LeaderTerm, Proposal, StepResult};
use crate::data::amqp_properties::subject_list;
use crate::data::delivery::{MessageReader, MessageRun, dead_letter_content};
use crate::data::message_options::routing_options;
use quorate_machine::{DeadLetterRun, Death, Op, PendingRun, Provenance, ShardOp};
use quorate_types::{Millis, Reason, Refusal, Rope, SubscriptionId};
use quorate_wire as wire;
use std::sync::Arc;

/// The most messages of one step. One log entry can move about as many.
const STEP_MESSAGES_MAX: u64 = 10_000;

/// A step ends when it has read this many bytes.
const STEP_BYTES_MAX: usize = 4 << 20;

/// The most subscriptions of one step.
const STEP_SUBSCRIPTIONS_MAX: usize = 64;

/// Moves the pending dead letters of a group until the term ends.
pub(super) async fn run(term: &LeaderTerm) {
    let mut is_pending = term.group.dead_letters_pending();
    let reader = MessageReader::new(Arc::clone(&term.messages)).in_stored_form();
    let mut mover = Mover { reader, last_subscription: None, messages_left: 0, bytes_left: 0 };

    while is_pending.wait_for(|is_pending| *is_pending).await.is_ok() && !term.has_ended() {
        term.run_step(mover.step(term)).await;
        mover.reader.release();
    }
}

struct Mover {
    reader: MessageReader,
    /// The next step continues after this subscription.
    last_subscription: Option<SubscriptionId>,
    /// How much the current step may still read.
    messages_left: u64,
    bytes_left: usize,
}

impl Mover {
    async fn step(&mut self, term: &LeaderTerm) -> StepResult {
        self.messages_left = STEP_MESSAGES_MAX;
        self.bytes_left = STEP_BYTES_MAX;

        let mut proposals = Vec::new();
        let mut first_subscription = None;

        while proposals.len() < STEP_SUBSCRIPTIONS_MAX && self.messages_left > 0 && self.bytes_left > 0 {
            let pending = term
                .group
                .read(|m| m.shard()?.pending_dead_letters(self.last_subscription, self.messages_left));
            let Some(pending) = pending.filter(|pending| Some(pending.subscription) != first_subscription)
            else {
                break;
            };
            first_subscription.get_or_insert(pending.subscription);
            self.last_subscription = Some(pending.subscription);

            let mut runs = Vec::new();
            for run in pending.runs {
                if self.bytes_left > 0 {
                    self.read(run, &mut runs).await?;
                }
            }

            let op = Op::Shard(ShardOp::MoveDeadLetters { subscription: pending.subscription, runs });
            proposals.push(Proposal { op, fragment: Rope::new() });
        }

        Ok(proposals)
    }

    /// Appends the subjects and options of the first messages of `pending` to `runs`.
    ///
    /// # Errors
    /// A block cannot be read, or the messages were discarded in the meantime.
    async fn read(&mut self, pending: PendingRun, runs: &mut Vec<DeadLetterRun>) -> Result<(), Refusal> {
        let range = self.reader.read(pending.topic, pending.offset, pending.count, self.bytes_left).await?;
        if range.runs.first().is_none_or(|run| run.first != pending.offset) {
            let text = format!("dead letter {} of topic {} could not be read", pending.offset, pending.topic);
            return Err(Refusal::new(Reason::NotReady, text));
        }

        for run in &range.runs {
            self.messages_left = self.messages_left.saturating_sub(run.run.messages.len() as u64);
            self.bytes_left = self.bytes_left.saturating_sub(run.bytes);

            let provenance = pending.death.as_deref().map(|death| provenance_after(death, run));
            for (index, message) in (0..).zip(&run.run.messages) {
                let number = pending.number + (run.first - pending.offset) + index;
                let view = wire::message_view(message)?;
                let subject = subject_list(&view);
                let options = routing_options(&view).of_dead_letter();
                let content = provenance
                    .as_ref()
                    .map(|provenance| dead_letter_content(message, provenance, provenance.offset + index));
                self.bytes_left =
                    self.bytes_left.saturating_sub(content.as_ref().map_or(0, |content| content.len()));

                match runs.last_mut() {
                    Some(last)
                        if last.first + last.count == number
                            && last.subject == subject
                            && last.options == options
                            && last.content == content =>
                    {
                        last.count += 1;
                    }
                    _ => runs.push(DeadLetterRun {
                        first: number,
                        count: 1,
                        subject: subject.into_owned(),
                        options,
                        content,
                    }),
                }
            }
        }

        Ok(())
    }
}

/// The provenance that messages will have after their move.
fn provenance_after(death: &Death, read: &MessageRun) -> Provenance {
    let mut provenance = read.provenance.as_deref().cloned().unwrap_or_else(|| Provenance {
        topic: death.topic.clone(),
        offset: read.first,
        stored: Millis::new(read.run.timestamp_ms),
        deaths: Vec::new(),
    });

    provenance.add_death(death.clone());
    provenance
}
