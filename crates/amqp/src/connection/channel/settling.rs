//! Acks, nacks, rejects and `basic.recover`.

use std::cmp::Reverse;
use std::iter;

use super::{Channel, Context};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::TagRun;
use quorate_machine::Verdict;
use quorate_wire::Activity;

impl Channel {
    /// Settles one message, or with `multiple` all messages up to it. Tag 0 with `multiple` means all messages.
    pub(super) fn settle(
        &mut self,
        tag: u64,
        multiple: bool,
        verdict: Verdict,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let settles_all = multiple && tag == 0;
        if !settles_all && !self.open.unacked.contains(tag) {
            return Err(ReplyCode::PreconditionFailed.because(format_args!("unknown delivery tag {tag}")));
        }

        let first = if multiple { 0 } else { tag };
        let last = if settles_all { u64::MAX } else { tag };
        if verdict == Verdict::Reject {
            // As in RabbitMQ, the more urgent messages become dead letters first.
            let mut runs: Vec<_> = iter::from_fn(|| self.open.unacked.remove_next(first, last)).collect();
            runs.sort_by_key(|run| Reverse(run.priority));
            runs.into_iter().for_each(|run| self.settle_run(run, verdict, context));
        } else {
            while let Some(run) = self.open.unacked.remove_next(first, last) {
                self.settle_run(run, verdict, context);
            }
        }
        Ok(())
    }

    fn settle_run(&mut self, run: TagRun, verdict: Verdict, context: &mut Context) {
        if verdict == Verdict::Ack {
            context.traffic.entry(self.number).or_default().acked += run.count;
            context.activity.count(Activity::Acked, run.count);
        }

        match &mut self.open.transaction {
            Some(transaction) => transaction.settle(run, verdict),
            None => self.submit_settlement(run, verdict, context),
        }
    }

    /// Requeues all unacked messages. This is never part of a transaction.
    pub(super) fn recover(&mut self, requeue: bool, context: &mut Context) -> Result<(), Exception> {
        if !requeue {
            return Err(ReplyCode::NotImplemented.because("requeue=false"));
        }

        while let Some(run) = self.open.unacked.remove_next(0, u64::MAX) {
            self.submit_settlement(run, Verdict::Return, context);
        }
        Ok(())
    }

    fn submit_settlement(&mut self, run: TagRun, verdict: Verdict, context: &mut Context) {
        context.operations.settle(self.number, run.consumer, run.settlement(verdict));
        self.open.consumers.record_settled(run.consumer, run.count, context);
    }
}
