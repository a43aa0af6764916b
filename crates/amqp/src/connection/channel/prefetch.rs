//! Limits on unacked messages: for each consumer, and for a whole channel.
//!
//! The virtual host knows only the credit of each consumer, which is the lower of the two limits. Together, the
//! consumers of a channel can therefore be granted more than the channel may send. The node asks for the
//! [room](Channel::room) before it passes messages on.

use super::consumers::Role;
use super::{Channel, Context};
use crate::codec::method::{BasicQos, BasicQosOk};
use crate::exception::{Exception, ReplyCode};
use crate::request::Request;
use quorate_types::ConsumerId;
use std::num::NonZeroU16;

/// A limit on unacked messages, or `None` for no limit.
pub(super) type Prefetch = Option<NonZeroU16>;

impl Channel {
    pub(super) fn set_prefetch(&mut self, qos: BasicQos, context: &mut Context) -> Result<(), Exception> {
        if qos.prefetch_size != 0 {
            return Err(
                ReplyCode::NotImplemented.because(format_args!("prefetch_size!=0 ({})", qos.prefetch_size))
            );
        }

        // As in RabbitMQ, a limit for each consumer removes the limit for the channel.
        let limit = NonZeroU16::new(qos.prefetch_count);
        if qos.global {
            self.set_channel_prefetch(limit, context);
        } else {
            self.open.consumer_prefetch = limit;
            self.set_channel_prefetch(None, context);
        }

        if self.open.link.is_some() && !qos.global {
            let active = self
                .open
                .consumers
                .iter()
                .filter(|(_, one)| matches!(one.role, Role::Active { no_ack: false, .. }));
            active.for_each(|(id, _)| {
                context.request(Request::SetCredit { consumer: id, credit: self.credit(limit) })
            });
        }

        context.send(self.number, BasicQosOk {});
        Ok(())
    }

    /// The highest credit of a consumer that acks, and has this limit of its own. `u32::MAX` if no limit applies.
    pub(super) fn credit(&self, own: Prefetch) -> u32 {
        let limits = own.into_iter().chain(self.open.channel_prefetch).map(|limit| u32::from(limit.get()));

        limits.fold(u32::MAX, u32::min)
    }

    /// How many more messages the channel's limit allows for a consumer. `None` if no such limit applies to it.
    pub(in crate::connection) fn room(&self, id: ConsumerId) -> Option<u64> {
        let limit = self.open.channel_prefetch?;
        let Role::Active { no_ack: false, .. } = self.open.consumers.get(id)?.role else { return None };

        // The messages of `basic.get` do not count.
        let consumers =
            self.open.consumers.iter().filter(|(_, consumer)| !matches!(consumer.role, Role::Getter));
        let unacked: u64 = consumers.map(|(_, consumer)| consumer.unsettled).sum();

        Some(u64::from(limit.get()).saturating_sub(unacked))
    }

    pub(in crate::connection) fn unsettled(&self, id: ConsumerId) -> u64 {
        self.open.consumers.get(id).map_or(0, |consumer| consumer.unsettled)
    }

    fn set_channel_prefetch(&mut self, limit: Prefetch, context: &mut Context) {
        if std::mem::replace(&mut self.open.channel_prefetch, limit) == limit {
            return;
        }

        for (id, consumer) in self.open.consumers.iter() {
            if let Role::Active { no_ack: false, prefetch, .. } = consumer.role {
                let credit = self.credit(prefetch);
                context.request(Request::SetCredit { consumer: id, credit });
            }
        }
    }
}
