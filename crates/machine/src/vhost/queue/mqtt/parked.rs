//! The *parked* messages of a session: those whose subscription its user was not allowed at their delivery.
//!
//! They are delayed messages without an end, so they count towards the limits of the session. They must hold back no other message. So a
//! full session evicts them for a new message whatever its overflow, and they are offered again only if the permissions have changed.

use super::SESSION_PACKET_IDS;
use crate::PermissionsChecksum;
use crate::context::Context;
use crate::rows::{LoadError, RowKey};
use crate::vhost::queue::packed_runs::BY_BACKOFF;
use crate::vhost::queue::search::PlacedRun;
use crate::vhost::{DelayedRun, LeasePart, Queue, QueuedRun, ReadyRun, Tables};
use quorate_types::mqtt::Qos;
use quorate_types::simulation;

impl Queue {
    /// Parks the messages of an ended lease. They were not sent in this attempt.
    pub(crate) fn park(&mut self, part: &LeasePart, permissions: PermissionsChecksum, ctx: &mut Context) {
        simulation::reached("MQTT message parked");
        let run = part.lease.to_ready(part.lease.attempt.saturating_sub(1));

        let applies_to_all = self.parked_runs().next().is_none() || self.is_parked_under(permissions);
        self.set_parked_under(applies_to_all.then_some(permissions), ctx);

        self.put(part.position, QueuedRun::Delayed(DelayedRun::parked(run)), ctx);
        ctx.touch_queue(self.id);
    }

    /// Applies [`crate::MqttOp::Unpark`].
    pub(crate) fn unpark(&mut self, to_end: bool, ctx: &mut Context) {
        self.set_parked_under(None, ctx);
        let first_runs = self.parked_runs().take_while(|_| ctx.spend());

        for position in Vec::from_iter(first_runs.map(|(position, _)| position)) {
            let Some(run) = self.take_from_run(position, (0, u64::MAX), ctx) else { continue };

            // The client may know a message of an earlier attempt by the packet identifier of its position.
            let moves = to_end && run.attempts == 0;
            let position = if moves { self.positions_at_end(run.count) } else { position };
            self.put_back(position, run, ctx);
        }
        ctx.touch_queue(self.id);
    }

    /// The parked runs, in order of position.
    pub(crate) fn parked_runs(&self) -> impl Iterator<Item = PlacedRun> {
        let runs = self.delayed.ranked_in(BY_BACKOFF, 0).filter(|(_, delayed)| delayed.is_parked());

        runs.map(|(position, delayed)| (position, QueuedRun::Delayed(*delayed)))
    }

    /// Evicts some of the oldest parked messages, so that a full session need not refuse the first of `arriving`. Returns whether it has.
    pub(crate) fn evict_parked_for(
        &mut self,
        arriving: &ReadyRun,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> bool {
        let limit = self.config.backlog;
        let bytes = arriving.label.bytes_of(1);
        if self.mqtt.is_none() || limit.exceeded_by(1, bytes).is_some() {
            return false;
        }

        // The client may have received a message of an earlier attempt.
        let oldest = self.parked_runs().find(|(_, queued)| queued.messages().attempts == 0);
        let excess =
            limit.exceeded_by(self.counted_messages() + 1, self.counted_bytes().saturating_add(bytes));

        oldest.zip(excess).is_some_and(|(oldest, excess)| self.evict(oldest, excess, tables, ctx))
    }

    /// Whether these permissions are known to forbid all parked messages.
    pub(crate) fn is_parked_under(&self, permissions: PermissionsChecksum) -> bool {
        self.mqtt.as_ref().is_some_and(|session| session.parked_under == Some(permissions))
    }

    pub(super) fn set_parked_under(&mut self, permissions: Option<PermissionsChecksum>, ctx: &mut Context) {
        if let Some(session) = self.mqtt.as_mut().filter(|session| session.parked_under != permissions) {
            session.parked_under = permissions;
            ctx.touch(RowKey::ParkedUnder(self.id));
        }
    }

    /// Loads the row [`RowKey::ParkedUnder`].
    pub(crate) fn load_parked_under(&mut self, permissions: PermissionsChecksum) -> Result<(), LoadError> {
        let session = self.mqtt.as_mut().ok_or_else(|| LoadError::dangling(RowKey::ParkedUnder(self.id)))?;

        session.parked_under = Some(permissions);
        Ok(())
    }

    pub(super) fn is_parked(&self, position: u64) -> bool {
        self.delayed.containing(position).is_some_and(|(_, delayed)| delayed.is_parked())
    }

    /// Whether the parked messages must move to the end of the session. `None` if no message is parked.
    ///
    /// Their old positions keep the order. But a later message can have the same packet identifier. With QoS 2, a client that still
    /// remembers that identifier would discard the parked message.
    pub(crate) fn must_unpark_to_end(&self) -> Option<bool> {
        let session = self.mqtt.as_ref()?;
        let (first, _) = self.parked_runs().next()?;

        let shares_ids = self.next_position - first > SESSION_PACKET_IDS.into();
        let mut filters = session.filters.iter();
        Some(shares_ids && filters.any(|(_, stored)| stored.options.qos == Qos::ExactlyOnce))
    }
}
