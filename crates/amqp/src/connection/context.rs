//! The state that the channels of a connection share.

use super::Settings;
use super::handshake::{ClientProperties, INITIAL_FRAME_MAX};
use super::operations::Operations;
use super::targets::Targets;
use crate::codec::method::{ConnectionBlocked, ConnectionUnblocked};
use crate::codec::{Method, encode_content};
use crate::message::{PropertiesBuilder, StoredMessage};
use crate::request::Request;
use quorate_types::Parts;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The results of the handshake, and the two outputs of a connection: bytes for the client and requests for the node.
pub(super) struct Context {
    pub(super) settings: Arc<Settings>,
    pub(super) client: ClientProperties,
    pub(super) user: String,
    /// Whether the client has presented a valid certificate.
    pub(super) has_certificate: bool,
    pub(super) is_updating_secret: bool,
    pub(super) virtual_host: String,
    pub(super) frame_max: usize,
    pub(super) output: Parts,
    pub(super) operations: Operations,
    pub(super) targets: Targets,
    /// The channels whose description may have changed.
    pub(super) changed_channels: BTreeSet<u16>,
    /// The time since the start of the connection.
    pub(super) now: Duration,
    /// No unacked message of a channel has an earlier deadline. `None` if none has a deadline.
    pub(super) ack_check_at: Option<Duration>,
    /// The buffer of the last complete message, which the next message of the same socket read uses again.
    pub(super) spare_buffer: Vec<u8>,
    properties_builder: PropertiesBuilder,
    /// Why the node accepts no publishes. `None` if it accepts them.
    blocked_reason: Option<String>,
    /// Whether the client has received `connection.blocked`, and no `connection.unblocked` since.
    has_reported_block: bool,
}

impl Context {
    pub(super) fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            client: ClientProperties::default(),
            user: String::new(),
            has_certificate: false,
            is_updating_secret: false,
            virtual_host: String::new(),
            frame_max: INITIAL_FRAME_MAX,
            output: Parts::default(),
            operations: Operations::default(),
            targets: Targets::default(),
            changed_channels: BTreeSet::new(),
            now: Duration::ZERO,
            ack_check_at: None,
            spare_buffer: Vec::new(),
            properties_builder: PropertiesBuilder::default(),
            blocked_reason: None,
            has_reported_block: false,
        }
    }

    pub(super) fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        method.into().encode(channel, self.output.inline());
    }

    /// Sends a method that carries a message.
    pub(super) fn send_message<'a>(
        &mut self,
        channel: u16,
        method: impl Into<Method<'a>>,
        message: &StoredMessage<'_>,
    ) {
        self.send(channel, method);

        let properties = message.properties(&mut self.properties_builder, self.frame_max);
        encode_content(channel, properties, &message.body(), self.frame_max, &mut self.output);
    }

    /// Removes the bytes for the client, and frees the memory that was used to build them.
    pub(super) fn take_output(&mut self) -> Parts {
        self.properties_builder = PropertiesBuilder::default();
        std::mem::take(&mut self.output)
    }

    pub(super) fn request(&mut self, request: Request) {
        self.operations.request(request);
    }

    /// Ensures that the unacked messages are checked when this deadline passes.
    pub(super) fn check_acks_by(&mut self, deadline: Option<Duration>) {
        self.ack_check_at = self.ack_check_at.into_iter().chain(deadline).min();
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.blocked_reason.is_some()
    }

    pub(super) fn set_blocked(&mut self, reason: Option<String>) {
        self.blocked_reason = reason;

        if !self.is_blocked() && std::mem::take(&mut self.has_reported_block) {
            self.send(0, ConnectionUnblocked {});
        }
    }

    /// Tells the client that its publish is held. As in RabbitMQ, a client that only consumes is never told.
    pub(super) fn report_block(&mut self) {
        let Some(reason) = &self.blocked_reason else { return };

        if self.client.understands_blocked && !self.has_reported_block {
            self.has_reported_block = true;
            Method::from(ConnectionBlocked { reason: reason.as_bytes() }).encode(0, self.output.inline());
        }
    }
}
