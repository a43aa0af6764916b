//! Turns leased messages into deliveries.
//!
//! A binding can match more than its filter, and a message can become unwanted while it waits. Such a message is skipped.

use super::in_flight::{Acknowledged, Leased};
use super::session::{MqttSession, Share};
use super::stored::{self, DecodedMessage};
use crate::messaging::{DeliveryRun, ReadLimits};
use quorate_machine::Verdict;
use quorate_machine::{MqttFilters, MqttMatch};
use quorate_types::mqtt::{Delivery, Qos};
use quorate_types::{ConsumerId, Millis, Refusal};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::Instant;

/// How long a connection matches messages before other tasks get their turn. Thousands of filters can match one name.
const MATCHING_TURN: Duration = Duration::from_millis(1);

/// A leased message that was read.
struct Candidate {
    leased: Leased,
    /// `None` if the routing key is no topic name.
    decoded: Option<DecodedMessage>,
    /// `None` if no subscription asks for the message.
    matched: Option<MqttMatch>,
}

impl MqttSession {
    /// Reads about `bytes_max` of deliveries after [`quorate_types::mqtt::Event::Deliverable`], within the client's receive
    /// maximum. The result can be empty. The caller must send all of it, in order. Not cancel safe.
    ///
    /// A delivery that `fits` refuses is discarded, as MQTT requires for one above the client's maximum packet size.
    pub async fn read(
        &mut self,
        bytes_max: usize,
        fits: impl Fn(&Delivery) -> bool + Send,
    ) -> Result<Vec<Delivery>, Refusal> {
        let ready = self.sources.iter().position(|source| !source.is_leaving && source.consumer.has_runs());
        let Some(index) = ready.filter(|_| self.pending_changes == 0) else { return Ok(Vec::new()) };

        // The source is read last the next time.
        self.sources.rotate_left(index + 1);
        let Some(source) = self.sources.back_mut() else { return Ok(Vec::new()) };

        let runs = source
            .consumer
            .read(ReadLimits { messages_max: self.in_flight.room() as u64, bytes_max })
            .await?;
        if let Some(last) = runs.last() {
            source.consumer.set_sent(last.granted_end());
        }

        let mut candidates = candidates_of(source.consumer.id(), &runs);
        let filters = self.shard.read(|shard| shard.mqtt_filters(self.id))?;
        let mut turn_ends = Instant::now() + MATCHING_TURN;
        for candidate in &mut candidates {
            candidate.match_filters(filters.as_ref(), source.share.as_ref(), self.client_id.as_str());

            if Instant::now() > turn_ends {
                yield_now().await;
                turn_ends = Instant::now() + MATCHING_TURN;
            }
        }
        drop(filters);

        let now = self.shard.log_time();
        let mut acknowledged = Acknowledged::default();
        let mut deliveries = Vec::with_capacity(candidates.len());
        for candidate in candidates {
            deliveries.extend(self.deliver(candidate, now, &fits, &mut acknowledged));
        }

        self.submit_acknowledged(acknowledged).await?;
        Ok(deliveries)
    }

    /// Begins the delivery of a message, or discards it. A message with QoS 0 is acked at once.
    fn deliver(
        &mut self,
        candidate: Candidate,
        now: Millis,
        fits: impl Fn(&Delivery) -> bool,
        acknowledged: &mut Acknowledged,
    ) -> Option<Delivery> {
        let leased = candidate.leased;
        let is_own_queue = leased.consumer == self.id;
        let is_backlog = is_own_queue && leased.position < self.first_position;
        let has_qos_2 =
            candidate.decoded.as_ref().is_some_and(|decoded| decoded.message.qos == Qos::ExactlyOnce);

        let Some(mut delivery) = candidate.into_delivery(is_backlog, now).filter(fits) else {
            if is_own_queue && has_qos_2 && leased.attempt > 1 {
                self.in_flight.skip_and_release(leased, acknowledged);
            } else {
                acknowledged.settle(leased, Verdict::Skip);
            }
            return None;
        };

        match delivery.message.qos {
            Qos::AtMostOnce => acknowledged.settle(leased, Verdict::Ack),
            qos if is_own_queue => {
                delivery.packet_id = self.in_flight.begin(leased, qos);
                delivery.is_duplicate = leased.attempt > 1;
            }
            _ => delivery.packet_id = self.in_flight.begin_shared(leased),
        }
        Some(delivery)
    }
}

impl Candidate {
    fn match_filters(&mut self, filters: Option<&MqttFilters>, share: Option<&Share>, client_id: &str) {
        let Some(DecodedMessage { message, publisher, .. }) = &self.decoded else { return };

        self.matched = match share {
            Some(share) => {
                share.filter.matches(&message.topic).then(|| MqttMatch::default().with(share.options))
            }
            None => filters.and_then(|filters| {
                filters.find_match(self.leased.position, &message.topic, publisher == client_id)
            }),
        };
    }

    /// The delivery without its packet identifier. `is_backlog` says whether the message arrived before the connection.
    fn into_delivery(self, is_backlog: bool, now: Millis) -> Option<Delivery> {
        let DecodedMessage { mut message, expires_at, .. } = self.decoded?;
        let matched = self.matched?;
        let is_repeated = self.leased.attempt > 1;

        message.qos = message.qos.min(matched.qos);
        message.retain = matched.is_retained || (message.retain && matched.retain_as_published);
        if message.qos == Qos::AtMostOnce && (is_backlog || is_repeated) {
            return None;
        }

        if let Some(expires_at) = expires_at {
            // An exchange with QoS 2 that may have begun must be completed (MQTT 5 §4.3.3).
            let remaining_ms = expires_at.get().saturating_sub(now.get());
            if remaining_ms == 0 && !(is_repeated && message.qos == Qos::ExactlyOnce) {
                return None;
            }
            message.properties.expiry_secs =
                Some(u32::try_from(remaining_ms.div_ceil(1_000)).unwrap_or(u32::MAX));
        }

        Some(Delivery {
            message,
            packet_id: 0,
            is_duplicate: false,
            subscription_ids: matched.subscription_ids,
        })
    }
}

fn candidates_of(consumer: ConsumerId, runs: &[DeliveryRun]) -> Vec<Candidate> {
    let mut candidates = Vec::new();

    for run in runs {
        let death = run.messages.deaths().first();
        let routing_key = death.and_then(|death| death.next_address.routing_key.as_ref());
        let stored_at = Millis::new(run.messages.run.timestamp_ms);

        for (position, bytes) in (run.first_position..).zip(&run.messages.run.messages) {
            let mut decoded = stored::decode(bytes, routing_key, stored_at);

            // Dead letters and redriven messages have lost their time to live.
            if let Some(decoded) = decoded.as_mut().filter(|_| death.is_some() || run.is_redriven) {
                decoded.expires_at = None;
            }
            candidates.push(Candidate {
                leased: Leased { consumer, position, attempt: run.attempt },
                decoded,
                matched: None,
            });
        }
    }
    candidates
}
