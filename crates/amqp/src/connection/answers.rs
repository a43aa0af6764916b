//! Turns the virtual host's answers to publishes and commits into confirms, returns and exceptions.

use super::Connection;
use crate::protocol::{Closing, Outcomes, SubmittedBatch, Unanswered};
use quorate_machine::Appended;
use quorate_types::Refusal;

impl Connection {
    pub(super) fn report_answer(&mut self, operation: &Unanswered, reply: Outcomes) {
        match (operation, reply) {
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
            (Unanswered::Settle { .. }, _) => {}
        }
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
