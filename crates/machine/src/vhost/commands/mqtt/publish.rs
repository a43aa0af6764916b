//! Publishes the messages and the wills of MQTT clients, and changes the retained messages.

use crate::context::Context;
use crate::message::mqtt_options::{MqttOptions, RetainedChange};
use crate::op::applied::{Answer, Appended, Effect, Reply};
use crate::op::publishes::{PublishView, Publishes};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::Source;
use crate::vhost::commands::publish::{check_size, validate};
use crate::vhost::mqtt::{Author, name_of};
use crate::vhost::{Block, BlockPart, RetainedMessage, VhostState};
use quorate_types::mqtt::{Qos, TopicPath};
use quorate_types::{ConsumerId, simulation};
use std::borrow::Cow;
use std::time::Duration;

impl VhostState {
    /// Applies [`crate::MqttOp::Publish`]. `fragment` is the byte position of the first publish's fragment in the entry block.
    pub(crate) fn publish_from_connection(
        &mut self,
        consumer: ConsumerId,
        publishes: &Publishes,
        closes_on_refusal: bool,
        mut fragment: u32,
        ctx: &mut Context,
    ) -> Reply {
        self.connected_queue(consumer)?;
        check_size(publishes, ctx)?;

        let mut outcomes = Vec::new();
        for publish in publishes.iter() {
            let outcome = self.append_from_connection(consumer, &publish, fragment, ctx);
            fragment = fragment.saturating_add(publish.fragment_bytes);

            match &outcome {
                // The node sends these messages again, in smaller parts.
                Ok(_) | Err(OpError::Limit(Limit::PublishWork { .. })) => {}
                Err(_) if !closes_on_refusal || options_of(&publish).qos == Qos::AtMostOnce => {}
                Err(refusal) => self.close_connection(consumer, refusal, ctx),
            }
            outcomes.push(outcome);
        }
        Ok(Answer::Published { outcomes, log_id: ctx.id })
    }

    /// Applies [`crate::MqttOp::PublishWill`].
    pub(crate) fn publish_will(
        &mut self,
        number: u64,
        publishes: &Publishes,
        fragment: u32,
        ctx: &mut Context,
    ) -> Reply {
        let wills = &mut self.mqtt.wills;
        if wills.get(number).and_then(|stored| wills.first_due_of(&stored.client_id, ctx.now)) != Some(number)
        {
            return Ok(Answer::Done);
        }

        // The client's next connection waits for the will, so even an invalid one must not stay.
        let Some((stored, publish)) = wills.remove(number, ctx).zip(publishes.iter().next()) else {
            return Ok(Answer::Done);
        };
        if retained_name(&publish).is_some() && self.is_will_outdated(number, &stored) {
            return Ok(Answer::Done);
        }

        let publish = PublishView { allow_partial: false, ..publish };
        let checked = validate(&publish, ctx)?;
        let topic = self.topic_id(publish.topic)?;

        let routing = self.routing_of(&publish, fragment, None, false, ctx)?;
        let appended = self.store(topic, routing, &publish, checked, fragment, ctx);
        simulation::reached("will published");

        if self.check_retained_change(&publish).is_ok() {
            let author = Author { user: name_of(stored.user.as_ref()).into(), connection: 0 };
            self.change_retained(&publish, &appended, author, fragment, ctx);
        }
        Ok(Answer::Done)
    }

    fn append_from_connection(
        &mut self,
        consumer: ConsumerId,
        publish: &PublishView<'_>,
        fragment: u32,
        ctx: &mut Context,
    ) -> Result<Appended, OpError> {
        let session = self.session_of_connection(consumer)?;
        let can_share =
            publish.runs.into_iter().all(|run| run.options.mqtt.is_none_or(MqttOptions::can_share_publish));
        refuse_if!(publish.count() > 1 && !can_share, Invalid::MqttPublishInBatch);

        let MqttOptions { qos, packet_id, checksum, .. } = options_of(publish);
        if qos == Qos::ExactlyOnce
            && session.published.get(&packet_id).is_some_and(|known| checksum == 0 || checksum == *known)
        {
            simulation::reached("repeated MQTT message recognized");
            // The session does not remember which entry has stored the original.
            return Ok(Appended { count: 1, duplicate_of: Some(ctx.id), ..Appended::default() });
        }

        self.check_retained_change(publish)?;
        let appended =
            self.append(&PublishView { allow_partial: qos == Qos::AtMostOnce, ..*publish }, fragment, ctx)?;
        if options_of(publish).retained != RetainedChange::None {
            let session = self.session_of_connection(consumer)?;
            let author =
                Author { user: name_of(session.user.as_ref()).into(), connection: session.connection };
            self.change_retained(publish, &appended, author, fragment, ctx);
        }

        if qos == Qos::ExactlyOnce
            && !simulation::bug_enabled("the identifier of a message with QoS 2 is forgotten")
        {
            self.connected_queue_mut(consumer)?.remember_packet_id(packet_id, checksum, ctx);
        }
        Ok(appended)
    }

    fn close_connection(&mut self, consumer: ConsumerId, refusal: &OpError, ctx: &mut Context) {
        let Some(node) = self.consumers.get(&consumer).map(|found| found.node) else { return };

        ctx.effects.push(Effect::CloseConsumer { node, consumer, refusal: refusal.clone() });
        self.detach(consumer, u64::MAX, ctx);
    }

    fn check_retained_change(&self, publish: &PublishView<'_>) -> Result<(), Limit> {
        match retained_name(publish) {
            Some(name) if options_of(publish).retained == RetainedChange::Replace => {
                self.mqtt.retained.check_room_for(&name)
            }
            _ => Ok(()),
        }
    }

    /// Makes a message that was just stored the retained one of its name, or removes that one, if the message asks for it.
    fn change_retained(
        &mut self,
        publish: &PublishView<'_>,
        appended: &Appended,
        author: Author,
        fragment: u32,
        ctx: &mut Context,
    ) {
        let Some(name) = retained_name(publish) else { return };
        self.remove_retained(&name, ctx);
        if options_of(publish).retained == RetainedChange::Remove {
            return;
        }

        let block = Cow::Owned(Block::new(fragment, 1, publish.fragment_bytes, ctx));
        let part = BlockPart { first: appended.first_offset, block, skipped: 0, count: 1 };
        let Some(topic) = self.find_topic(publish.topic) else { return };
        let reference = part.reference(topic.name(), ctx.now);
        let source = Source::Stored(topic.message_at(appended.first_offset));

        let ttl_ms = publish.runs.into_iter().next().map_or(0, |run| run.options.ttl_ms);
        let expires_at = (ttl_ms > 0).then(|| ctx.now.after(Duration::from_millis(ttl_ms)));

        if let Some(reference) = reference {
            self.add_retained(
                RetainedMessage { name, expires_at, bytes: publish.fragment_bytes, author },
                reference,
                source,
                ctx,
            );
        }
    }
}

/// The options of the first message. The others can share its publish only if they have the same.
fn options_of(publish: &PublishView<'_>) -> MqttOptions {
    publish.runs.into_iter().next().and_then(|run| run.options.mqtt).unwrap_or_default()
}

/// The topic name of a message that changes a retained message.
fn retained_name(publish: &PublishView<'_>) -> Option<TopicPath> {
    let run =
        publish.runs.into_iter().next().filter(|_| options_of(publish).retained != RetainedChange::None)?;

    TopicPath::of_routing_key(run.routing_key)
}
