//! Wills: messages that are published for MQTT clients whose connections have ended.
//!
//! A will has a row of its own, because it can outlive its session. The payload of a message must be in a log entry, so the
//! leader proposes each will when it is *due*.

use crate::context::Context;
use crate::op::{MqttConnect, MqttOp, MqttUser, MqttWill};
use crate::rows::RowKey;
use crate::vhost::Queue;
use crate::{NewMessage, PublishBatch, Publishes, VhostOp};
use bytes::Bytes;
use quorate_types::mqtt::{self, ClientId};
use quorate_types::{ClientLabel, Millis, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The memory of a will without its message, including the indexes.
const WILL_BYTES: u64 = 500;

/// The most memory for the wills that wait before the latest will of a client.
const EARLIER_WILLS_BYTES_MAX: u64 = 8 << 10;

/// A will that has not been published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredWill {
    pub(crate) client_id: ClientId,
    /// `None` if authentication is disabled.
    pub(crate) user: Option<MqttUser>,
    pub(crate) will: MqttWill,
    /// `None` while the client is connected.
    pub(crate) due_at: Option<Millis>,
    /// Whether the connection has ended with its node. The client may have noticed that earlier than the virtual host.
    pub(crate) is_lost_with_node: bool,
    /// See [`DueWill::is_restored`].
    pub(crate) is_restored: bool,
}

/// A will that the leader must publish or discard.
#[derive(Clone, Debug)]
pub struct DueWill {
    number: u64,
    /// Its client.
    pub client_id: ClientId,
    /// The user whose permissions apply. `None` if authentication is disabled.
    pub user: Option<MqttUser>,
    /// The message.
    pub will: MqttWill,

    /// Whether the client was connected when a backup was taken. A restore creates the users last, so this one may not exist yet.
    pub is_restored: bool,
}

/// The wills of a virtual host, numbered in the order of their connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wills {
    by_number: BTreeMap<u64, StoredWill>,
    by_client: BTreeSet<(ClientId, u64)>,
    by_due_time: BTreeSet<(Millis, u64)>,
    memory_bytes: u64,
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

    /// Removes the oldest due wills of a client, beyond [`EARLIER_WILLS_BYTES_MAX`].
    pub(crate) fn limit_due(&mut self, client_id: &ClientId, ctx: &mut Context) {
        let own = self.by_client.range((client_id.clone(), 0)..=(client_id.clone(), u64::MAX));
        let latest_first = own.rev().filter_map(|(_, number)| self.by_number.get_key_value(number));

        let mut bytes = 0;
        let mut excess = Vec::new();
        for (number, stored) in latest_first.filter(|(_, stored)| stored.is_due(ctx.now)).skip(1) {
            bytes += stored.will.memory_bytes();
            if bytes > EARLIER_WILLS_BYTES_MAX {
                excess.push(*number);
            }
        }

        for number in excess {
            self.remove(number, ctx);
        }
    }

    /// When the next delay ends. A tick must then advance log time.
    pub(crate) fn next_due_after(&self, now: Millis) -> Option<Millis> {
        self.by_due_time.range((now, u64::MAX)..).map(|(at, _)| *at).find(|at| *at > now)
    }

    /// The wills that are due at log time `now`, oldest first.
    pub(super) fn due(&self, now: Millis) -> impl Iterator<Item = DueWill> {
        let due = self.by_due_time.iter().take_while(move |(at, _)| *at <= now);

        due.filter_map(move |&(_, number)| {
            let StoredWill { client_id, user, will, is_restored, .. } = self.get(number)?.clone();

            Some(DueWill { number, client_id, user, will, is_restored })
        })
    }

    /// Stores the will of the connection with this number, if it has one.
    pub(crate) fn add(&mut self, number: u64, connect: &MqttConnect, ctx: &mut Context) {
        let Some(will) = &connect.will else { return };
        let stored = StoredWill {
            client_id: connect.client_id.clone(),
            user: connect.user.clone(),
            will: will.clone(),
            due_at: None,
            is_lost_with_node: false,
            is_restored: false,
        };

        self.insert(number, stored);
        ctx.touch(RowKey::Will(number));
    }

    /// The caller must mark the row as changed.
    pub(super) fn insert(&mut self, number: u64, stored: StoredWill) {
        self.memory_bytes += stored.will.memory_bytes();

        self.by_client.insert((stored.client_id.clone(), number));
        self.by_due_time.extend(stored.due_at.map(|at| (at, number)));
        self.by_number.insert(number, stored);
    }

    pub(crate) fn remove(&mut self, number: u64, ctx: &mut Context) -> Option<StoredWill> {
        let stored = self.by_number.remove(&number)?;

        self.memory_bytes -= stored.will.memory_bytes();

        self.by_client.remove(&(stored.client_id.clone(), number));
        if let Some(at) = stored.due_at {
            self.by_due_time.remove(&(at, number));
        }

        ctx.touch(RowKey::Will(number));
        Some(stored)
    }

    /// Makes a will due no later than `time`.
    pub(crate) fn make_due(&mut self, number: u64, time: Millis, ctx: &mut Context) {
        if let Some(stored) = self.remove(number, ctx) {
            let due_at = Some(stored.due_at.map_or(time, |at| at.min(time)));
            self.insert(number, StoredWill { due_at, ..stored });
        }
    }

    /// Makes a will due in a backup.
    pub(crate) fn end_with_backup(&mut self, number: u64, ctx: &mut Context) {
        if let Some(stored) = self.by_number.get_mut(&number) {
            stored.is_restored = stored.due_at.is_none();
        }
        self.make_due(number, ctx.now, ctx);
    }

    /// Must be called when a consumer has left a queue. If it was the connection of a session, the delay of its will starts.
    pub(crate) fn start_delay(&mut self, queue: &Queue, is_lost_with_node: bool, ctx: &mut Context) {
        let Some(number) = queue.absent_session().and_then(|session| session.will) else { return };
        let Some(stored) = self.by_number.get_mut(&number) else { return };

        stored.is_lost_with_node |= is_lost_with_node;
        let due_at = ctx.now.after(stored.will.delay);
        self.make_due(number, due_at, ctx);
    }
}

impl DueWill {
    /// The operation that publishes the will, and its part of the [entry block](crate::block).
    pub fn publication(&self) -> (VhostOp, Bytes) {
        let mut batch = PublishBatch::default();
        if let Ok(topic) = &TopicName::parse(mqtt::TOPIC) {
            batch.push(&NewMessage {
                topic,
                stored: &self.will.message,
                // The list of routing keys consists only of the name, whose place in the message is unknown.
                routing_key: 0..0,
                further_routing_keys: self.will.topic.routing_key().as_str(),
                options: self.will.options,
                mandatory: false,
                may_share_outcome: false,
            });
        }

        let (mut publishes, fragment) = batch.encode();
        publishes.publisher = ClientLabel::new(&format!("the will of {}", self.client_id));
        (MqttOp::PublishWill { number: self.number, publishes }.into(), fragment)
    }

    /// The operation that removes the will without publishing it.
    pub fn removal(&self) -> VhostOp {
        MqttOp::PublishWill { number: self.number, publishes: Publishes::default() }.into()
    }
}
