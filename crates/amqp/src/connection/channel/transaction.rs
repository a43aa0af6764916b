//! Transactions. The publishes and settlements of one become one `Commit`, which the virtual host applies atomically.
//!
//! The virtual host refuses a commit if one of its messages is no longer leased to the channel. A worker that acks its input and
//! publishes its results in one transaction therefore processes each message exactly once.

use super::{Channel, Context};
use crate::codec::method::{TxCommit, TxCommitOk, TxRollbackOk, TxSelectOk};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::{Batch, Message, Settings, SubmittedBatch, TagRun, append_settlement};
use quorate_machine::{Appended, CommitSettle, Verdict};
use quorate_topology::is_link_queue;
use quorate_types::{ConsumerId, Reason, Refusal};
use std::collections::BTreeMap;

/// The publishes and settlements since the last commit or rollback.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    batch: Batch,
    settled: Vec<(TagRun, Verdict)>,
}

impl Transaction {
    pub(super) fn memory_bytes(&self) -> usize {
        self.batch.memory_bytes() + size_of_val(&self.settled[..])
    }

    pub(super) fn publish(
        &mut self,
        channel: u16,
        message: &Message,
        settings: &Settings,
    ) -> Result<(), Exception> {
        let messages_max = settings.limits.publish_messages_max;
        let bytes_max = settings.transaction_bytes_max;

        if self.batch.len() >= messages_max as usize || self.batch.bytes() + message.stored.len() > bytes_max
        {
            return Err(ReplyCode::PreconditionFailed.because(format_args!(
                "a transaction can publish at most {messages_max} messages and {bytes_max} bytes: commit more often"
            )));
        }

        self.batch.push(channel, message);
        Ok(())
    }

    pub(super) fn settle(&mut self, run: TagRun, verdict: Verdict) {
        self.settled.push((run, verdict));
    }
}

impl Channel {
    pub(super) fn select_transactions(&mut self, context: &mut Context) -> Result<(), Exception> {
        if self.open.confirms.is_some() {
            return Err(ReplyCode::PreconditionFailed.because("cannot switch from confirm to tx mode"));
        }

        self.open.transaction.get_or_insert_default();
        context.send(self.number, TxSelectOk {});
        Ok(())
    }

    /// Whether the commit must wait for the end of a shortage.
    pub(super) fn hold_commit(&self, context: &mut Context) -> bool {
        let Some(Transaction { batch, settled }) = &self.open.transaction else { return false };
        // The ack of a link's checkpoint frees no space.
        let mut consumers = settled.iter().filter_map(|(run, _)| self.open.consumers.get(run.consumer));
        let frees_space = consumers.any(|consumer| !is_link_queue(consumer.queue.as_str()));

        !batch.is_empty() && context.hold_if_blocked(frees_space)
    }

    pub(super) fn commit(&mut self, context: &mut Context) -> Result<(), Exception> {
        let Transaction { batch, settled } = self.take_transaction()?;
        let settles = self.group_by_consumer(&settled);

        if settles.is_empty() && batch.is_empty() {
            context.send(self.number, TxCommitOk {});
        } else {
            let must_store = self.open.link.as_ref().is_some_and(|link| link.must_store);
            context.operations.commit(self.number, settles, batch, must_store);
        }

        for (run, _) in settled {
            self.open.consumers.record_settled(run.consumer, run.count, context);
        }
        Ok(())
    }

    /// The settled messages become unacked again. They are not requeued.
    pub(super) fn roll_back(&mut self, context: &mut Context) -> Result<(), Exception> {
        for (run, _) in self.take_transaction()?.settled {
            self.add_unacked(run, context);
        }

        context.send(self.number, TxRollbackOk {});
        Ok(())
    }

    pub(in crate::connection) fn committed(
        &self,
        batch: &SubmittedBatch,
        appended: &[Appended],
        context: &mut Context,
    ) -> Result<(), Exception> {
        for (publish, appended) in batch.publishes.iter().zip(appended) {
            self.return_unroutable(publish, &batch.fragments, appended, context)?;
        }

        context.send(self.number, TxCommitOk {});
        Ok(())
    }

    /// Closes the channel, because the virtual host has refused a commit as a whole. A link also learns the code of the reason.
    pub(in crate::connection) fn refuse_commit(&mut self, refusal: &Refusal) -> Result<(), Exception> {
        let code = match refusal.reason {
            Reason::TopicNotFound => ReplyCode::NotFound,
            Reason::PermissionDenied => ReplyCode::AccessRefused,
            _ => ReplyCode::PreconditionFailed,
        };
        let cause = if self.open.link.is_some() {
            refusal.reason.code()
        } else {
            "the transaction was not committed"
        };

        self.fail(code.because(format_args!("{cause}: {}", refusal.message)).caused_by(TxCommit::ID))
    }

    fn take_transaction(&mut self) -> Result<Transaction, Exception> {
        let transaction = self.open.transaction.as_mut().map(std::mem::take);
        transaction.ok_or_else(|| ReplyCode::PreconditionFailed.because("channel is not transactional"))
    }

    /// Leaves out the messages of deleted queues, which cannot be delivered again.
    fn group_by_consumer(&mut self, settled: &[(TagRun, Verdict)]) -> Vec<CommitSettle> {
        let mut settles: BTreeMap<ConsumerId, CommitSettle> = BTreeMap::new();

        for (run, verdict) in settled {
            let Some(consumer) = self.open.consumers.get_mut(run.consumer) else { continue };

            let settle = settles.entry(run.consumer).or_insert_with(|| CommitSettle {
                queue: consumer.queue.clone(),
                token: consumer.token,
                epoch: 0,
                settlements: Vec::new(),
            });
            append_settlement(&mut settle.settlements, run.settlement(*verdict));
        }
        settles.into_values().collect()
    }
}
