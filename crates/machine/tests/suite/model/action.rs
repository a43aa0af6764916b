//! The actions of a model test case, and the strategies that generate them.
//!
//! Topics, subscriptions, subjects, filters, marks and producers are given as indexes, which `pair.rs` takes modulo the
//! number of names.

use crate::common::lifetime::{LifetimeAction, any_lifetime_action};
use proptest::prelude::*;
use quorate_machine::{DeadLetterRange, KeyHash, LeaseRange, MessageOptions, Settlement, Verdict};
use quorate_types::Millis;

#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// Topic, (subject, count) runs, and whether the publish is mandatory.
    Publish(usize, Vec<(usize, u32)>, bool),
    /// A publish with message options, some of them invalid.
    PublishWith(usize, Vec<(usize, u32, MessageOptions)>),
    /// A commit of held leases and of single (topic, subject, options) messages.
    CommitWith(Vec<LeaseChoice>, Vec<(usize, usize, MessageOptions)>),
    Cancel(usize, u64),
    PublishEach(Vec<(usize, Vec<(usize, u32)>)>),
    /// A commit of held leases and of (topic, runs) publishes.
    Commit(Vec<LeaseChoice>, Vec<(usize, Vec<(usize, u32)>)>),
    /// Topic, and its alternate topic.
    CreateTopic(usize, usize),
    ConfigureTopic(usize, usize),
    /// Source topic, target topic, filter.
    BindTopic(usize, usize, usize),
    UnbindTopic(usize, usize, usize),
    /// Topic, and whether it is deleted only if it is unused.
    DeleteTopic(usize, bool),
    /// Subscription, and the variant of its settings.
    CreateSubscription(usize, usize),
    DeleteSubscription(usize),
    Lifetime(LifetimeAction),
    /// Topic, subscription, filter, start offset.
    Bind(usize, usize, usize, Option<u64>),
    /// The leader scans up to this many offsets.
    Scan(u64),
    /// The leader compacts the blocks that are worth compacting.
    Compact,
    /// The leader moves about this many blocks of small entries.
    Move(u64),
    Unbind(usize, usize, usize),
    /// Consumer number, subscription, (credit, priority), (identity or 0 for none, epoch).
    Attach(u64, usize, (u32, i32), (u8, u64), Vec<LeaseRange>),
    Credit(u64, u32),
    Detach(u64, u64),
    Settle(u64, Vec<Settlement>),
    /// Settles part of an existing lease.
    SettleHeld(LeaseChoice),
    Purge(usize),
    /// Subscription, and the first position that stays.
    PurgeBefore(usize, u64),
    Pause(usize),
    Resume(usize),
    /// Subscription, and ranges of its dead letters.
    Redrive(usize, Vec<DeadLetterRange>),
    RedriveToOrigin(usize, Vec<DeadLetterRange>),
    Discard(usize, Vec<DeadLetterRange>),
    DiscardQueued(usize, Vec<DeadLetterRange>),
    /// Subscription, and the target.
    Seek(usize, SeekChoice),
    /// Subscription, and the name of the mark.
    Mark(usize, usize),
    DeleteMark(usize, usize),
    Close(u64),
    Open(u64),
    /// Deletes everything, so that the shard can be closed.
    Clear,
    /// Producer, instance (0 for none), timeout in milliseconds.
    OpenProducer(usize, u8, u64),
    /// Producer, its session (0 is the newest), and the request that it sends.
    Produce(usize, usize, Box<Action>),
    DeleteProducer(usize),
    RestartNode,
    Tick(u64),
}

/// The target of a seek.
#[derive(Clone, Debug)]
pub(crate) enum SeekChoice {
    Latest,
    Offset(u64),
    /// This many milliseconds ago.
    Ago(u64),
    Mark(usize),
}

/// A settlement that is derived from an existing lease.
#[derive(Clone, Debug)]
pub(crate) struct LeaseChoice {
    pub(crate) consumer: usize,
    pub(crate) lease: usize,
    /// Number of messages to leave out at the start of the lease.
    pub(crate) skip: u64,
    /// Number of positions to include after the end of the lease.
    pub(crate) beyond: u64,
    /// Whether the settlement names the lease's attempt.
    pub(crate) correct_attempt: bool,
    pub(crate) verdict: Verdict,
}

fn options() -> impl Strategy<Value = MessageOptions> {
    let key = prop_oneof![2 => Just(KeyHash::NONE), 5 => (0u8..2).prop_map(|key| KeyHash::of(&[key]))];
    let priority = prop_oneof![20 => 0u8..10, 1 => Just(u8::MAX)];
    let ttl = prop_oneof![3 => Just(0u64), 2 => 1u64..12_000];
    let times = prop_oneof![4 => Just((0u64, 0u64)), 1 => (0u64..20_000, 0u64..4_000)];
    let id = prop_oneof![2 => Just(KeyHash::NONE), 1 => (0u8..3).prop_map(|id| KeyHash::of(&[id]))];
    (key, id, priority, ttl, times).prop_map(|(key, message_id, priority, ttl_ms, (at, delay_ms))| {
        MessageOptions {
            tombstone: false,
            key,
            message_id,
            priority,
            ttl_ms,
            deliver_at: Millis::new(at),
            delay_ms,
        }
    })
}

/// Generates the range of all dead letters, or a few ranges that may be out of order.
fn dead_letter_ranges() -> impl Strategy<Value = Vec<DeadLetterRange>> {
    let range = (0u64..12, 0u64..5).prop_map(|(first, more)| DeadLetterRange { first, last: first + more });
    prop_oneof![3 => Just(vec![DeadLetterRange::ALL]), 2 => prop::collection::vec(range, 0..3)]
}

pub(crate) fn any_action() -> impl Strategy<Value = Action> {
    let n = || 0usize..60;
    let runs = move || prop::collection::vec((n(), 1u32..4), 1..4);
    let consumer_number = || 0u64..3;
    let number_or_max = |max: u64| prop_oneof![9 => 0..max, 1 => Just(u64::MAX)];
    let verdict = || {
        let delay = prop_oneof![2 => Just(0u32), 4 => 1u32..4_000, 1 => Just(u32::MAX)];
        prop_oneof![
            3 => Just(Verdict::Ack),
            3 => Just(Verdict::Nack),
            2 => Just(Verdict::Reject),
            2 => delay.prop_map(|delay_ms| Verdict::NackAfter { delay_ms }),
            1 => Just(Verdict::Extend),
            1 => Just(Verdict::Release),
        ]
    };
    let beyond = prop_oneof![3 => Just(0u64), 1 => 1u64..6];
    let held = (n(), n(), 0u64..4, beyond, prop::bool::weighted(0.9), verdict()).prop_map(
        |(consumer, lease, skip, beyond, correct_attempt, verdict)| LeaseChoice {
            consumer,
            lease,
            skip,
            beyond,
            correct_attempt,
            verdict,
        },
    );
    let held = held.boxed();
    let attempt = prop_oneof![8 => Just(1u32), 4 => Just(2), 1 => Just(3), 1 => Just(0), 1 => Just(u32::MAX)];
    let settlement =
        (0u64..30, number_or_max(12), attempt, verdict()).prop_map(|(first, more, attempt, verdict)| {
            Settlement { first, last: first.saturating_add(more), attempt, verdict }
        });
    let credit = || prop_oneof![8 => 1u32..7, 1 => Just(10_000), 1 => Just(0), 1 => Just(u32::MAX)];
    let to = prop_oneof![
        1 => Just(SeekChoice::Latest),
        4 => (0u64..30).prop_map(SeekChoice::Offset),
        2 => (0u64..6_000).prop_map(SeekChoice::Ago),
        4 => n().prop_map(SeekChoice::Mark),
    ];
    let publish = prop_oneof![
        (n(), runs()).prop_map(|(t, runs)| Action::Publish(t, runs, false)),
        (n(), runs()).prop_map(|(t, runs)| Action::PublishEach(vec![(t, runs)])),
        prop::collection::vec(held.clone(), 0..4).prop_map(|held| Action::Commit(held, Vec::new())),
    ];
    prop_oneof![
        3 => (n(), 0u8..4, 0u64..200_000).prop_map(|(p, who, ms)| Action::OpenProducer(p, who, ms)),
        6 => (n(), prop_oneof![3 => Just(0usize), 1 => 1usize..3], publish)
            .prop_map(|(p, back, what)| Action::Produce(p, back, Box::new(what))),
        1 => n().prop_map(Action::DeleteProducer),
        10 => (n(), runs(), prop::bool::weighted(0.2)).prop_map(|(t, runs, mandatory)| Action::Publish(t, runs, mandatory)),
        14 => (n(), prop::collection::vec((n(), 1u32..4, options()), 1..5))
            .prop_map(|(t, runs)| Action::PublishWith(t, runs)),
        8 => (n(), n(), options()).prop_map(|(t, s, options)| Action::PublishWith(t, vec![(s, 1, options)])),
        8 => (prop::collection::vec(held.clone(), 0..2), prop::collection::vec((n(), n(), options()), 1..4))
            .prop_map(|(held, messages)| Action::CommitWith(held, messages)),
        2 => (n(), 0u64..20).prop_map(|(t, offset)| Action::Cancel(t, offset)),
        4 => prop::collection::vec((n(), runs()), 1..5).prop_map(Action::PublishEach),
        8 => (prop::collection::vec(held.clone(), 0..4), prop::collection::vec((n(), runs()), 0..3))
            .prop_map(|(held, parts)| Action::Commit(held, parts)),
        3 => (n(), n()).prop_map(|(t, to)| Action::CreateTopic(t, to)),
        2 => (n(), n()).prop_map(|(t, to)| Action::ConfigureTopic(t, to)),
        4 => (n(), n(), n()).prop_map(|(from, to, f)| Action::BindTopic(from, to, f)),
        1 => (n(), n(), n()).prop_map(|(from, to, f)| Action::UnbindTopic(from, to, f)),
        2 => (n(), any::<bool>()).prop_map(|(t, if_unused)| Action::DeleteTopic(t, if_unused)),
        3 => (n(), 0usize..48).prop_map(|(s, kind)| Action::CreateSubscription(s, kind)),
        1 => n().prop_map(Action::DeleteSubscription),
        20 => any_lifetime_action().prop_map(Action::Lifetime),
        3 => (n(), n(), n(), prop::option::of(0u64..20)).prop_map(|(t, s, f, start)| Action::Bind(t, s, f, start)),
        3 => (1u64..12).prop_map(Action::Scan),
        3 => Just(Action::Compact),
        6 => (2u64..20).prop_map(Action::Move),
        1 => (n(), n(), n()).prop_map(|(t, s, f)| Action::Unbind(t, s, f)),
        6 => (consumer_number(), n(), (credit(), -1i32..2), (0u8..3, 0u64..3), held_leases())
            .prop_map(|(c, s, credit, identity, held)| Action::Attach(c, s, credit, identity, held)),
        2 => (consumer_number(), credit()).prop_map(|(c, credit)| Action::Credit(c, credit)),
        3 => (consumer_number(), number_or_max(12)).prop_map(|(c, written)| Action::Detach(c, written)),
        12 => (consumer_number(), prop::collection::vec(settlement, 1..4)).prop_map(|(c, list)| Action::Settle(c, list)),
        16 => held.prop_map(Action::SettleHeld),
        1 => n().prop_map(Action::Purge),
        2 => (n(), number_or_max(12)).prop_map(|(s, position)| Action::PurgeBefore(s, position)),
        1 => n().prop_map(Action::Pause),
        4 => n().prop_map(Action::Resume),
        2 => (n(), dead_letter_ranges()).prop_map(|(s, letters)| Action::DiscardQueued(s, letters)),
        4 => (n(), dead_letter_ranges()).prop_map(|(s, letters)| Action::Redrive(s, letters)),
        4 => (n(), dead_letter_ranges()).prop_map(|(s, letters)| Action::RedriveToOrigin(s, letters)),
        2 => (n(), dead_letter_ranges()).prop_map(|(s, letters)| Action::Discard(s, letters)),
        4 => (n(), to).prop_map(|(s, to)| Action::Seek(s, to)),
        3 => (n(), n()).prop_map(|(s, m)| Action::Mark(s, m)),
        1 => (n(), n()).prop_map(|(s, m)| Action::DeleteMark(s, m)),
        2 => (0u64..6).prop_map(Action::Close),
        1 => (0u64..6).prop_map(Action::Open),
        1 => Just(Action::Clear),
        1 => Just(Action::RestartNode),
        2 => prop_oneof![4 => 0u64..6_000, 1 => 30_000u64..200_000].prop_map(Action::Tick),
    ]
}

/// The leases that an attaching consumer claims. It has only some of them, and the ranges can overlap.
fn held_leases() -> impl Strategy<Value = Vec<LeaseRange>> {
    let range = (0u64..12, 0u64..30, 1u32..3);
    let range = range.prop_map(|(first, more, attempt)| LeaseRange { first, last: first + more, attempt });
    proptest::collection::vec(range, 0..3)
}
