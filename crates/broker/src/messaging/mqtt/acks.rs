//! Submits the acknowledgements of an MQTT client.

use super::in_flight::Acknowledged;
use super::session::{Answered, Change, MqttSession};
use crate::observe::traces::Spans;
use futures::future::try_join_all;
use quorate_machine::{HandshakeStep, MqttOp, Settlement};
use quorate_types::Refusal;
use quorate_types::mqtt::{Ack, Event};
use std::sync::Arc;

impl MqttSession {
    /// Queues acknowledgements. The packets that answer them are one [`Event::Acknowledged`], if there are any. Unknown packet
    /// identifiers are ignored.
    pub async fn acknowledge(&mut self, acks: &[Ack]) -> Result<(), Refusal> {
        let mut acknowledged = Acknowledged::default();
        let incomplete = self.in_flight.count();
        for ack in acks {
            self.in_flight.acknowledge(*ack, &mut acknowledged);
        }

        if self.in_flight.count() < incomplete || acknowledged.frees_old_id {
            self.sources.iter_mut().for_each(|source| source.is_blocked = false);
            self.ack_timer = None;
        }
        if !acknowledged.receipts.is_empty() {
            self.ack_timer = None;
        }

        self.submit_acknowledged(acknowledged).await?;
        self.drop_left_shares();
        Ok(())
    }

    pub(super) async fn submit_acknowledged(&mut self, acknowledged: Acknowledged) -> Result<(), Refusal> {
        let Acknowledged { acks, steps, receipts, replies, frees_old_id } = acknowledged;

        for (consumer, settlements) in acks {
            let settle = self.vhost.settle(consumer, Ok(settlements)).await;
            if let Some(refusal) = settle.early_refusal() {
                return Err(refusal.clone());
            }

            // An ack is applied unless its consumer has ended, which that consumer reports.
            self.pending.push_back(Box::pin(async move {
                drop(settle.outcome().await);
                Ok(Answered::default())
            }));
        }
        if steps.is_empty() && replies.is_empty() {
            return Ok(());
        }

        let mut spans = Spans::default();
        self.vhost.begin_settling(self.id, &receipts, &mut spans);

        let mut submitted = Vec::new();
        for part in steps.chunks(Settlement::PER_OP_MAX) {
            submitted.push(
                self.vhost.submit_mqtt(MqttOp::Handshake { consumer: self.id, steps: part.to_vec() }).await?,
            );
        }

        self.pending_changes += usize::from(frees_old_id);
        let vhost = Arc::clone(&self.vhost);
        let completed = steps.iter().filter(|step| matches!(step, HandshakeStep::Completed(_))).count();
        self.pending.push_back(Box::pin(async move {
            let applied = try_join_all(submitted).await;
            spans.end(applied.as_ref().err());
            applied?;

            vhost.parts.metrics.settled_messages.inc_by(completed as u64);
            Ok(Answered {
                event: (!replies.is_empty()).then_some(Event::Acknowledged(replies)),
                change: frees_old_id.then(Change::default),
            })
        }));
        Ok(())
    }
}
