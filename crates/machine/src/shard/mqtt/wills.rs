//! Wills: messages that are published for MQTT clients whose connections have ended.
//!
//! A will has a row of its own, because it can outlive its session. The payload of a message must be in a log entry, so the
//! leader proposes each will when it is *due*.

use super::user_totals::UserTotals;
use crate::context::Context;
use crate::op::{MqttOp, MqttWill};
use crate::rows::RowKey;
use crate::shard::{Queue, Shard};
use crate::{NewMessage, PublishBatch, ShardOp};
use bytes::Bytes;
use quorate_types::mqtt::{self, ClientId};
use quorate_types::{Millis, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The memory of a will without its message, including the indexes.
const WILL_BYTES: u64 = 500;

/// A will that has not been published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredWill {
    pub(crate) client_id: ClientId,
    /// `None` if authentication is disabled.
    pub(crate) user: Option<String>,
    pub(crate) will: MqttWill,
    /// `None` while the client is connected.
    pub(crate) due_at: Option<Millis>,
}

/// The proposal that publishes a will.
#[derive(Clone, Debug)]
pub struct DueWill {
    /// [`MqttOp::PublishWill`].
    pub op: ShardOp,
    /// The operation's part of the [entry block](crate::block).
    pub fragment: Bytes,
}

/// The wills of a shard, numbered in the order of their connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wills {
    by_number: BTreeMap<u64, StoredWill>,
    by_client: BTreeSet<(ClientId, u64)>,
    by_due_time: BTreeSet<(Millis, u64)>,
    memory_bytes: u64,
    bytes_by_user: UserTotals,
}

impl MqttWill {
    pub(crate) fn memory_bytes(&self) -> u64 {
        WILL_BYTES + self.message.len() as u64
    }
}

impl StoredWill {
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        self.due_at.is_some_and(|at| at <= now)
    }
}

impl Wills {
    pub(crate) fn count(&self) -> u64 {
        self.by_number.len() as u64
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn memory_bytes_of(&self, user: Option<&str>) -> u64 {
        self.bytes_by_user.get(user)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&StoredWill> {
        self.by_number.get(&number)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &StoredWill)> {
        self.by_number.iter().map(|(number, stored)| (*number, stored))
    }

    pub(super) fn row_keys(&self) -> impl Iterator<Item = RowKey> {
        self.by_number.keys().copied().map(RowKey::Will)
    }

    /// The number of a client's oldest will, if that is due.
    pub(crate) fn first_due_of(&self, client_id: &ClientId, now: Millis) -> Option<u64> {
        let (owner, number) = self.by_client.range((client_id.clone(), 0)..).next()?;

        (owner == client_id && self.get(*number)?.is_due(now)).then_some(*number)
    }

    /// When the next delay ends. A tick must then advance log time.
    pub(crate) fn next_due_after(&self, now: Millis) -> Option<Millis> {
        self.by_due_time.range((now, u64::MAX)..).map(|(at, _)| *at).find(|at| *at > now)
    }

    /// The caller must mark the row as changed.
    pub(crate) fn insert(&mut self, number: u64, stored: StoredWill) {
        self.memory_bytes += stored.will.memory_bytes();
        self.bytes_by_user.add(stored.user.as_deref(), stored.will.memory_bytes());
        self.by_client.insert((stored.client_id.clone(), number));
        self.by_due_time.extend(stored.due_at.map(|at| (at, number)));
        self.by_number.insert(number, stored);
    }

    pub(crate) fn remove(&mut self, number: u64, ctx: &mut Context) -> Option<StoredWill> {
        let stored = self.by_number.remove(&number)?;

        self.memory_bytes -= stored.will.memory_bytes();
        self.bytes_by_user.subtract(stored.user.as_deref(), stored.will.memory_bytes());
        self.by_client.remove(&(stored.client_id.clone(), number));
        if let Some(at) = stored.due_at {
            self.by_due_time.remove(&(at, number));
        }

        ctx.touch(RowKey::Will(number));
        Some(stored)
    }

    /// Makes a will due no later than `time`.
    pub(super) fn make_due(&mut self, number: u64, time: Millis, ctx: &mut Context) {
        if let Some(stored) = self.remove(number, ctx) {
            let due_at = Some(stored.due_at.map_or(time, |at| at.min(time)));
            self.insert(number, StoredWill { due_at, ..stored });
        }
    }

    /// Must be called when a consumer has left a queue. If it was the connection of a session, the delay of its will starts.
    pub(crate) fn start_delay(&mut self, queue: &Queue, ctx: &mut Context) {
        let Some(number) = queue.absent_session().and_then(|session| session.will) else { return };

        if let Some(delay) = self.get(number).map(|stored| stored.will.delay) {
            self.make_due(number, ctx.now.after(delay), ctx);
        }
    }
}

impl Shard {
    /// The wills that are due at log time `now`, oldest first. A shard that is closed or being restored has none.
    pub fn due_wills(&self, now: Millis) -> impl Iterator<Item = DueWill> {
        let wills = &self.mqtt.wills;
        let is_open = !self.is_closed() && !self.is_restoring();

        let due = wills.by_due_time.iter().take_while(move |(at, _)| is_open && *at <= now);
        due.filter_map(move |(_, number)| proposal(*number, &wills.get(*number)?.will))
    }

    /// Whether a will of this client is due at log time `now`. It must precede the messages of the client's next connection.
    pub fn has_due_will(&self, client_id: &ClientId, now: Millis) -> bool {
        self.mqtt.wills.first_due_of(client_id, now).is_some()
    }
}

fn proposal(number: u64, will: &MqttWill) -> Option<DueWill> {
    let mut batch = PublishBatch::default();
    batch.push(&NewMessage {
        topic: &TopicName::parse(mqtt::TOPIC).ok()?,
        stored: &will.message,
        // The list of routing keys consists only of the name, whose place in the message is unknown.
        routing_key: 0..0,
        further_routing_keys: will.topic.routing_key().as_str(),
        options: will.options,
        may_share_outcome: false,
    });

    let (publishes, fragment) = batch.encode();
    Some(DueWill { op: MqttOp::PublishWill { number, publishes }.into(), fragment })
}
