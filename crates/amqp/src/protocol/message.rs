//! A message that a client publishes, and the checks that it must pass.

use super::context::Context;
use crate::codec::Properties;
use crate::exception::{Exception, ReplyCode};
use crate::message::{store_header, store_routing_key, store_skeleton};
use crate::publish_options::{IncomingMessage, PublishOptions};
use crate::request::{KeyCheck, PublishTarget};
use quorate_machine::MessageOptions;
use quorate_types::{DEFAULT_EXCHANGE, RoutingKey, routing_keys};
use std::ops::Range;

/// The largest body, as in RabbitMQ. The virtual host's limit for a message leaves room for the largest properties.
pub const BODY_BYTES_MAX: u64 = 16 << 20;

/// The largest encoded properties. AMQP 0-9-1 sends them in one frame, whose other parts take 20 bytes.
pub const PROPERTIES_BYTES_MAX: usize = super::FRAME_MAX as usize - 20;

/// A message on its way from a client into a batch.
#[derive(Debug)]
pub struct Message {
    pub(crate) target: PublishTarget,
    /// Whether the publisher learns that the message has reached no queue.
    pub mandatory: bool,
    /// Whether the channel is that of a link.
    pub(crate) is_copy: bool,
    /// The stored form, which is an encoded `quorate.v1.Message`. The protocol appends all fields except the routing key.
    pub stored: Vec<u8>,
    /// The part of `stored` by which the message is routed.
    pub(super) routing_key: Range<usize>,
    /// Continues the routing key as a list, if the message has further keys.
    pub(crate) further_routing_keys: String,
    pub(super) options: MessageOptions,
}

impl Message {
    /// Begins a message in the spare buffer of the context.
    ///
    /// # Errors
    /// 406 if the routing key is invalid.
    pub fn new(target: PublishTarget, routing_key: &str, context: &mut Context) -> Result<Self, Exception> {
        let key_bytes = match RoutingKey::check(routing_key) {
            Ok(()) => routing_key.len(),
            // No queue has such a name. The empty routing key makes the message unroutable, as it is in RabbitMQ.
            Err(_) if target.topic.as_str() == DEFAULT_EXCHANGE => 0,
            Err(error) => return Err(ReplyCode::PreconditionFailed.because(error)),
        };

        let mut stored = std::mem::take(&mut context.spare_buffer);
        stored.clear();
        let start = store_routing_key(routing_key, &mut stored);

        Ok(Self {
            target,
            mandatory: false,
            is_copy: false,
            stored,
            routing_key: start..start + key_bytes,
            further_routing_keys: String::new(),
            options: MessageOptions::default(),
        })
    }

    /// Checks the properties, and derives the options of the message from them. Stores nothing.
    ///
    /// # Errors
    /// 406 if a property is invalid, or if `user_id` names another user. 403 if the user may not use a routing key.
    pub fn apply_properties(
        &mut self,
        properties: Properties<'_>,
        body_bytes: u64,
        context: &mut Context,
    ) -> Result<PublishOptions, Exception> {
        let target = &self.target;
        if let Some(claimed) = properties.user_id
            && claimed != context.user.as_bytes()
            && !target.may_impersonate
        {
            return Err(context.refuse_impersonation(&target.topic, claimed));
        }

        let routing_key = &self.stored[self.routing_key.clone()];
        let incoming = IncomingMessage { routing_key, properties, body_bytes };
        let mut published = if self.is_copy {
            incoming.options_of_copy(target.rules)?
        } else {
            incoming.options(target.rules)?
        };

        if let Some(KeyCheck(check)) = &target.key_check {
            let list = format!("{}{}", String::from_utf8_lossy(routing_key), published.further_routing_keys);
            routing_keys(&list).try_for_each(|key| check(key))?;
        }

        self.options = published.options;
        self.further_routing_keys = std::mem::take(&mut published.further_routing_keys);
        Ok(published)
    }

    /// Stores the original encoding of a message from AMQP 1.0, unless it is empty.
    pub fn store_skeleton(&mut self, skeleton: &[u8]) {
        store_skeleton(skeleton, &mut self.stored);
    }

    /// Completes the stored form with the encoded properties, the result of [`Self::apply_properties`], and the body.
    pub fn store_content(&mut self, properties: &[u8], options: &PublishOptions, body: &[u8]) {
        store_header(properties, options, body.len() as u64, &mut self.stored);
        self.stored.extend_from_slice(body);
    }

    /// The most steps that routing the message can take.
    pub(super) fn steps(&self) -> u64 {
        let routing_key_count = routing_keys(&self.further_routing_keys).count() as u64;
        let keys = self.stored[self.routing_key.clone()].iter().chain(self.further_routing_keys.as_bytes());
        let word_count = routing_key_count + keys.filter(|byte| **byte == b'.').count() as u64;

        self.target
            .steps_per_message
            .saturating_mul(routing_key_count)
            .saturating_add(self.target.steps_per_word * word_count)
    }
}
