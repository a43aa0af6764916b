//! A consumer that is attached to a subscription: its credit, its priority and the leases that it holds. To *grant*
//! messages is to lease them to a consumer.

use crate::op::ConsumerIdentity;
use crate::rows::RowKey;
use quorate_types::{ConsumerId, NodeId, SubscriptionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How many messages a consumer has held at once since it last held none.
///
/// A crash or an expired lease can be blamed on a message only if the consumer held no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Holding {
    /// At most one message.
    One,
    /// One message without attempts left. The consumer receives no other until that lease ends.
    Isolated,
    /// More than one message.
    Several,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Consumer {
    pub(crate) id: ConsumerId,
    pub(crate) node: NodeId,
    pub(crate) subscription: SubscriptionId,
    /// The most messages that the consumer may hold at once.
    pub(crate) credit: u32,
    /// Consumers with a higher priority are served first.
    pub(crate) priority: i32,
    /// Order in which the consumer attached to the subscription. A consumer that reconnects keeps its number.
    pub(crate) attach_order: u64,
    pub(crate) identity: Option<ConsumerIdentity>,
    /// Total number of messages ever granted to the consumer.
    pub(crate) granted: u64,
    pub(crate) holding: Holding,
    /// Number of messages that the consumer holds. Rebuilt on load.
    pub(crate) outstanding: u64,
    /// First positions of the consumer's leases. Rebuilt on load.
    pub(crate) lease_starts: BTreeSet<u64>,
}

impl Consumer {
    pub(crate) fn new(
        id: ConsumerId,
        node: NodeId,
        subscription: SubscriptionId,
        credit: u32,
        (priority, attach_order): (i32, u64),
        identity: Option<ConsumerIdentity>,
    ) -> Self {
        let (granted, holding, outstanding, lease_starts) = (0, Holding::One, 0, BTreeSet::new());
        Self {
            id,
            node,
            subscription,
            credit,
            priority,
            attach_order,
            identity,
            granted,
            holding,
            outstanding,
            lease_starts,
        }
    }

    /// Number of additional messages that the consumer may be granted.
    pub(crate) fn available_credit(&self) -> u64 {
        if self.holding == Holding::Isolated && self.outstanding > 0 {
            return 0;
        }
        u64::from(self.credit).saturating_sub(self.outstanding)
    }

    pub(crate) fn row_key(&self) -> RowKey {
        RowKey::Consumer(self.id)
    }
}
