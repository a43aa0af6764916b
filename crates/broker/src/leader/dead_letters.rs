//! Moves dead letters to their dead-letter topic, and delayed messages back to theirs. Also measures messages for limits in bytes.
//!
//! A dead letter keeps its routing key, headers, key and priority. The state machine does not know them, so it marks the
//! dead letter as pending, and the leader reads the message and proposes the move. One *step* reads the dead
//! letters of several queues, so that their moves share one log entry.

use super::block_work::{LeaderTerm, Proposal, StepResult};
use crate::data::delivery::{MessageReader, MessageRun, dead_letter_content};
use crate::message::amqp_properties::routing_key_list;
use crate::message::options::publish_options;
use crate::message::options::routing_options;
use quorate_machine::Machine;
use quorate_machine::{DeadLetterRun, Death, Op, PendingRun, Provenance, VhostOp};
use quorate_machine::{MeasuredRun, PendingDeadLetters, Unmeasured};
use quorate_types::message::payload_bytes;
use quorate_types::{Millis, QueueId, Reason, Refusal, Rope};
use quorate_wire as wire;
use std::sync::Arc;
use std::time::Duration;

/// The most messages of one step. One log entry can move about as many.
const STEP_MESSAGES_MAX: u64 = 10_000;

/// A step ends when it has read this many bytes.
const STEP_BYTES_MAX: usize = 4 << 20;

/// The most queues of one step.
const STEP_QUEUES_MAX: usize = 64;

/// The most messages of one step while memory is short. Each may be copied to many queues.
const SHORT_STEP_MESSAGES_MAX: u64 = 1_000;
/// The pause after a step in which all dead letters had to wait for memory.
const SHORT_STEP_PAUSE: Duration = Duration::from_millis(100);

/// Moves the pending dead letters of a group until the term ends.
pub(super) async fn run(term: &LeaderTerm) {
    let mut is_pending = term.group.reads_pending();
    let reader = MessageReader::new(Arc::clone(&term.messages)).in_stored_form();
    let mut mover = Mover {
        reader,
        last_queue: None,
        last_measured: None,
        restricted_since: None,
        messages_left: 0,
        bytes_left: 0,
    };

    while is_pending.wait_for(|is_pending| *is_pending).await.is_ok() && !term.has_ended() {
        let has_proposed = term.run_step(mover.step(term)).await;
        mover.reader.release();

        if term.is_short_of_memory() {
            if has_proposed == Some(false) {
                tokio::time::sleep(SHORT_STEP_PAUSE).await;
            }
            term.parts.pressure.measure_group(term.gateway.me().node, &term.group);
        }
    }
}

struct Mover {
    reader: MessageReader,
    /// The next step continues after this queue.
    last_queue: Option<QueueId>,
    last_measured: Option<QueueId>,
    /// The log time since which the group has had no memory for moves to several queues.
    restricted_since: Option<Millis>,
    /// How much the current step may still read.
    messages_left: u64,
    bytes_left: usize,
}

impl Mover {
    async fn step(&mut self, term: &LeaderTerm) -> StepResult {
        let may_multiply = term.parts.pressure.may_multiply_messages(term.group.id());
        self.restricted_since =
            (!may_multiply).then(|| self.restricted_since.unwrap_or_else(|| term.group.read(Machine::now)));
        self.messages_left =
            if term.is_short_of_memory() { SHORT_STEP_MESSAGES_MAX } else { STEP_MESSAGES_MAX };
        self.bytes_left = STEP_BYTES_MAX;

        let mut proposals = Vec::new();
        let mut failure = None;
        let mut first_queue = None;

        for _ in 0..STEP_QUEUES_MAX {
            if self.messages_left == 0 || self.bytes_left == 0 {
                break;
            }

            let pending =
                term.group.read(|m| m.vhost()?.pending_dead_letters(self.last_queue, self.messages_left));
            let Some(pending) = pending.filter(|pending| Some(pending.queue) != first_queue) else {
                // Queues can compete for the room in one destination, so each step begins with another.
                self.last_queue = first_queue.or(self.last_queue);
                break;
            };
            first_queue.get_or_insert(pending.queue);
            self.last_queue = Some(pending.queue);

            if self.must_wait_for_memory(&pending) {
                continue;
            }

            // An unreadable message must not hold up the other queues.
            match self.read_moves(&pending).await {
                Ok(op) => proposals.push(op),
                Err(refusal) => failure = Some(refusal),
            }
        }

        if let Some(unmeasured) =
            term.group.read(|m| m.vhost()?.unmeasured(self.last_measured, STEP_MESSAGES_MAX))
        {
            match self.measure(unmeasured).await {
                Ok(op) => proposals.push(op),
                Err(refusal) => failure = Some(refusal),
            }
        }

        match failure {
            Some(refusal) if proposals.is_empty() => Err(refusal),
            _ => Ok(proposals
                .into_iter()
                .map(|op| Proposal { op: Op::Vhost(op), fragment: Rope::new() })
                .collect()),
        }
    }

    /// In a loop of moves to several queues, one message can fill any memory. Messages that block consumers still leave, if they
    /// are older than the shortage, because the consumers can end it.
    fn must_wait_for_memory(&self, pending: &PendingDeadLetters) -> bool {
        let Some(since) = self.restricted_since else { return false };

        pending.may_multiply && pending.blocks_consumers_since.is_none_or(|stored_at| stored_at > since)
    }

    async fn read_moves(&mut self, pending: &PendingDeadLetters) -> Result<VhostOp, Refusal> {
        let mut runs = Vec::new();

        for wanted in &pending.runs {
            for read in self.read(wanted).await? {
                let provenance = match wanted.death.as_deref() {
                    Some(death) => Some(provenance_after(death, wanted.is_redriven, &read)),
                    None => read.provenance.as_deref().cloned(),
                };

                for (index, message) in (0..).zip(&read.run.messages) {
                    let view = wire::message_view(message)?;
                    let content = pending
                        .needs_content
                        .then(|| dead_letter_content(message, provenance.as_ref(), index));
                    self.bytes_left =
                        self.bytes_left.saturating_sub(content.as_ref().map_or(0, |content| content.len()));

                    let options = if pending.were_delayed {
                        publish_options(message, &view)
                    } else {
                        routing_options(&view).of_dead_letter()
                    };
                    push_or_extend(
                        &mut runs,
                        DeadLetterRun {
                            first: wanted.number + (read.first - wanted.offset) + index,
                            count: 1,
                            routing_key: routing_key_list(&view).into_owned(),
                            options,
                            content,
                            payload_bytes: pending.needs_sizes.then(|| payload_bytes(message)),
                        },
                    );
                }
            }
        }
        Ok(VhostOp::MoveDeadLetters { queue: pending.queue, runs })
    }

    async fn measure(&mut self, unmeasured: Unmeasured) -> Result<VhostOp, Refusal> {
        self.last_measured = Some(unmeasured.queue);
        self.bytes_left = STEP_BYTES_MAX;
        let mut runs = Vec::new();

        for wanted in &unmeasured.runs {
            for read in self.read(wanted).await? {
                let sizes: Vec<u32> =
                    read.run.messages.iter().map(|message| payload_bytes(message)).collect();

                let mut position = wanted.number + (read.first - wanted.offset);
                for equal in sizes.chunk_by(u32::eq) {
                    runs.push(MeasuredRun { position, count: equal.len() as u64, payload_bytes: equal[0] });
                    position += equal.len() as u64;
                }
            }
        }
        Ok(VhostOp::Measure { queue: unmeasured.queue, runs })
    }

    /// Reads as many of the first messages as the step has room for.
    ///
    /// # Errors
    /// A block cannot be read, or the messages were discarded in the meantime.
    async fn read(&mut self, wanted: &PendingRun) -> Result<Vec<MessageRun>, Refusal> {
        if self.bytes_left == 0 {
            return Ok(Vec::new());
        }

        let range = self.reader.read(wanted.topic, wanted.offset, wanted.count, self.bytes_left).await?;
        if range.runs.first().is_none_or(|run| run.first != wanted.offset) {
            let text = format!("message {} of topic {} could not be read", wanted.offset, wanted.topic);
            return Err(Refusal::new(Reason::NotReady, text));
        }

        for run in &range.runs {
            self.messages_left = self.messages_left.saturating_sub(run.run.messages.len() as u64);
            self.bytes_left = self.bytes_left.saturating_sub(run.bytes);
        }
        Ok(range.runs)
    }
}

/// The provenance that messages will have after their move.
fn provenance_after(death: &Death, is_redriven: bool, read: &MessageRun) -> Provenance {
    let mut provenance = read.provenance.as_deref().cloned().unwrap_or_else(|| Provenance {
        topic: death.topic.clone(),
        offset: read.first,
        stored: Millis::new(read.run.timestamp_ms),
        deaths: Vec::new(),
        is_after_delay: false,
    });

    if is_redriven {
        provenance.restore_address(&death.queue);
    }
    provenance.add_death(death.clone());
    provenance
}

fn push_or_extend(runs: &mut Vec<DeadLetterRun>, next: DeadLetterRun) {
    match runs.last_mut() {
        Some(last)
            if last.first + last.count == next.first
                && last.routing_key == next.routing_key
                && last.options == next.options
                && last.content == next.content
                && last.payload_bytes == next.payload_bytes =>
        {
            last.count += next.count
        }
        _ => runs.push(next),
    }
}
