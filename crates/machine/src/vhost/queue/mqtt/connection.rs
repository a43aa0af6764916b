//! The changes that the connection of a client makes to its session.

use super::{Absence, UnknownIds};
use crate::context::Context;
use crate::op::{ConsumerMode, HandshakeStep, MqttConnect, MqttWill};
use crate::rows::RowKey;
use crate::vhost::Queue;
use quorate_types::{ConsumerId, Millis};

impl Queue {
    /// Whether this is an MQTT session, and the consumer is its connection and has not ended.
    pub(crate) fn has_connection(&self, consumer: ConsumerId) -> bool {
        self.mqtt.is_some() && self.consumers.contains(&consumer)
    }

    /// The current connection, and the ended ones that still hold leases.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConsumerId> {
        self.consumers.union(&self.closed_consumers).copied()
    }

    /// Starts or resumes the session for the connection with this number, which must attach next. Returns the number of the
    /// former connection's will.
    pub(crate) fn begin_connection(
        &mut self,
        number: u64,
        connect: &MqttConnect,
        now: Millis,
    ) -> Option<u64> {
        let session = self.mqtt.get_or_insert_default();

        session.user = connect.user.clone().or(session.user.take());
        session.since = now;
        session.absence_max = connect.absence_max;
        session.absence = Absence::NotTimed;
        session.connection = number;
        session.will_bytes = session.will_bytes.max(connect.will.as_ref().map_or(0, MqttWill::memory_bytes));
        session.is_flush_requested = false;

        std::mem::replace(&mut session.will, connect.will.is_some().then_some(number))
    }

    /// Ends the connection of a session in a backup, and returns the number of its will.
    pub(crate) fn end_connection_for_backup(&mut self, now: Millis) -> Option<u64> {
        let will = self.mqtt.as_mut()?.will.take();

        if !std::mem::take(&mut self.consumers).is_empty() {
            self.mark_unused(ConsumerMode::Normal, now);
        }
        will
    }

    /// Forgets the will of the connection, and returns its number.
    pub(crate) fn discard_will(&mut self, ctx: &mut Context) -> Option<u64> {
        let number = self.mqtt.as_mut()?.will.take()?;

        ctx.touch(RowKey::Queue(self.id));
        Some(number)
    }

    /// Makes the client's next connection wait for [`Self::confirm_flush`].
    pub(crate) fn request_flush(&mut self, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.is_flush_requested = true;
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// Lets the client's next connection proceed.
    pub(crate) fn confirm_flush(&mut self, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.is_flush_requested = false;
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// Records that a message of the client with QoS 2 is stored, so that a repetition is recognized.
    pub(crate) fn remember_packet_id(&mut self, packet_id: u16, checksum: u16, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.published.insert(packet_id, checksum);
            ctx.touch(RowKey::Queue(self.id));
        }
    }

    /// The attempt of the last lease that starts at or before a position. An MQTT client does not name the attempt.
    pub(crate) fn attempt_of_lease_before(&self, position: u64) -> Option<u32> {
        self.leases.range(..=position).next_back().map(|(_, lease)| lease.attempt)
    }

    /// Records one step of an exchange with QoS 2. The caller settles the message, and marks the queue as changed.
    pub(crate) fn record_handshake(&mut self, step: &HandshakeStep) {
        let Some(session) = &mut self.mqtt else { return };

        match *step {
            HandshakeStep::Received(position)
            | HandshakeStep::Skipped(position)
            | HandshakeStep::Denied(position) => {
                session.received.insert(position);
            }
            HandshakeStep::Completed(position) => _ = session.received.remove(&position),
            HandshakeStep::Clearing => session.unknown_ids.record_attempt(),
            HandshakeStep::Cleared(packet_id) => session.unknown_ids.clear(packet_id),
            HandshakeStep::Released(packet_id) => _ = session.published.remove(&packet_id),
        }
    }

    /// Distrusts all packet identifiers of a session, because the virtual host has gone back in time.
    pub(crate) fn forget_packet_ids(&mut self, ctx: &mut Context) {
        if let Some(session) = &mut self.mqtt {
            session.published.clear();
            session.unknown_ids = UnknownIds::ALL;
            ctx.touch(RowKey::Queue(self.id));
        }
    }
}
