//! Flow control of links (§2.6.7): the credit that a client grants, its drains, and the credit that the server grants.

use super::link::{Destination, Link, Origin, Report};
use super::{Phase, Session};
use crate::codec::Flow;
use crate::fault::Fault;
use quorate_amqp::Request;
use quorate_amqp::protocol::Context;
use quorate_types::ConsumerId;

/// The credit that a publisher gets. It is renewed when half of it is used. With less, a fast publisher would wait for most flows.
const PUBLISHER_CREDIT: u32 = 4_096;

/// A publisher gets no new credit while this many of its messages have no outcome. That fills the batches of a busy node.
const UNANSWERED_MAX: u32 = 8_192;

/// A session closes its window when it holds this many bytes. Credit counts messages, so it does not limit a publisher of large ones.
const OPEN_HELD_BYTES_MAX: usize = 1 << 20;

impl Session {
    pub(super) fn receive_flow(&mut self, flow: &Flow<'_>, context: &mut Context) -> Result<(), Fault> {
        let has_waited = self.outbox.waiting_bytes() > 0;
        self.outbox.update_window(flow, context);
        if has_waited {
            self.send_reports(context);
        }

        let Some(handle) = flow.handle else { return Ok(()) };
        let Link::Sender(sender) = self.link(handle)? else { return Ok(()) };
        if let Some(link_credit) = flow.link_credit {
            sender.credit.grant(flow.delivery_count.unwrap_or(0), link_credit);
        }

        // An earlier echo still needs its answer, but an earlier drain has ended.
        let is_echo_due = sender.report.is_some_and(|report| !report.is_drain);
        sender.report = (flow.drain || flow.echo || is_echo_due)
            .then_some(Report { is_drain: flow.drain, ..Report::default() });

        match &mut sender.origin {
            Origin::Queue(consumer) => {
                // The drain comes before the new credit, which an empty queue does not need.
                if sender.report.is_some() {
                    consumer.drains += 1;
                    context
                        .request(Request::Drain { consumer: consumer.attached.id, drain: consumer.drains });
                }
                sender.update_consumer_credit(context);
            }
            Origin::Management { .. } => {
                sender.report = sender.report.map(|report| Report { available: Some(0), ..report });
                self.send_responses(handle, context);
                self.send_report(handle, context);
            }
        }
        Ok(())
    }

    /// See [`quorate_amqp::Protocol::withdraw_credit`].
    pub(crate) fn withdraw_credit(
        &mut self,
        id: ConsumerId,
        drain: u64,
        context: &mut Context,
    ) -> Option<u32> {
        let report = self.report(id, drain)?;
        report.is_credit_withdrawn = report.is_drain;

        let sender = self.sender(self.handles[&id])?;
        sender.update_consumer_credit(context);
        Some(sender.consumer()?.requested_credit)
    }

    /// See [`quorate_amqp::Protocol::drained`].
    pub(crate) fn drained(&mut self, id: ConsumerId, drain: u64, available: u64, context: &mut Context) {
        if let Some(report) = self.report(id, drain) {
            report.available = Some(available.try_into().unwrap_or(u32::MAX));
            self.send_report(self.handles[&id], context);
        }
    }

    /// The report that waits for this drain. `None` if a later flow has replaced it.
    fn report(&mut self, id: ConsumerId, drain: u64) -> Option<&mut Report> {
        let sender = self.sender(*self.handles.get(&id)?)?;
        let is_latest = sender.consumer()?.drains == drain;

        sender.report.as_mut().filter(|_| is_latest)
    }

    /// Sends the reports that have waited for the session's window.
    pub(super) fn send_reports(&mut self, context: &mut Context) {
        for handle in Vec::from_iter(self.links.keys().copied()) {
            self.send_report(handle, context);
        }
    }

    /// A report must not overtake the messages that its delivery count includes.
    fn send_report(&mut self, handle: u32, context: &mut Context) {
        let is_all_sent = self.outbox.waiting_bytes() == 0;
        let Some(sender) = self.sender(handle) else { return };
        let Some(report) = sender.report.take_if(|report| is_all_sent && report.available.is_some()) else {
            return;
        };

        if report.is_drain {
            sender.credit.spend(sender.credit.left);
            sender.update_consumer_credit(context);
        }

        let flow =
            Flow { available: report.available, drain: report.is_drain, ..sender.credit.to_flow(handle) };
        self.send_flow(flow, context);
    }

    /// Gives the client new credit for its messages, if it needs some. In a shortage, only a management link gets any.
    pub(super) fn renew_credit(&mut self, handle: u32, context: &mut Context) {
        let is_open = matches!(self.phase, Phase::Open);
        let Some(receiver) = self.receiver(handle).filter(|_| is_open) else { return };
        if receiver.credit.left > PUBLISHER_CREDIT / 2 || receiver.unanswered >= UNANSWERED_MAX {
            return;
        }
        if !matches!(receiver.destination, Destination::Management(_)) && context.hold_if_blocked(false) {
            return;
        }

        receiver.credit.left = PUBLISHER_CREDIT;
        let flow = receiver.credit.to_flow(handle);
        self.send_flow(flow, context);
    }

    /// Grants the credit that a shortage has withheld.
    pub(crate) fn renew_all_credit(&mut self, context: &mut Context) {
        for handle in Vec::from_iter(self.links.keys().copied()) {
            self.renew_credit(handle, context);
        }
    }

    /// Stops the client's transfers while the session holds many bytes, and allows them again afterwards.
    pub(super) fn adjust_window(&mut self, context: &mut Context) {
        let must_close = self.held_bytes() > OPEN_HELD_BYTES_MAX && context.is_blocked();

        if std::mem::replace(&mut self.is_window_closed, must_close) != must_close {
            self.send_flow(Flow::default(), context);
        }
    }
}
