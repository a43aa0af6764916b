//! The class `link`: Quorate's extension of AMQP, through which a link moves messages exactly once.
//!
//! `link.select` starts transactions, and changes the channel in these ways:
//!
//! - A consumer replaces the earlier consumer of the same link and queue at once, wherever that one is connected. So its messages
//!   arrive in order, and the earlier one can commit nothing. Its deliveries use up no attempt, and have no time limit.
//!   The user must therefore be able to configure the queue, or to change policies.
//! - `link.position` precedes consecutive deliveries, and gives the position of the first one in its queue.
//! - `link.inspect` returns the origin of a queue, its lowest unsettled position, and the number of messages for the link.
//! - `basic.qos` also applies to existing consumers.
//! - `link.address` gives the next message the exchange and routing key that its consumers will see. The user must be able
//!   to publish with any address.
//! - `link.native` precedes a message that was published without AMQP properties, in either direction. It is stored in that form again.
//! - `link.skeleton` precedes a message from AMQP 1.0, in either direction. It has the original encoding, without the body.
//! - The default exchange ignores `CC` and `BCC`, and an administrator may keep the `user_id` of a message.
//! - With `must_store`, a commit is refused if one of its messages would reach no queue. With `forbids_eviction`, a commit that
//!   settles a message is refused if it would evict another one.
//! - The channel may declare a [checkpoint queue](crate::topology::is_link_queue), which has a small fixed size limit.

use super::calls::{Continuation, PendingCall};
use super::consumers::Role;
use super::{Channel, Context};
use crate::codec::method::{LinkAddress, LinkInspect, LinkSelect, LinkSelectOk};
use crate::exception::{Exception, ReplyCode};
use crate::message::check_skeleton_format;
use crate::request::{Call, LinkConsumer};
use quorate_machine::ConsumerMode;
use quorate_types::RoutingKey;

/// The state of a channel after `link.select`.
#[derive(Debug)]
pub(super) struct LinkMode {
    pub(super) consumer: LinkConsumer,
    pub(super) must_store: bool,
    /// From `link.address`, for the next message.
    pub(super) address: Option<OriginalAddress>,
    /// Set by `link.native`, for the next message.
    pub(super) is_native: bool,
    /// From `link.skeleton`, for the next message.
    pub(super) skeleton: Vec<u8>,
}

/// The address under which a message was first published.
#[derive(Debug)]
pub(super) struct OriginalAddress {
    pub(super) exchange: Vec<u8>,
    /// `None` if Quorate cannot store the key.
    pub(super) routing_key: Option<String>,
}

impl Channel {
    pub(super) fn select_link(
        &mut self,
        method: LinkSelect<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        if self.open.confirms.is_some() || !self.open.consumers.is_empty() {
            return Err(
                ReplyCode::PreconditionFailed.because("the channel already has confirms or consumers")
            );
        }
        let Ok(token) = method.id.try_into() else {
            return Err(ReplyCode::PreconditionFailed.because("the ID of a link must have 16 bytes"));
        };

        let mode = if method.forbids_eviction { ConsumerMode::Mover } else { ConsumerMode::Link };
        let consumer = LinkConsumer { token, mode };
        self.open.link = Some(LinkMode {
            consumer,
            must_store: method.must_store,
            address: None,
            is_native: false,
            skeleton: Vec::new(),
        });
        self.open.transaction.get_or_insert_default();

        context.send(self.number, LinkSelectOk {});
        Ok(())
    }

    pub(super) fn inspect_for_link(
        &mut self,
        method: LinkInspect<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        self.link_mode()?;
        let queue = self.queue_name(method.queue)?;
        let own = self
            .open
            .consumers
            .iter()
            .find(|(_, own)| own.queue == queue && matches!(own.role, Role::Active { .. }));

        let call = Call::InspectProgress { consumer: own.map(|(id, _)| id), queue };
        self.start_call(call, PendingCall::new(LinkInspect::ID, Continuation::InspectProgress), context);
        Ok(())
    }

    pub(super) fn set_original_address(&mut self, method: LinkAddress<'_>) -> Result<(), Exception> {
        let routing_key =
            std::str::from_utf8(method.routing_key).ok().filter(|key| RoutingKey::check(key).is_ok());

        self.link_mode()?.address = Some(OriginalAddress {
            exchange: method.exchange.to_vec(),
            routing_key: routing_key.map(str::to_owned),
        });
        Ok(())
    }

    pub(super) fn set_skeleton(&mut self, skeleton: &[u8]) -> Result<(), Exception> {
        let link = self.link_mode()?;

        check_skeleton_format(skeleton)?;
        link.skeleton = skeleton.to_vec();
        Ok(())
    }

    pub(super) fn link_mode(&mut self) -> Result<&mut LinkMode, Exception> {
        self.open.link.as_mut().ok_or_else(|| ReplyCode::PreconditionFailed.because("expected 'link.select'"))
    }
}
