//! The state that the channels of a connection share.

use super::Settings;
use super::handshake::{ClientProperties, INITIAL_FRAME_MAX};
use super::operations::Operations;
use super::targets::Targets;
use crate::codec::method::{BasicPublish, ConnectionBlocked, ConnectionUnblocked};
use crate::codec::{Method, MethodId, encode_content};
use crate::exception::{Exception, ReplyCode};
use crate::message::{PropertiesBuilder, StoredMessage};
use crate::request::Request;
use quorate_types::{Parts, Reason, Refusal, TopicName};
use quorate_wire::{ActivityCounts, ChannelTraffic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often a held publish counts as refused again, as the retries of other clients do. An alert needs a steady rate.
const BLOCK_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A shortage during which the node accepts no publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// `DISK_LOW`, `MEMORY_HIGH` or `QUOTA_EXCEEDED`.
    pub reason: Reason,
    /// Whether a transaction that settles messages may still publish.
    pub allows_settling_commits: bool,
}

impl Block {
    /// The text of `connection.blocked`. The first two are RabbitMQ's.
    fn text(self) -> &'static str {
        match self.reason {
            Reason::DiskLow => "low on disk",
            Reason::MemoryHigh => "low on memory",
            _ => "the quota on publishers and consumers is used up",
        }
    }
}

/// An error that the node counts and logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A publish was refused before it was submitted, or has blocked the connection.
    RefusedPublish(Refusal),
    /// Any other method or frame was refused.
    RefusedRequest(Refusal),
    /// The connection was lost or closed, through no request of the client.
    Disconnected(Refusal),
    /// A message named another user as its publisher. Its refusal is reported separately.
    Impersonation {
        /// The topic of the message.
        topic: TopicName,
        /// Its `user_id`.
        claimed: String,
    },
}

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
    /// The traffic that the node has not recorded yet, by channel.
    pub(super) traffic: BTreeMap<u16, ChannelTraffic>,
    /// The events that the node has not counted yet.
    pub(super) activity: ActivityCounts,
    /// The time since the start of the connection.
    pub(super) now: Duration,
    /// When the unacked messages of all channels must be checked against their timeouts.
    pub(super) ack_check_at: Option<Duration>,
    /// The buffer of the last complete message, which the next message of the same socket read uses again.
    pub(super) spare_buffer: Vec<u8>,
    properties_builder: PropertiesBuilder,
    /// Why the node accepts no publishes. `None` if it accepts them.
    pub(super) block: Option<Block>,
    /// The errors that the node has not logged yet.
    pub(super) errors: Vec<Failure>,
    /// When a held publish was last reported. `None` if none was held since the shortage began or eased.
    block_reported_at: Option<Duration>,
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
            traffic: BTreeMap::new(),
            activity: ActivityCounts::default(),
            now: Duration::ZERO,
            ack_check_at: None,
            spare_buffer: Vec::new(),
            properties_builder: PropertiesBuilder::default(),
            block: None,
            errors: Vec::new(),
            block_reported_at: None,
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
    pub(super) fn check_acks_by(&mut self, deadline: Duration) {
        self.ack_check_at = Some(self.ack_check_at.map_or(deadline, |at| at.min(deadline)));
    }

    pub(super) fn report(&mut self, exception: &Exception) {
        let refusal = Refusal::new(exception.reason, exception.text.clone());

        self.errors.push(if exception.method == BasicPublish::ID {
            Failure::RefusedPublish(refusal)
        } else if exception.code == ReplyCode::ConnectionForced && exception.method == MethodId::default() {
            Failure::Disconnected(refusal)
        } else {
            Failure::RefusedRequest(refusal)
        });
    }

    pub(super) fn refuse_impersonation(&mut self, topic: &TopicName, claimed: &[u8]) -> Exception {
        let claimed = String::from_utf8_lossy(claimed).into_owned();
        let text = format!("user_id property set to '{claimed}' but authenticated user was '{}'", self.user);

        self.errors.push(Failure::Impersonation { topic: topic.clone(), claimed });
        ReplyCode::PreconditionFailed.because(text).with_reason(Reason::PermissionDenied)
    }

    /// Reports a connection that ends without `connection.close`.
    pub(super) fn report_lost(&mut self, cause: &str) {
        self.errors.push(Failure::Disconnected(Refusal::new(Reason::Unavailable, cause)));
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.block.is_some()
    }

    pub(super) fn held_publish_reason(&self) -> Option<Reason> {
        self.block_reported_at.and(self.block).map(|block| block.reason)
    }

    pub(super) fn set_blocked(&mut self, block: Option<Block>) {
        // A channel that must still wait notifies the client again.
        let has_eased = block.is_none_or(|new| {
            new.allows_settling_commits && self.block.is_some_and(|old| !old.allows_settling_commits)
        });
        self.block = block;

        if has_eased && self.block_reported_at.take().is_some() && self.client.understands_blocked {
            self.send(0, ConnectionUnblocked {});
        }
    }

    /// Whether a publish or commit must wait, in which case the client is notified. As in RabbitMQ, a client that only consumes
    /// is never notified.
    pub(super) fn hold_if_blocked(&mut self, may_settle: bool) -> bool {
        let Some(block) = self.block.filter(|block| !(may_settle && block.allows_settling_commits)) else {
            return false;
        };

        if self.block_reported_at.is_none() {
            self.report_block(block);

            if self.client.understands_blocked {
                self.send(0, ConnectionBlocked { reason: block.text().as_bytes() });
            }
        }
        true
    }

    pub(super) fn report_block_again_if_due(&mut self) {
        if let Some((block, at)) = self.block.zip(self.block_reported_at)
            && at + BLOCK_REPORT_INTERVAL <= self.now
        {
            self.report_block(block);
        }
    }

    fn report_block(&mut self, block: Block) {
        let text = format!("the connection is blocked: {}", block.text());
        self.errors.push(Failure::RefusedPublish(Refusal::new(block.reason, text)));
        self.block_reported_at = Some(self.now);
    }
}
