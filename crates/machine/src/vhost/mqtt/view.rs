//! The values that the queries of MQTT return.

use crate::MqttUser;
use quorate_types::mqtt::{ClientId, TopicPath};
use quorate_types::{Millis, NodeId, TopicId};
use std::time::Duration;

/// An MQTT session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttSessionView {
    /// The name of the session.
    pub client_id: ClientId,
    /// The user to which it belongs. `None` if authentication is disabled.
    pub user: Option<MqttUser>,
    /// The node to which the client is connected. `None` while it is absent.
    pub node: Option<NodeId>,
    /// The log time since which the client is connected or absent.
    pub since: Millis,
    /// How long the session outlives a connection. `None` means forever.
    pub expiry: Option<Duration>,
    /// When the session ends unless the absent client returns.
    pub expires_at: Option<Millis>,
    /// Number of filters, including shared subscriptions.
    pub subscriptions: u64,
    /// Number of messages that are not leased.
    pub waiting: u64,
    /// Number of messages that are leased to the connection.
    pub unacked: u64,
    /// Number of messages that were lost because the session was full, or far behind.
    pub missed: u64,
    /// The messages that have ended without an ack, for any cause.
    pub losses: Vec<crate::Loss>,
    /// The topic name of the will, until it is published.
    pub will_topic: Option<TopicPath>,
}

/// A retained message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedView {
    /// Its topic name.
    pub name: TopicPath,
    /// The topic from which it can be read.
    pub topic: TopicId,
    /// Its offset in that topic.
    pub offset: u64,
    /// Its approximate stored size.
    pub bytes: u64,
    /// The log time of its publish.
    pub stored_at: Millis,
    /// When it is removed.
    pub expires_at: Option<Millis>,
}

/// The totals of a virtual host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MqttStats {
    /// Number of sessions.
    pub sessions: u64,
    /// Number of sessions whose client is connected.
    pub connected: u64,
    /// Number of messages in sessions that are not leased.
    pub waiting: u64,
    /// Number of retained messages.
    pub retained: u64,
    /// Number of wills that are not published.
    pub wills: u64,
}
