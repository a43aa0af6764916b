//! The actions of a randomly generated scenario, and the strategies that generate them.

use crate::common::lifetime::{LifetimeAction, any_lifetime_action};
use proptest::prelude::*;
use quorate_machine::{AnnotationChange, Annotations, Verdict};

/// One action of a client, a node or the leader. Indexes are taken modulo the number of candidates.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Hello(u64),
    ExpireNode(usize),
    OpenClient(u64),
    CloseClient(usize),
    /// Producer, instance (0 for none), timeout in milliseconds.
    OpenProducer(usize, u8, u64),
    DeleteProducer(usize),
    /// Topic, retention as (age, bytes), and a number that selects the alternate topic and other settings.
    CreateTopic(usize, (Option<u64>, Option<u64>), usize),
    ConfigureTopic(usize, (Option<u64>, Option<u64>), usize),
    /// Source topic, target topic, filter.
    BindTopic(usize, usize, usize),
    UnbindTopic(usize, usize, usize),
    DeleteTopic(usize),
    /// Subscription, lease timeout in milliseconds, variant of the other settings.
    CreateSubscription(usize, u64, usize),
    /// Subscription, variant of the settings, bit mask of the settings to change.
    ConfigureSubscription(usize, usize, u16),
    DeleteSubscription(usize),
    /// Session, and its request.
    Lifetime(usize, LifetimeAction),
    /// Topic, subscription, filter, start offset.
    Bind(usize, usize, usize, Option<u64>),
    /// (count, n): the leader scans up to `count` offsets, of which every nth has the test header.
    Scan(u64, u64),
    /// The leader's last scan result is applied again.
    StaleScan,
    /// The leader compacts blocks. The `Prepare…` variants only read them, for a later `StaleCompact`.
    Compact,
    PrepareCompact,
    CompactSparse,
    PrepareSparse,
    StaleCompact,
    /// The leader moves about this many blocks of small entries. `PrepareMove` only reads them, for a later
    /// `StaleMove`.
    Move(u64),
    PrepareMove(u64),
    StaleMove,
    Unbind(usize, usize, usize),
    Purge(usize),
    PurgeBefore(usize, u64),
    Pause(usize),
    Resume(usize),
    /// Subscription, number of the first dead letter, count of further dead letters.
    Redrive(usize, u64, u64),
    RedriveToOrigin(usize, u64, u64),
    Discard(usize, u64, u64),
    DiscardQueued(usize, u64, u64),
    Cancel(usize, u64),
    /// Subscription, and (kind, number) of the target: the end, an offset, a time or a mark.
    Seek(usize, (u8, u64)),
    /// Subscription, and the name of the mark.
    Mark(usize, usize),
    DeleteMark(usize, usize),
    Close(u64),
    Open(u64),
    /// Topic, (subject, count) runs, and whether the publish is mandatory.
    Publish(usize, Vec<(usize, u32)>, bool),
    /// Session, and (topic, runs) publishes.
    PublishEach(usize, Vec<(usize, Vec<(usize, u32)>)>),
    /// Session, settlements as in `SettleHeld`, and (topic, runs) publishes.
    Commit(usize, Vec<(usize, usize, u64, Verdict)>, Vec<(usize, Vec<(usize, u32)>)>),
    /// Session, consumer number, subscription, (credit, priority), (identity or 0 for none, epoch).
    Attach(usize, u64, usize, (u32, i32), (u8, u64)),
    Detach(usize, u64),
    SetCredit(usize, u32),
    /// Settles part of an existing lease: consumer, lease, messages to skip, verdict.
    SettleHeld(usize, usize, u64, Verdict),
    /// Settles an arbitrary range, which may be stale: consumer, first, last, attempt, verdict.
    SettleAny(usize, u64, u64, u32, Verdict),
    /// Sends an earlier operation again.
    Retry(usize),
    AdvanceTime(u64),
}

pub(crate) fn verdict() -> impl Strategy<Value = Verdict> {
    prop_oneof![
        4 => Just(Verdict::Ack),
        2 => Just(Verdict::Nack),
        2 => Just(Verdict::Reject),
        1 => (0u32..9_000).prop_map(|delay_ms| Verdict::NackAfter { delay_ms }),
        1 => Just(Verdict::Extend),
        1 => Just(Verdict::Release),
    ]
}

pub(crate) fn any_action() -> impl Strategy<Value = Action> {
    let index = || 0..usize::MAX;
    let runs = || prop::collection::vec((index(), 1u32..6), 1..4);
    let dead_range = || prop_oneof![2 => Just((0u64, u64::MAX)), 1 => (0u64..20, 0u64..9)];
    let retention = || (prop::option::of(1u64..20_000), prop::option::of(1u64..400));
    prop_oneof![
        2 => (1u64..4).prop_map(Action::Hello),
        1 => index().prop_map(Action::ExpireNode),
        1 => (1_000u64..30_000).prop_map(Action::OpenClient),
        1 => index().prop_map(Action::CloseClient),
        3 => (index(), 0u8..4, 0u64..200_000).prop_map(|(p, who, ms)| Action::OpenProducer(p, who, ms)),
        1 => index().prop_map(Action::DeleteProducer),
        3 => (index(), retention(), index()).prop_map(|(t, retained, to)| Action::CreateTopic(t, retained, to)),
        2 => (index(), retention(), index()).prop_map(|(t, retained, to)| Action::ConfigureTopic(t, retained, to)),
        4 => (index(), index(), index()).prop_map(|(from, to, f)| Action::BindTopic(from, to, f)),
        1 => (index(), index(), index()).prop_map(|(from, to, f)| Action::UnbindTopic(from, to, f)),
        1 => index().prop_map(Action::DeleteTopic),
        5 => (index(), 1_000u64..20_000, index())
            .prop_map(|(s, lease, kind)| Action::CreateSubscription(s, lease, kind)),
        1 => index().prop_map(Action::DeleteSubscription),
        20 => (index(), any_lifetime_action()).prop_map(|(session, action)| Action::Lifetime(session, action)),
        5 => (index(), index(), index(), prop::option::of(0u64..12)).prop_map(|(t, s, f, start)| Action::Bind(t, s, f, start)),
        5 => (1u64..20, 1u64..4).prop_map(|(count, every)| Action::Scan(count, every)),
        1 => Just(Action::StaleScan),
        6 => Just(Action::Compact),
        2 => Just(Action::PrepareCompact),
        5 => Just(Action::CompactSparse),
        2 => Just(Action::PrepareSparse),
        4 => (index(), index(), any::<u16>()).prop_map(|(s, kind, mask)| Action::ConfigureSubscription(s, kind, mask)),
        2 => Just(Action::StaleCompact),
        6 => (2u64..20).prop_map(Action::Move),
        2 => (2u64..20).prop_map(Action::PrepareMove),
        2 => Just(Action::StaleMove),
        1 => (index(), index(), index()).prop_map(|(t, s, f)| Action::Unbind(t, s, f)),
        1 => index().prop_map(Action::Purge),
        1 => (index(), 0u64..30).prop_map(|(s, position)| Action::PurgeBefore(s, position)),
        1 => index().prop_map(Action::Pause),
        3 => index().prop_map(Action::Resume),
        1 => (index(), dead_range()).prop_map(|(s, (first, more))| Action::DiscardQueued(s, first, more)),
        4 => (index(), dead_range()).prop_map(|(s, (first, more))| Action::Redrive(s, first, more)),
        4 => (index(), dead_range()).prop_map(|(s, (first, more))| Action::RedriveToOrigin(s, first, more)),
        1 => (index(), dead_range()).prop_map(|(s, (first, more))| Action::Discard(s, first, more)),
        1 => (index(), 0u64..30).prop_map(|(t, offset)| Action::Cancel(t, offset)),
        3 => (index(), (0u8..4, 0u64..20)).prop_map(|(s, to)| Action::Seek(s, to)),
        2 => (index(), index()).prop_map(|(s, m)| Action::Mark(s, m)),
        1 => (index(), index()).prop_map(|(s, m)| Action::DeleteMark(s, m)),
        1 => (0u64..6).prop_map(Action::Close),
        1 => (0u64..6).prop_map(Action::Open),
        14 => (index(), runs(), prop::bool::weighted(0.2)).prop_map(|(t, runs, mandatory)| Action::Publish(t, runs, mandatory)),
        4 => (index(), prop::collection::vec((index(), runs()), 1..5)).prop_map(|(s, parts)| Action::PublishEach(s, parts)),
        6 => (index(), prop::collection::vec((index(), index(), 0u64..4, verdict()), 0..4), prop::collection::vec((index(), runs()), 0..3))
            .prop_map(|(s, held, parts)| Action::Commit(s, held, parts)),
        7 => (index(), 0u64..4, index(), (1u32..8, -1i32..2), (0u8..3, 0u64..4))
            .prop_map(|(c, n, s, credit, who)| Action::Attach(c, n, s, credit, who)),
        2 => (index(), 0u64..30).prop_map(|(c, written)| Action::Detach(c, written)),
        1 => (index(), 1u32..9).prop_map(|(c, credit)| Action::SetCredit(c, credit)),
        12 => (index(), index(), 0u64..4, verdict()).prop_map(|(c, lease, skip, v)| Action::SettleHeld(c, lease, skip, v)),
        2 => (index(), 0u64..40, 0u64..40, 1u32..4, verdict())
            .prop_map(|(c, first, last, attempt, v)| Action::SettleAny(c, first, last, attempt, v)),
        2 => index().prop_map(Action::Retry),
        2 => prop_oneof![6 => 0u64..15_000, 1 => 30_000u64..200_000].prop_map(Action::AdvanceTime),
    ]
}

/// Generates an entry that deletes everything and closes the shard. The close is refused if its revision is too old or
/// the deletions need more ticks.
pub(crate) fn clear() -> impl Strategy<Value = Vec<Action>> {
    let all =
        (0..3).flat_map(|i| [Action::DeleteSubscription(i), Action::ConfigureTopic(i, (None, None), 0)]);
    let all: Vec<Action> = all.chain((0..3).map(Action::DeleteTopic)).collect();
    (0u64..6).prop_map(move |revision| all.iter().cloned().chain([Action::Close(revision)]).collect())
}

/// The actions of each entry, the limit of transitions per entry (a low limit defers work to ticks), and the variant of
/// the first subscription's settings.
pub(crate) type Scenario = (Vec<Vec<Action>>, u32, usize);

pub(crate) fn scenarios() -> impl Strategy<Value = Scenario> {
    let entry = prop_oneof![30 => prop::collection::vec(any_action(), 1..5), 1 => clear()];
    let entries = prop::collection::vec(entry, 1..60);
    (entries, prop_oneof![Just(10_000u32), 1u32..8], 0usize..100)
}

/// Derives annotations from a number. A third of the numbers give none.
pub(crate) fn annotations(pick: usize) -> Annotations {
    (0..pick % 3).map(|key| (key.to_string(), pick.to_string())).collect()
}

/// Derives a change from a number. It sets or removes one of the keys that [`annotations`] uses.
pub(crate) fn annotation_changes(pick: usize) -> Vec<AnnotationChange> {
    let value = pick.is_multiple_of(3).then(|| pick.to_string());
    vec![AnnotationChange { key: (pick % 2).to_string(), value }]
}
