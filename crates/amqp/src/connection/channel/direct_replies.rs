//! Direct reply-to (<https://www.rabbitmq.com/docs/direct-reply-to>).
//!
//! A channel that consumes from the pseudo-queue gets an exclusive auto-delete queue. The name of that queue, its *reply
//! address*, replaces the pseudo-queue in the property `reply_to`. A reply is then an ordinary message.

use super::consumers::Consumers;
use super::{Channel, Context};
use crate::codec::Properties;
use crate::exception::{Exception, ReplyCode};
use crate::topology::{DIRECT_REPLY_TO, QueueDeclaration};
use bytes::BytesMut;
use quorate_topology::{Declaration, REPLY_ADDRESS_PREFIX};

impl Channel {
    /// Returns the queue for a consumer of the pseudo-queue.
    pub(super) fn reply_queue(&self, no_ack: bool, context: &Context) -> Result<QueueDeclaration, Exception> {
        if self.open.consumers.reply_address().is_some() {
            return Err(ReplyCode::PreconditionFailed.because("reply consumer already set"));
        }
        if !no_ack {
            return Err(ReplyCode::PreconditionFailed.because("reply consumer cannot acknowledge"));
        }

        QueueDeclaration::internal(
            REPLY_ADDRESS_PREFIX,
            Declaration::for_replies(),
            &*context.settings.entropy,
        )
    }
}

/// Encodes the properties with the channel's reply address. Returns `None` if they do not ask for a direct reply.
pub(super) fn with_reply_address(
    properties: Properties<'_>,
    consumers: &Consumers,
) -> Result<Option<BytesMut>, Exception> {
    if properties.reply_to != Some(DIRECT_REPLY_TO.as_bytes()) {
        return Ok(None);
    }
    let Some(address) = consumers.reply_address() else {
        return Err(ReplyCode::PreconditionFailed.because("fast reply consumer does not exist"));
    };

    let mut encoded = BytesMut::new();
    Properties { reply_to: Some(address.as_str().as_bytes()), ..properties }.encode(&mut encoded);
    Ok(Some(encoded))
}
