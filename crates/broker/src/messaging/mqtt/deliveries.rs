//! Turns leased messages into deliveries.
//!
//! A binding can match more than its filter, and a message can become unwanted while it waits. Such a message is skipped. A message
//! that the user may not read ends as `unauthorized` if the user may still make one of its subscriptions. Otherwise it is parked, or offered
//! to the other members of its shared subscription.

use super::in_flight::{Acknowledged, Leased};
use super::session::{MqttSession, Share};
use super::stored::{self, DecodedMessage};
use crate::messaging::{DeliveryRun, ReadLimits};
use futures::FutureExt;
use quorate_auth::Dialect;
use quorate_machine::{MqttFilters, MqttMatch, PermissionsChecksum, Verdict};
use quorate_types::mqtt::{Delivery, Qos};
use quorate_types::{ConsumerId, Millis, Refusal};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::Instant;

/// How long a connection matches messages before other tasks get their turn. Thousands of filters can match one name.
const MATCHING_TURN: Duration = Duration::from_millis(1);

/// A message of a shared subscription that one member may not read is offered to the members again after this time.
const OTHER_MEMBER: Verdict = Verdict::NackAfter { delay_ms: 5_000 };

/// A leased message that was read.
struct Candidate {
    leased: Leased,
    /// `None` if the routing key is no topic name.
    decoded: Option<DecodedMessage>,
    /// `None` if no subscription asks for the message.
    matched: Option<MqttMatch>,
    is_forbidden: bool,
    /// Set if the message is forbidden, and waits for other permissions than these.
    parked_under: Option<PermissionsChecksum>,
}

/// The results of one read.
#[derive(Default)]
struct Batch {
    now: Millis,
    deliveries: Vec<Delivery>,
    acknowledged: Acknowledged,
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
        // The other members of a shared subscription must not wait for this client's last acknowledgement.
        for source in self.sources.iter_mut().filter(|source| source.has_unwanted_messages()) {
            source.consumer.change_credit(0).await?.await?;
            source.consumer.release_unsent().await?;
        }

        let ready = self.sources.iter().position(|source| source.is_readable() && source.consumer.has_runs());
        let Some(index) = ready.filter(|_| self.pending_changes == 0) else { return Ok(Vec::new()) };

        // The source is read last the next time.
        self.sources.rotate_left(index + 1);
        let Some(source) = self.sources.back_mut() else { return Ok(Vec::new()) };

        // A delivery with QoS 0 needs no room.
        let messages_max = self.in_flight.expected_room().max(self.read_ahead).max(1) as u64;
        let runs = source.consumer.peek(ReadLimits { messages_max, bytes_max }).await?;

        let access_changed = self.vhost.access_changed();
        let is_own_queue = source.share.is_none();

        let mut candidates = candidates_of(source.consumer.id(), &runs);
        self.match_candidates(&mut candidates).await?;

        if is_own_queue && candidates.iter().any(|candidate| candidate.is_forbidden) {
            let checked = Box::pin(self.check_session_with_newest_users()).await;

            // With new permissions, the next read checks the messages again.
            if checked.is_err() || access_changed.now_or_never().is_some() {
                self.put_back(runs);
                return checked.map(|()| Vec::new());
            }
        }

        let mut batch = Batch { now: self.vhost.log_time(), ..Batch::default() };
        let count = candidates.len();
        let room = self.in_flight.room();
        let taken =
            candidates.into_iter().map_while(|candidate| self.deliver(candidate, &fits, &mut batch)).count();
        self.read_ahead = if self.in_flight.room() == room { 2 * taken } else { 0 };

        if let Some(source) = self.sources.back_mut() {
            source.consumer.take_peeked(runs, taken);
            source.is_blocked = taken < count;
        }
        self.submit_acknowledged(batch.acknowledged).await?;
        Ok(batch.deliveries)
    }

    /// Matches the messages of the last read source with the subscriptions, and checks the permissions.
    async fn match_candidates(&mut self, candidates: &mut [Candidate]) -> Result<(), Refusal> {
        let share = self.sources.back().and_then(|source| source.share.as_ref());
        let may_read_all = self.vhost.evaluate(Dialect::RabbitMq, |rules| rules.receive(None)).is_ok();
        let (filters, parks_qos_0) =
            self.vhost.read(|state| (state.mqtt_filters(self.id), state.mqtt_parks_qos_0(self.id)))?;

        let mut permissions = None;
        let mut turn_ends = Instant::now() + MATCHING_TURN;
        for candidate in candidates {
            candidate.match_filters(filters.as_ref(), share, self.client_id.as_str());

            if !may_read_all
                && let Some(DecodedMessage { message, .. }) = &candidate.decoded
                && let Some(matched) = &candidate.matched
            {
                let name = &message.topic;
                let position = candidate.leased.position;
                let own = || filters.iter().flat_map(|filters| filters.matching(position, name));
                let matching = || share.iter().map(|share| &share.filter).chain(own());

                candidate.is_forbidden =
                    self.vhost.authorize("consume", |rules| rules.receive_through(name, matching())).is_err();

                let has_room = parks_qos_0 || message.qos.min(matched.qos) > Qos::AtMostOnce;
                if candidate.is_forbidden && share.is_none() && has_room {
                    let permissions = *permissions.get_or_insert_with(|| self.vhost.permissions_checksum());
                    candidate.parked_under = self.vhost.must_park(own()).then_some(permissions);
                }
            }

            if Instant::now() > turn_ends {
                yield_now().await;
                turn_ends = Instant::now() + MATCHING_TURN;
            }
        }
        Ok(())
    }

    fn put_back(&mut self, runs: Vec<DeliveryRun>) {
        if let Some(source) = self.sources.back_mut() {
            source.consumer.take_peeked(runs, 0);
        }
    }

    /// Begins the delivery of a message, or settles it unsent. `None` if it must wait for an acknowledgement from the client.
    fn deliver(
        &mut self,
        candidate: Candidate,
        fits: impl Fn(&Delivery) -> bool,
        batch: &mut Batch,
    ) -> Option<()> {
        let leased = candidate.leased;
        let is_own_queue = leased.consumer == self.id;
        if candidate.is_forbidden && !is_own_queue {
            batch.acknowledged.settle(leased, OTHER_MEMBER);
            return Some(());
        }

        let has_qos_2 =
            candidate.decoded.as_ref().is_some_and(|decoded| decoded.message.qos == Qos::ExactlyOnce);
        if let Some(permissions) = candidate.parked_under {
            self.has_parked = true;
            self.in_flight.park(leased, permissions, has_qos_2, &mut batch.acknowledged);
            return Some(());
        }

        let has_free_id = is_own_queue && self.in_flight.is_free(leased.position);
        let verdict_if_unsent = if candidate.is_forbidden { Verdict::Deny } else { Verdict::Skip };

        let Some(mut delivery) = candidate.into_delivery(is_own_queue, batch.now).filter(fits) else {
            if has_free_id && has_qos_2 && leased.attempt > 1 {
                self.in_flight.settle_and_release(leased, verdict_if_unsent, &mut batch.acknowledged);
            } else {
                batch.acknowledged.settle(leased, verdict_if_unsent);
            }
            return Some(());
        };

        match delivery.message.qos {
            Qos::AtMostOnce => batch.acknowledged.settle(leased, Verdict::AutoAck),
            _ if self.in_flight.room() == 0 => return None,
            qos if is_own_queue => {
                if qos == Qos::ExactlyOnce {
                    self.in_flight.clear_id(leased.position, &mut batch.acknowledged)?;
                    self.in_flight.clear_parked_id(leased, &mut batch.acknowledged)?;
                }
                delivery.packet_id = self.in_flight.begin(leased, qos)?;
                delivery.is_duplicate = leased.attempt > 1;
            }
            _ => {
                let share = self.sources.back()?.share.as_ref()?;
                delivery.packet_id = self.in_flight.begin_with_spare_id(leased, share.filter.as_str());
            }
        }
        batch.deliveries.push(delivery);
        Some(())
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

    /// The delivery without its packet identifier. `None` if the message is not sent.
    fn into_delivery(self, is_own_queue: bool, now: Millis) -> Option<Delivery> {
        let DecodedMessage { mut message, expires_at, .. } = self.decoded?;
        let matched = self.matched.filter(|_| !self.is_forbidden)?;
        let is_repeated = self.leased.attempt > 1;

        // QoS 0 forbids a repetition. But another member has had the earlier attempt of a shared message, and the copy of a retained
        // message can stand for a new subscription.
        let may_repeat = matched.is_retained || (!is_own_queue && message.qos > Qos::AtMostOnce);
        message.qos = message.qos.min(matched.qos);
        message.retain = matched.is_retained || (message.retain && matched.retain_as_published);
        if message.qos == Qos::AtMostOnce && is_repeated && !may_repeat {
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
                is_forbidden: false,
                parked_under: None,
            });
        }
    }
    candidates
}
