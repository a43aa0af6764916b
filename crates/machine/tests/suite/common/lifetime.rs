//! Random requests about lifetimes and consumer modes, for the model and for the property tests.

use super::{create_subscription, identity, sub};
use proptest::prelude::*;
use quorate_machine::{
    ConsumerMode, ConsumerView, DeleteConditions, Lifetime, Op, Owner, Shard, ShardOp, SubscriptionConfig,
};
use quorate_types::{ConsumerId, NodeId, SessionId};
use std::time::Duration;

/// A request of a node. Indexes are taken modulo the number of candidates.
#[derive(Clone, Debug)]
pub enum LifetimeAction {
    /// `variant` selects the other settings.
    Create {
        subscription: usize,
        variant: usize,
        owner: OwnerChoice,
        when_unused: bool,
        expires_ms: Option<u64>,
    },
    Delete {
        subscription: usize,
        if_unused: bool,
        if_empty: bool,
        owner: OwnerChoice,
    },
    Renew {
        subscription: usize,
    },
    /// An `identity` of 0 means none.
    Attach {
        number: u64,
        subscription: usize,
        mode: ConsumerMode,
        identity: u8,
    },
    MakePassive {
        consumer: usize,
    },
    /// Prefers a passive consumer.
    Pull {
        consumer: usize,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum OwnerChoice {
    None,
    /// This connection of the sending node.
    Connection(u64),
    /// A connection of a session that is not open.
    Unknown,
}

/// The names and settings with which a test turns actions into operations.
pub struct Choices<'a> {
    pub subscriptions: &'a [&'a str],
    pub config: &'a dyn Fn(usize) -> SubscriptionConfig,
}

impl OwnerChoice {
    fn resolve(self, session: SessionId) -> Option<Owner> {
        match self {
            Self::None => None,
            Self::Connection(connection) => Some(Owner { session, connection }),
            Self::Unknown => Some(Owner { session: SessionId::new(1_000_000), connection: 0 }),
        }
    }
}

impl LifetimeAction {
    /// The operation that the node with this session sends.
    pub fn to_op(&self, shard: &Shard, session: SessionId, choices: &Choices<'_>) -> Op {
        let name = |index: usize| choices.subscriptions[index % choices.subscriptions.len()];

        let op = match *self {
            Self::Create { subscription, variant, owner, when_unused, expires_ms } => {
                let lifetime = Lifetime {
                    owner: owner.resolve(session),
                    delete_when_unused: when_unused,
                    expires_after: expires_ms.map(Duration::from_millis),
                };
                let config = SubscriptionConfig { lifetime, ..(choices.config)(variant) };
                return create_subscription(name(subscription), config);
            }
            Self::Delete { subscription, if_unused, if_empty, owner } => ShardOp::DeleteSubscription {
                subscription: sub(name(subscription)),
                conditions: DeleteConditions { if_unused, if_empty, owner: owner.resolve(session) },
            },
            Self::Renew { subscription } => {
                ShardOp::RenewSubscription { subscription: sub(name(subscription)) }
            }
            Self::Attach { number, subscription, mode, identity: token } => ShardOp::Attach {
                consumer: ConsumerId { session, number },
                subscription: sub(name(subscription)),
                credit: 2,
                priority: 0,
                identity: identity(token, 1),
                mode,
                held: Vec::new(),
            },
            Self::MakePassive { consumer } => {
                let consumer = choose_consumer(shard, session, consumer, ConsumerMode::Normal);
                ShardOp::MakePassive { consumer }
            }
            Self::Pull { consumer } => {
                ShardOp::Pull { consumer: choose_consumer(shard, session, consumer, ConsumerMode::Passive) }
            }
        };
        op.into()
    }
}

/// A consumer of the session that has this mode. Falls back to an arbitrary consumer number.
fn choose_consumer(shard: &Shard, session: SessionId, index: usize, mode: ConsumerMode) -> ConsumerId {
    let all = (1..4).flat_map(|node| shard.consumers_on_node(NodeId::new(node)));
    let matching: Vec<ConsumerView> =
        all.filter(|view| view.consumer.session == session && view.mode == mode).collect();

    match matching.get(index % matching.len().max(1)) {
        Some(view) => view.consumer,
        None => ConsumerId { session, number: index as u64 % 3 },
    }
}

pub fn any_lifetime_action() -> impl Strategy<Value = LifetimeAction> {
    let index = || 0usize..60;
    let owner = || {
        prop_oneof![
            8 => Just(OwnerChoice::None),
            4 => (0u64..2).prop_map(OwnerChoice::Connection),
            1 => Just(OwnerChoice::Unknown),
        ]
    };
    // Few values, so that a subscription is sometimes created again with the same settings.
    let expires_ms = prop_oneof![8 => Just(None), 8 => Just(Some(4_000)), 1 => Just(Some(0))];
    let variant = prop_oneof![Just(0usize), 0usize..48];
    let mode = prop_oneof![2 => Just(ConsumerMode::Passive), 1 => Just(ConsumerMode::Exclusive)];

    let create = (index(), variant, owner(), any::<bool>(), expires_ms).prop_map(
        |(subscription, variant, owner, when_unused, expires_ms)| LifetimeAction::Create {
            subscription,
            variant,
            owner,
            when_unused,
            expires_ms,
        },
    );
    let delete = (index(), any::<bool>(), any::<bool>(), owner()).prop_map(
        |(subscription, if_unused, if_empty, owner)| LifetimeAction::Delete {
            subscription,
            if_unused,
            if_empty,
            owner,
        },
    );
    let attach = (0u64..3, index(), mode, 0u8..3).prop_map(|(number, subscription, mode, identity)| {
        LifetimeAction::Attach { number, subscription, mode, identity }
    });

    prop_oneof![
        5 => create,
        1 => delete,
        1 => index().prop_map(|subscription| LifetimeAction::Renew { subscription }),
        4 => attach,
        2 => index().prop_map(|consumer| LifetimeAction::MakePassive { consumer }),
        9 => index().prop_map(|consumer| LifetimeAction::Pull { consumer }),
    ]
}
