//! Turns the virtual host's answers to publishes and commits into confirms, returns and exceptions.

use super::Connection;
use super::batch::SubmittedBatch;
use super::operations::Unanswered;
use crate::exception::ReplyCode;
use quorate_machine::Appended;
use quorate_types::{Reason, Refusal};

/// The outcome of each publish of an operation, or the refusal of the whole operation.
pub type Outcomes = Result<Vec<Result<Appended, Refusal>>, Refusal>;

impl Connection {
    /// Answers the oldest unanswered [`crate::Request::Submit`]. `reply` has the outcome of each of its publishes. A refusal must be
    /// final. If the outcome of the operation is unknown, call [`Self::abort`] instead.
    pub fn answered(&mut self, reply: Outcomes) {
        // An aborted connection has forgotten its operations.
        let Some(operation) = self.context.operations.pop_answered() else { return };

        match (&operation, reply) {
            (Unanswered::Publish(batch), Ok(outcomes)) => self.report_outcomes(batch, outcomes.into_iter()),
            (Unanswered::Publish(batch), Err(refusal)) => {
                self.report_outcomes(batch, std::iter::repeat(Err(refusal)))
            }
            (Unanswered::Commit { channel, batch }, Ok(outcomes)) => {
                let appended = Vec::from_iter(outcomes.into_iter().flatten());
                self.with_channel(*channel, |channel, context| channel.committed(batch, &appended, context));
            }
            (Unanswered::Commit { channel, .. }, Err(refusal)) => {
                self.with_channel(*channel, |channel, _| channel.refuse_commit(&refusal));
            }
            (Unanswered::Settle { .. }, Ok(_)) => {}
            // The queue was deleted, and its messages with it.
            (Unanswered::Settle { .. }, Err(Refusal { reason: Reason::ConsumerNotFound, .. })) => {}
            // The client believes that the messages are settled, so they would stay leased as long as it is connected.
            (Unanswered::Settle { .. }, Err(refusal)) => {
                self.abort(ReplyCode::InternalError.because(refusal))
            }
        }

        let mut previous = None;
        for number in operation.awaited_by().filter(|number| previous.replace(*number) != Some(*number)) {
            self.with_channel(number, |channel, context| {
                channel.send_confirms(context);
                Ok(())
            });
        }
        self.continue_closing();
    }

    /// No channel proceeds until all outcomes are reported, because its next method must follow all of its confirms.
    fn report_outcomes(
        &mut self,
        batch: &SubmittedBatch,
        outcomes: impl Iterator<Item = Result<Appended, Refusal>>,
    ) {
        for (publish, outcome) in batch.publishes.iter().zip(outcomes) {
            let Some(channel) = self.channels.get_mut(&publish.channel) else { continue };

            if let Err(exception) = channel.published(publish, &batch.fragments, outcome, &mut self.context) {
                return self.abort(exception);
            }
        }
    }
}
