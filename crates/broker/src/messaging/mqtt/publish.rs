//! Publishes the messages of an MQTT client.

use super::in_flight::Acknowledged;
use super::session::{Answered, MqttSession};
use super::stored::{self, StoredMessage};
use crate::limits::pressure::BudgetReservation;
use crate::messaging::{EncodedPublish, PendingPublish};
use futures::FutureExt;
use quorate_machine::{HandshakeStep, MqttOp, MqttOptions, NewMessage, PublishBatch};
use quorate_types::mqtt::{Event, Publish, Qos, TOPIC};
use quorate_types::{Refusal, TopicName};
use std::collections::BTreeMap;

/// For each message, the index of its publish within the operation, or this node's refusal.
type Places = Vec<Result<usize, Refusal>>;

impl MqttSession {
    /// Queues messages. Their results are one [`Event::Published`]. The caller must hold them during a
    /// [shortage](crate::VhostClient::shortage), and pass at most [`crate::VhostClient::batch_messages_max`].
    pub async fn publish(&mut self, messages: Vec<Publish>) -> Result<(), Refusal> {
        if self.has_earlier_will {
            self.vhost.wait_for_earlier_wills(&self.client_id).await?;
            self.has_earlier_will = false;
        }

        let mut reserved = Vec::new();
        let (batch, places) = self.collect(&messages, &mut reserved)?;
        self.release_refused(&messages, &places).await?;
        let mut submitted = None;

        if !batch.is_empty() {
            let (publishes, payloads) = batch.encode();
            let op =
                MqttOp::Publish { consumer: self.id, publishes, closes_on_refusal: self.closes_on_refusal };
            let request =
                EncodedPublish { op: op.into(), payloads: payloads.into(), refused: BTreeMap::new() };

            let pending = self.vhost.publish(Ok(request), None).await;
            if pending.early_refusal().is_some() {
                return pending.outcome().await.map(drop);
            }
            submitted = Some(pending);
        }

        self.pending.push_back(Box::pin(results(submitted, places).inspect(move |_| drop(reserved))));
        Ok(())
    }

    /// After a refusal, a client uses the packet identifier again, without `PUBREL`. If the refused message was a
    /// repetition, the session still has that identifier, and would discard the next message.
    async fn release_refused(&mut self, messages: &[Publish], places: &Places) -> Result<(), Refusal> {
        let refused = messages.iter().zip(places).filter(|(publish, place)| {
            place.is_err() && publish.message.qos == Qos::ExactlyOnce && !self.closes_on_refusal
        });
        let steps = refused.map(|(publish, _)| HandshakeStep::Released(publish.packet_id)).collect();

        self.submit_acknowledged(Acknowledged { steps, ..Acknowledged::default() }).await
    }

    fn collect(
        &mut self,
        messages: &[Publish],
        reserved: &mut Vec<BudgetReservation>,
    ) -> Result<(PublishBatch, Places), Refusal> {
        let topic = TopicName::parse(TOPIC).map_err(Refusal::invalid)?;
        let mut batch = PublishBatch::default();
        let mut places = Vec::with_capacity(messages.len());
        let mut publishes = 0;
        let mut previous_can_share = false;

        for publish in messages {
            let stored = match self.check(publish, reserved) {
                Ok(stored) => stored,
                Err(refusal) => {
                    places.push(Err(refusal));
                    continue;
                }
            };

            let can_share = stored.options.mqtt.is_some_and(MqttOptions::can_share_publish);
            let has_joined = batch.push(&NewMessage {
                topic: &topic,
                stored: &stored.bytes,
                routing_key: stored.routing_key,
                further_routing_keys: "",
                options: stored.options,
                mandatory: false,
                may_share_outcome: can_share && previous_can_share,
            });

            previous_can_share = can_share;
            publishes += usize::from(!has_joined);
            places.push(Ok(publishes - 1));
        }
        Ok((batch, places))
    }

    /// Encodes a message that may be published. Reports a refusal.
    fn check(
        &mut self,
        publish: &Publish,
        reserved: &mut Vec<BudgetReservation>,
    ) -> Result<StoredMessage, Refusal> {
        if let Some(refusal) = &self.closing_refusal {
            return Err(refusal.clone());
        }
        let Publish { message, packet_id, is_duplicate } = publish;
        let permitted = self.vhost.check_routing_keys(TOPIC, message.topic.routing_key().as_str());
        let admitted = permitted.and_then(|()| {
            let mut stored = stored::encode(message, *packet_id, &self.client_id)?;
            if *is_duplicate && let Some(options) = &mut stored.options.mqtt {
                options.checksum = 0;
            }
            if message.retain && !message.payload.is_empty() {
                reserved.push(self.vhost.reserve_for_devices(|state| {
                    state.demand_of_retained(&message.topic, stored.bytes.len() as u64)
                })?);
            }
            Ok(stored)
        });

        admitted.inspect_err(|refusal| {
            self.vhost.client.report_refused_publish(refusal);
            if self.closes_on_refusal && message.qos > Qos::AtMostOnce {
                self.closing_refusal = Some(refusal.clone());
            }
        })
    }
}

async fn results(submitted: Option<PendingPublish>, places: Places) -> Result<Answered, Refusal> {
    let outcomes = match submitted {
        Some(pending) => pending.outcome().await?.outcomes,
        None => Vec::new(),
    };

    let mut results = Vec::with_capacity(places.len());
    for place in places {
        results.push(place.and_then(|index| match outcomes.get(index) {
            Some(outcome) => outcome.as_ref().map(drop).map_err(Refusal::clone),
            None => Err(Refusal::invalid("the virtual host has not answered the message")),
        }));
    }
    Ok(Answered { event: Some(Event::Published(results)), change: None })
}
