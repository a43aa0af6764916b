//! The state that the channels of a connection share, in both versions of AMQP.

use super::batch::Publish;
use super::client_properties::ClientProperties;
use super::closing::State;
use super::handshake::{FRAME_MAX, INITIAL_FRAME_MAX};
use super::operations::Operations;
use super::settings::Settings;
use super::targets::Targets;
use super::timers::Timers;
use super::unacked::TagRun;
use crate::codec::method::{BasicPublish, ConnectionBlocked, ConnectionUnblocked};
use crate::codec::{Method, MethodId, encode_content};
use crate::exception::{Exception, ReplyCode};
use crate::message::{PropertiesBuilder, StoredMessage};
use crate::request::Request;
use quorate_machine::{Appended, Discarded};
use quorate_types::{Parts, Reason, Refusal, TopicName};
use quorate_wire::peer::AmqpHandover;
use quorate_wire::{Activity, ActivityCounts, ChannelTraffic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a client has for the whole handshake, as in RabbitMQ.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time between two checks while a message is unacked. An operator can shorten the timeout at any time.
const ACK_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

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
pub struct Context {
    /// The stage of the connection.
    pub state: State,
    pub(super) is_forced: bool,
    /// The heartbeats, and the time limit of the current stage.
    pub timers: Timers,
    /// The start of an incomplete frame, or input that arrived while the handshake waited for the node.
    pub(super) unparsed: Vec<u8>,
    /// The settings of the node.
    pub settings: Arc<Settings>,
    /// The facts that the client has stated about itself.
    pub client: ClientProperties,
    /// The name that the property `user_id` must have. A token or a certificate can name another user than the login.
    pub user: String,
    /// Whether the client has presented a valid certificate.
    pub has_certificate: bool,
    /// Set while a [`Request::UpdateSecret`] is unanswered.
    pub is_updating_secret: bool,
    /// The name that the client has sent.
    pub virtual_host: String,
    /// The size of the largest frame that the client accepts, in bytes.
    pub frame_max: usize,
    /// The bytes for the client.
    pub output: Parts,
    /// The requests for the node, and the operations that it has not answered.
    pub operations: Operations,
    /// The exchanges to which the client may publish.
    pub targets: Targets,
    /// The channels whose description may have changed.
    pub changed_channels: BTreeSet<u16>,
    /// The traffic that the node has not recorded yet, by channel.
    pub traffic: BTreeMap<u16, ChannelTraffic>,
    /// The events that the node has not counted yet.
    pub activity: ActivityCounts,
    /// The time since the start of the connection.
    pub now: Duration,
    /// When the unacked messages of all channels must be checked against their timeouts.
    ack_check_at: Option<Duration>,
    /// The buffer of the last complete message, which the next message of the same socket read uses again.
    pub spare_buffer: Vec<u8>,
    properties_builder: PropertiesBuilder,
    /// Why the node accepts no publishes. `None` if it accepts them.
    pub(super) block: Option<Block>,
    /// The errors that the node has not logged yet.
    errors: Vec<Failure>,
    /// When a held publish was last reported. `None` if none was held since the shortage began or eased.
    block_reported_at: Option<Duration>,
}

impl Context {
    /// Creates the context of a connection whose handshake begins.
    pub fn new(settings: Arc<Settings>) -> Self {
        let mut timers = Timers::default();
        timers.set_limit(Some(HANDSHAKE_TIMEOUT));

        Self {
            state: State::Handshake,
            is_forced: false,
            timers,
            unparsed: Vec::new(),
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

    /// Whether the connection is past its handshake and has not begun to close.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Whether the node should write the remaining output and then close the socket. It must then detach the consumers
    /// and delete the exclusive queues, unless it has already done so for [`Request::Release`].
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// Whether the server has closed the connection for a reason of its own, and not for a fault of the client.
    pub fn is_forced(&self) -> bool {
        self.is_forced
    }

    pub(super) fn set_time(&mut self, now: Duration) {
        self.timers.now = now;
        self.targets.expire(now);
        self.now = now;
        self.report_block_again_if_due();
    }

    /// When [`super::Protocol::tick`] must be called at the latest, counted from the start of the connection.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline().into_iter().chain(self.ack_check_at).min()
    }

    /// Counts the client as alive. Call this while the node itself delays reading, because the client's heartbeats then
    /// wait in the socket.
    pub fn excuse_silence(&mut self) {
        self.timers.record_received();
    }

    /// Removes the input that is not yet processed. After a handover, it belongs to the other node.
    pub fn take_unparsed(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.unparsed)
    }

    /// The memory of the input that is not yet processed, in bytes.
    pub fn unparsed_bytes(&self) -> usize {
        self.unparsed.capacity()
    }

    /// Asks the node to open the virtual host, which ends the client's part of the handshake.
    pub fn open(&mut self, virtual_host: String) {
        let connection_name = self.client.connection_name.clone();

        self.virtual_host.clone_from(&virtual_host);
        self.request(Request::Open { virtual_host, connection_name });
        self.timers.set_limit(None);
    }

    /// The part of a handover that both versions have.
    pub fn handover(&self) -> AmqpHandover {
        AmqpHandover {
            user: self.user.clone(),
            connection_name: self.client.connection_name.clone(),
            client_properties: self.client.texts.clone(),
            virtual_host: self.virtual_host.clone(),
            frame_max: u32::try_from(self.frame_max).unwrap_or(FRAME_MAX),
            ..AmqpHandover::default()
        }
    }

    /// Whether the unanswered operations are few enough to read more input.
    pub fn has_room_for_operations(&self) -> bool {
        self.operations.unanswered_bytes() < self.settings.unanswered_bytes_max
    }

    /// Sends a method of AMQP 0-9-1.
    pub(crate) fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        method.into().encode(channel, self.output.inline());
    }

    /// Sends a method that carries a message.
    pub(crate) fn send_message<'a>(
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
    pub fn take_output(&mut self) -> Parts {
        if !self.output.is_empty() {
            self.timers.record_sent();
        }

        self.properties_builder = PropertiesBuilder::default();
        std::mem::take(&mut self.output)
    }

    /// Queues a request behind the publishes and settlements that were collected before it.
    pub fn request(&mut self, request: Request) {
        self.operations.request(request);
    }

    /// Removes the next request for the node.
    pub fn next_request(&mut self) -> Option<Request> {
        self.operations.next_request()
    }

    /// Removes the errors that have closed channels or the connection. The refusals of submitted operations are left out.
    pub fn take_errors(&mut self) -> Vec<Failure> {
        std::mem::take(&mut self.errors)
    }

    /// Removes the counts of what the client has done. `None` if it has done nothing since the last call.
    pub fn take_activity(&mut self) -> Option<ActivityCounts> {
        (self.activity != ActivityCounts::default()).then(|| std::mem::take(&mut self.activity))
    }

    /// Counts where the messages of a publish went.
    pub fn count_routing(&mut self, publish: &Publish, appended: &Appended) {
        let unroutable = messages_in(&appended.discarded);
        let routed = u64::from(publish.count).saturating_sub(unroutable + messages_in(&appended.refused));

        self.activity.count(Activity::Routed, routed);
        self.activity
            .count(if publish.mandatory { Activity::Returned } else { Activity::Dropped }, unroutable);
    }

    /// Counts the messages that a consumer of a channel has received.
    pub fn count_delivered(&mut self, channel: u16, run: &TagRun, activity: Activity) {
        self.traffic.entry(channel).or_default().delivered += run.count;
        self.activity.count(activity, run.count);

        if run.attempt > 1 {
            self.activity.count(Activity::Redelivered, run.count);
        }
    }

    /// Ensures that a run is checked when its timeout ends, and early enough to notice a new timeout.
    pub fn schedule_ack_check(&mut self, run: &TagRun, timeout: Option<Duration>) {
        let deadlines = [
            self.ack_check_at,
            Some(self.now + ACK_CHECK_INTERVAL_MAX),
            timeout.map(|timeout| run.sent_at + timeout),
        ];

        self.ack_check_at = deadlines.into_iter().flatten().min();
    }

    /// Whether the unacked messages of all channels must be checked now. That check must schedule the next one.
    pub fn take_due_ack_check(&mut self) -> bool {
        self.ack_check_at.take_if(|at| *at <= self.now).is_some() && self.is_open()
    }

    /// Passes an error that the client receives to the logs and metrics.
    pub fn report(&mut self, exception: &Exception) {
        let refusal = Refusal::new(exception.reason, exception.text.clone());

        self.errors.push(if exception.method == BasicPublish::ID {
            Failure::RefusedPublish(refusal)
        } else if exception.code == ReplyCode::ConnectionForced && exception.method == MethodId::default() {
            Failure::Disconnected(refusal)
        } else {
            Failure::RefusedRequest(refusal)
        });
    }

    /// Like [`Self::report`], for a message that is refused before it is submitted.
    pub fn report_refused_publish(&mut self, exception: &Exception) {
        self.report(&exception.clone().caused_by(BasicPublish::ID));
    }

    pub(super) fn refuse_impersonation(&mut self, topic: &TopicName, claimed: &[u8]) -> Exception {
        let claimed = String::from_utf8_lossy(claimed).into_owned();
        let text = format!("user_id property set to '{claimed}' but authenticated user was '{}'", self.user);

        self.errors.push(Failure::Impersonation { topic: topic.clone(), claimed });
        ReplyCode::PreconditionFailed.because(text).with_reason(Reason::PermissionDenied)
    }

    /// Reports a connection that ends without a close.
    pub(super) fn report_lost(&mut self, cause: &str) {
        self.errors.push(Failure::Disconnected(Refusal::new(Reason::Unavailable, cause)));
    }

    /// Whether publishes are held.
    pub fn is_blocked(&self) -> bool {
        self.block.is_some()
    }

    /// The current shortage, if the client has published during it and waits for its end.
    pub fn held_publish_reason(&self) -> Option<Reason> {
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
    pub fn hold_if_blocked(&mut self, may_settle: bool) -> bool {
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

    fn report_block_again_if_due(&mut self) {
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

fn messages_in(ranges: &[Discarded]) -> u64 {
    ranges.iter().map(|range| u64::from(range.count)).sum()
}
