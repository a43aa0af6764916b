//! The strategy that generates actions, with one table of weights for each routing key.

use super::messages::{plain_publication, publication_with_options, scanned_message, single_message};
use super::{
    Action, ConsumerChoice, LeaseChoice, Names, NewConsumer, OwnerChoice, RewriteKind, SeekChoice, Sender,
    settings,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::Union;
use quorate_machine::{ConsumerIdentity, ConsumerMode, DeadLetterRange, LeaseRange, Settlement, Verdict};
use quorate_topology::Settings;
use std::ops::Range;

/// Strategies with their weights. The weights of all tables have the same unit.
type Table = Vec<(u32, BoxedStrategy<Action>)>;

/// Builds a [`Table`] with the syntax of `prop_oneof!`.
macro_rules! table {
    ($($weight:literal => $strategy:expr,)*) => {
        vec![$(($weight, $strategy.boxed())),*]
    };
}

pub(crate) fn any_action(names: &'static Names) -> impl Strategy<Value = Action> {
    let tables = [
        session_actions(names),
        publisher_actions(names),
        consumer_actions(names),
        topic_actions(names),
        queue_actions(names),
        backlog_actions(names),
        leader_actions(names),
    ];

    Union::new_weighted(tables.concat())
}

/// The actions that empty a virtual host, so that it can be closed. Random actions would hardly ever do that.
pub(crate) fn delete_everything(names: &Names) -> Vec<Action> {
    let queues = names.queues.iter().copied().map(Action::delete_queue);
    let topics = names.topics.iter().map(|&topic| Action::DeleteTopic { topic, if_unused: false });

    queues.chain(topics).collect()
}

/// Generates a verdict that the state machine accepts.
pub(crate) fn valid_verdict() -> impl Strategy<Value = Verdict> {
    let delay_ms = prop_oneof![1 => Just(0), 3 => mostly(1u32..4_000, 4_000..9_000)];

    prop_oneof![
        7 => Just(Verdict::Ack),
        5 => Just(Verdict::Nack),
        4 => Just(Verdict::Reject),
        3 => delay_ms.prop_map(|delay_ms| Verdict::NackAfter { delay_ms }),
        2 => Just(Verdict::Extend),
        2 => Just(Verdict::Release),
        2 => Just(Verdict::Return),
    ]
}

/// Generates three of four values from `usual`, and the others from `rare`.
pub(super) fn mostly<S: Strategy>(usual: S, rare: S) -> impl Strategy<Value = S::Value> {
    prop_oneof![3 => usual, 1 => rare]
}

fn session_actions(names: &'static Names) -> Table {
    let elapsed_ms = prop_oneof![3 => 0u64..6_000, 2 => 0u64..15_000, 1 => 30_000u64..200_000];

    table![
        3 => elapsed_ms.prop_map(|ms| Action::AdvanceTime { ms }),
        3 => (1u64..4).prop_map(|node_id| Action::StartNode { node_id }),
        1 => index().prop_map(|node| Action::ExpireNode { node }),
        2 => (index(), option::of(0u64..9), proptest::bool::weighted(0.2))
            .prop_map(|(node, missed_entries, has_exited)| Action::SetNodeFailure { node, missed_entries, has_exited }),
        1 => (1_000u64..30_000).prop_map(|timeout_ms| Action::OpenClient { timeout_ms }),
        1 => (0u64..8).prop_map(|session_id| Action::CloseClient { session_id }),
        4 => (select(names.producers), 0u8..4, 0u64..200_000)
            .prop_map(|(producer, instance, timeout_ms)| Action::OpenProducer { producer, instance, timeout_ms }),
        1 => select(names.producers).prop_map(|producer| Action::DeleteProducer { producer }),
        2 => (0usize..1_000).prop_map(|operation| Action::Retry { operation }),
        2 => (0u64..6).prop_map(|revision| Action::Close { revision }),
        1 => (0u64..2).prop_map(|revision| Action::CloseForRestore { revision }),
        1 => (0u64..6).prop_map(|revision| Action::Open { revision }),
    ]
}

fn publisher_actions(names: &'static Names) -> Table {
    let publish = |(sender, publications)| Action::Publish { sender, publications };
    let commit = |(sender, leases, publications, must_store)| Action::Commit {
        sender,
        leases,
        publications,
        must_store,
    };
    let must_store = prop::bool::weighted(0.3);

    table![
        10 => (sender(), vec(plain_publication(names, 0.2), 1)).prop_map(publish),
        13 => (sender(), vec(publication_with_options(names), 1)).prop_map(publish),
        7 => (sender(), vec(single_message(names), 1)).prop_map(publish),
        5 => (sender(), vec(plain_publication(names, 0.0), 1..5)).prop_map(publish),
        9 => (sender(), vec(lease(), 0..4), vec(plain_publication(names, 0.0), 0..3), must_store).prop_map(commit),
        7 => (sender(), vec(lease(), 0..2), vec(single_message(names), 1..4), must_store).prop_map(commit),
    ]
}

fn consumer_actions(names: &'static Names) -> Table {
    let attach = |(node, queue, consumer)| Action::Attach { node, queue, consumer };

    table![
        8 => (index(), select(names.queues), normal_consumer()).prop_map(attach),
        4 => (index(), select(names.queues), passive_or_exclusive_consumer()).prop_map(attach),
        2 => (index(), index()).prop_map(|(node, consumer)| Action::MakePassive { node, consumer }),
        9 => (index(), index()).prop_map(|(node, consumer)| Action::Pull { node, consumer }),
        2 => (consumer(), credit()).prop_map(|(consumer, credit)| Action::SetCredit { consumer, credit }),
        3 => (consumer(), position()).prop_map(|(consumer, sent)| Action::ReportSent { consumer, sent }),
        2 => (consumer(), any::<bool>())
            .prop_map(|(consumer, takes_bursts)| Action::ResizeWindow { consumer, takes_bursts }),
        3 => (consumer(), position()).prop_map(|(consumer, written)| Action::Detach { consumer, written }),
        9 => (consumer(), vec(settlement(), 1..4))
            .prop_map(|(consumer, settlements)| Action::Settle { consumer, settlements }),
        17 => lease().prop_map(|lease| Action::SettleHeld { lease }),
    ]
}

fn topic_actions(names: &'static Names) -> Table {
    let topic = || select(names.topics);

    table![
        4 => (topic(), settings::topic_config(names), settings::annotations())
            .prop_map(|(topic, config, annotations)| Action::CreateTopic { topic, config, annotations }),
        2 => (topic(), settings::topic_config(names))
            .prop_map(|(topic, config)| Action::ConfigureTopic { topic, config }),
        2 => (topic(), any::<bool>()).prop_map(|(topic, if_unused)| Action::DeleteTopic { topic, if_unused }),
        5 => (topic(), topic(), vec(select(names.filters), 1..3))
            .prop_map(|(from, to, filters)| Action::BindTopic { from, to, filters }),
        1 => (topic(), topic(), select(names.filters))
            .prop_map(|(from, to, filter)| Action::UnbindTopic { from, to, filter }),
    ]
}

fn queue_actions(names: &'static Names) -> Table {
    let queue = || select(names.queues);

    table![
        6 => create_queue(names),
        5 => create_short_lived_queue(names),
        5 => (queue(), settings::queue_changes(names)).prop_map(|(queue, changes)| Action::ConfigureQueue { queue, changes }),
        1 => queue().prop_map(Action::delete_queue),
        1 => delete_queue_with_conditions(names),
        1 => queue().prop_map(|queue| Action::RenewQueue { queue }),
        5 => bind(names),
        1 => (select(names.topics), queue(), select(names.filters))
            .prop_map(|(topic, queue, filter)| Action::Unbind { topic, queue, filter }),
        1 => queue().prop_map(|queue| Action::SetPaused { queue, paused: true }),
        4 => queue().prop_map(|queue| Action::SetPaused { queue, paused: false }),
    ]
}

fn backlog_actions(names: &'static Names) -> Table {
    let queue = || select(names.queues);
    let dead_letters = || (queue(), dead_letter_ranges());

    table![
        4 => (queue(), option::of(position()))
            .prop_map(|(queue, before)| Action::Purge { queue, before }),
        4 => dead_letters().prop_map(|(queue, ranges)| Action::Redrive { queue, ranges }),
        4 => dead_letters().prop_map(|(queue, ranges)| Action::RedriveToOrigin { queue, ranges }),
        2 => dead_letters().prop_map(|(queue, ranges)| Action::Discard { queue, ranges }),
        2 => dead_letters().prop_map(|(queue, ranges)| Action::DiscardQueued { queue, ranges }),
        2 => (select(names.topics), offset()).prop_map(|(topic, offset)| Action::Cancel { topic, offset }),
        4 => (queue(), seek_target()).prop_map(|(queue, to)| Action::Seek { queue, to }),
    ]
}

fn leader_actions(names: &'static Names) -> Table {
    table![
        5 => (mostly(1u64..12, 12..20), vec(scanned_message(names), 1..4))
            .prop_map(|(count, messages)| Action::Scan { count, messages }),
        1 => Just(Action::StaleScan),
        16 => (1u64..12, vec(scanned_message(names), 1..4))
            .prop_map(|(count, messages)| Action::MoveDeadLetters { count, messages }),
        1 => Just(Action::StaleDeadLetters),
        19 => rewrite_kind().prop_map(|kind| Action::Rewrite { kind }),
        7 => rewrite_kind().prop_map(|kind| Action::PrepareRewrite { kind }),
        2 => Just(Action::StaleCompaction),
        2 => Just(Action::StaleMove),
    ]
}

prop_compose! {
    fn create_queue(names: &'static Names)(
        queue in select(names.queues),
        config in settings::queue_config(names),
        create_topic in any::<bool>(),
        annotations in settings::annotations(),
    ) -> Action {
        let owner = OwnerChoice::None;
        Action::CreateQueue { node: 0, queue, config: Box::new(config), owner, create_topic, annotations }
    }
}

prop_compose! {
    fn create_short_lived_queue(names: &'static Names)(
        node in index(),
        queue in select(names.queues),
        config in settings::short_lived_queue_config(names),
        owner in owner(),
    ) -> Action {
        let annotations = Settings::new();
        Action::CreateQueue { node, queue, config: Box::new(config), owner, create_topic: false, annotations }
    }
}

prop_compose! {
    fn delete_queue_with_conditions(names: &'static Names)(
        node in index(),
        queue in select(names.queues),
        if_unused in any::<bool>(),
        if_empty in any::<bool>(),
        owner in owner(),
    ) -> Action {
        Action::DeleteQueue { node, queue, if_unused, if_empty, owner }
    }
}

prop_compose! {
    fn bind(names: &'static Names)(
        topic in select(names.topics),
        queue in select(names.queues),
        filter in select(names.filters),
        start_offset in option::of(mostly(0u64..12, 12..20)),
        create_topic in prop::bool::weighted(0.2),
    ) -> Action {
        Action::Bind { topic, queue, filter, start_offset, create_topic }
    }
}

prop_compose! {
    fn normal_consumer()(
        number in consumer_number(),
        credit in credit(),
        priority in -1i32..2,
        identity in 0u8..3,
        epoch in prop_oneof![4 => 0u64..4, 1 => Just(ConsumerIdentity::LAST_EPOCH)],
        held in vec(claimed_lease(), 0..3),
    ) -> NewConsumer {
        NewConsumer { number, credit, priority, identity, epoch, mode: ConsumerMode::Normal, held }
    }
}

prop_compose! {
    fn passive_or_exclusive_consumer()(
        number in consumer_number(),
        identity in 0u8..3,
        mode in prop_oneof![2 => Just(ConsumerMode::Passive), 1 => Just(ConsumerMode::Exclusive)],
    ) -> NewConsumer {
        NewConsumer { number, credit: 2, identity, epoch: 1, mode, ..NewConsumer::default() }
    }
}

prop_compose! {
    fn claimed_lease()(first in 0u64..12, more in 0u64..30, attempt in 1u32..3) -> LeaseRange {
        LeaseRange { first, last: first + more, attempt }
    }
}

prop_compose! {
    fn lease()(
        consumer in index(),
        lease in index(),
        skip in 0u64..4,
        beyond in prop_oneof![4 => Just(0), 1 => 1u64..6],
        correct_attempt in prop::bool::weighted(0.92),
        verdict in verdict(),
        failure in failure(),
    ) -> LeaseChoice {
        LeaseChoice { consumer, lease, skip, beyond, correct_attempt, verdict, failure }
    }
}

prop_compose! {
    fn settlement()(
        start in mostly(0u64..20, 20..40),
        more in position(),
        is_reversed in prop::bool::weighted(0.08),
        attempt in prop_oneof![8 => Just(1), 4 => Just(2), 1 => Just(3), 1 => Just(0), 1 => Just(u32::MAX)],
        verdict in verdict(),
        failure in failure(),
    ) -> Settlement {
        let end = start.saturating_add(more);
        let failure = failure.parse().ok();

        if is_reversed {
            Settlement { first: end, last: start, attempt, verdict, failure }
        } else {
            Settlement { first: start, last: end, attempt, verdict, failure }
        }
    }
}

/// Generates few different failure texts, so that neighbouring dead letters often have the same.
fn failure() -> impl Strategy<Value = &'static str> {
    select(vec!["", "timeout", "out of stock"])
}

/// Generates a verdict whose delay is sometimes too long.
fn verdict() -> impl Strategy<Value = Verdict> {
    prop_oneof![40 => valid_verdict(), 1 => Just(Verdict::NackAfter { delay_ms: u32::MAX })]
}

/// The range ends at a multiple of 1 to 6, so that each of a few candidates is equally likely.
fn index() -> Range<usize> {
    0..60
}

fn offset() -> impl Strategy<Value = u64> {
    mostly(0u64..20, 20..30)
}

fn position() -> impl Strategy<Value = u64> {
    prop_oneof![7 => 0u64..12, 2 => 12u64..30, 1 => Just(u64::MAX)]
}

/// Generates a credit that is usually small, and sometimes invalid.
fn credit() -> impl Strategy<Value = u32> {
    prop_oneof![12 => 1u32..9, 1 => Just(10_000), 1 => Just(0), 1 => Just(u32::MAX)]
}

fn consumer_number() -> Range<u64> {
    0..4
}

fn consumer() -> impl Strategy<Value = ConsumerChoice> {
    prop_oneof![
        index().prop_map(ConsumerChoice::Attached),
        consumer_number().prop_map(ConsumerChoice::Number)
    ]
}

fn sender() -> impl Strategy<Value = Sender> {
    prop_oneof![
        7 => index().prop_map(Sender::Node),
        2 => Just(Sender::Producer(0)),
        1 => (1usize..4).prop_map(Sender::Producer),
    ]
}

fn owner() -> impl Strategy<Value = OwnerChoice> {
    prop_oneof![
        8 => Just(OwnerChoice::None),
        4 => (0u64..2).prop_map(OwnerChoice::Connection),
        1 => Just(OwnerChoice::Unknown),
    ]
}

fn seek_target() -> impl Strategy<Value = SeekChoice> {
    prop_oneof![
        2 => Just(SeekChoice::Latest),
        4 => offset().prop_map(SeekChoice::Offset),
        3 => (0u64..6_000).prop_map(SeekChoice::MillisAgo),
    ]
}

/// Generates the range of all dead letters, or a few ranges that may be out of order.
fn dead_letter_ranges() -> impl Strategy<Value = Vec<DeadLetterRange>> {
    let range = (mostly(0u64..12, 12..20), mostly(0u64..5, 5..9))
        .prop_map(|(first, more)| DeadLetterRange { first, last: first + more });

    prop_oneof![3 => Just(vec![DeadLetterRange::ALL]), 2 => vec(range, 0..3)]
}

fn rewrite_kind() -> impl Strategy<Value = RewriteKind> {
    prop_oneof![
        6 => Just(RewriteKind::Compaction),
        5 => Just(RewriteKind::SparseCompaction),
        7 => (2u64..20).prop_map(|blocks_max| RewriteKind::Move { blocks_max }),
    ]
}
