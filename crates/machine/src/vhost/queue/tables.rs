//! The other parts of a virtual host that a queue reads and changes.

use super::moves::MoveIndex;
use crate::boxed_map::BoxedMap;
use crate::vhost::lifetime::LifetimeIndex;
use crate::vhost::{Consumer, Queue, Topic};
use quorate_types::{ConsumerId, QueueId, SessionId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) type Consumers = BTreeMap<ConsumerId, Consumer>;
pub(crate) type Queues = BoxedMap<QueueId, Queue>;
pub(crate) type Topics = BTreeMap<TopicId, Topic>;

/// The tables that a queue keeps in step when a lease ends or a message leaves. No other queue is among them.
pub(crate) struct Tables<'a> {
    /// The topics store the payloads, and release them when no queue needs them.
    pub(crate) topics: &'a mut Topics,
    /// A consumer gets its credit back when its lease ends.
    pub(crate) consumers: &'a mut Consumers,
    /// A lease that ends with one of these sessions has ended with its node.
    pub(crate) ending_sessions: &'a BTreeSet<SessionId>,
    /// Dead letters can keep their queue from expiring.
    pub(crate) lifetimes: &'a mut LifetimeIndex,
    /// Dead letters can wait for room in another queue.
    pub(crate) moves: &'a mut MoveIndex,
}
