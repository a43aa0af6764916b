//! What every test of this crate drives, and the operations it drives it with.
#![allow(dead_code, unreachable_pub, missing_docs, reason = "each test binary uses its part")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod driver;

pub use driver::{Driver, Step};

use bytes::{Bytes, BytesMut};
use quorate_machine::block;
use quorate_machine::{
    Answer, Backoff, BlockSlice, Commit, CommitSettle, CompactedBlock, ConfigureMode, ConsumerIdentity,
    Effect, Envelope, GatheredBlock, KeptRun, KeyHash, LeaseRun, LooseBlock, Match, MessageOptions,
    NodeRecord, Op, Origin, Publish, PublishRun, Publishes, Reply, Scan, ScatteredBlocks, SparseSearch,
    Start, SubscriptionConfig, TopicConfig,
};
use quorate_types::{
    ConsumerId, Filter, GroupId, HeaderMatch, Incarnation, MarkName, MatchRule, Millis, NodeId, ProducerName,
    Reason, Selector, SessionId, Subject, SubscriptionName, TopicName,
};
use std::time::Duration;

/// The group of the shard under test.
pub const SHARD: GroupId = GroupId::new(1);

/// Bytes of every message.
pub const BODY: &[u8] = b"0123456789";

/// A node under its usual addresses.
pub fn record(node: u64, incarnation: u64) -> NodeRecord {
    NodeRecord {
        node: NodeId::new(node),
        incarnation: Incarnation::new(incarnation),
        peer_address: format!("node{node}:7001"),
        client_address: format!("node{node}:7000"),
    }
}

/// Attaches a consumer without an identity.
pub fn attach(consumer: ConsumerId, subscription: &str, credit: u32) -> Op {
    Op::Attach { consumer, subscription: sub(subscription), credit, priority: 0, identity: None }
}

/// An identity of a few; 0 is none.
pub fn identity(who: u8, epoch: u64) -> Option<ConsumerIdentity> {
    (who > 0).then_some(ConsumerIdentity { token: [who; ConsumerIdentity::TOKEN_BYTES], epoch })
}

/// Opens a producer as one of a few instances; 0 is none.
pub fn open_producer(name: &str, instance: u8, ms: u64) -> Op {
    let instance = (instance > 0).then_some([instance; 16]);
    Op::OpenProducer {
        producer: producer(name),
        instance,
        timeout: Duration::from_millis(ms),
        owner: KeyHash::NONE,
    }
}

pub fn producer(name: &str) -> ProducerName {
    ProducerName::parse(name).unwrap()
}

pub fn opened(reply: &Reply) -> SessionId {
    match reply {
        Ok(Answer::SessionOpened { session }) => *session,
        other => panic!("no session: {other:?}"),
    }
}

pub fn topic(name: &str) -> TopicName {
    TopicName::parse(name).unwrap()
}

pub fn sub(name: &str) -> SubscriptionName {
    SubscriptionName::parse(name).unwrap()
}

pub fn mark(name: &str) -> MarkName {
    MarkName::parse(name).unwrap()
}

pub fn create_topic(name: &str, config: TopicConfig) -> Op {
    Op::CreateTopic { topic: topic(name), config }
}

/// Replaces all settings, even if that deletes messages.
pub fn configure_topic(topic: TopicName, config: TopicConfig) -> Op {
    Op::ConfigureTopic { topic, settings: config.into_settings(), mode: ConfigureMode::AllowDeletion }
}

/// The default settings, except that a failed message is ready again at once.
pub fn without_backoff() -> SubscriptionConfig {
    SubscriptionConfig { backoff: Backoff::None, ..SubscriptionConfig::default() }
}

pub fn create_subscription(name: &str, config: SubscriptionConfig) -> Op {
    Op::CreateSubscription { subscription: sub(name), config, create_topic: false }
}

pub fn bind(topic_name: &str, subscription: &str, filter: &str) -> Op {
    bind_from(topic_name, subscription, &[filter], Start::Latest)
}

pub fn bind_from(topic_name: &str, subscription: &str, filters: &[&str], start: Start) -> Op {
    Op::Bind {
        topic: topic(topic_name),
        subscription: sub(subscription),
        selectors: filters.iter().map(|filter| selector(filter)).collect(),
        start,
        create_topic: false,
    }
}

/// A filter, perhaps with headers: `a.*{all:k=v&j=w}` or `#{any:k=v}`.
pub fn selector(text: &str) -> Selector {
    let (filter, headers) = text.split_once('{').unwrap_or((text, ""));
    let filter = Filter::parse(filter).unwrap();
    let Some((rule, pairs)) = headers.strip_suffix('}').and_then(|headers| headers.split_once(':')) else {
        return filter.into();
    };
    let rule = if rule == "any" { MatchRule::Any } else { MatchRule::All };
    let pair = |(name, value): (&str, &str)| (name.to_owned(), Bytes::copy_from_slice(value.as_bytes()));
    let pairs = pairs.split('&').filter_map(|pair| pair.split_once('='));
    Selector { filter, headers: Some(HeaderMatch::new(rule, pairs.map(pair)).unwrap()) }
}

/// What a leader finds who looks through at most `count` offsets, by the subject of each. Messages have no headers.
pub fn routed<'a>(scan: &Scan, count: u64, subject: impl Fn(u64) -> &'a str) -> Op {
    found(scan, count, |offset| (subject(offset), None, MessageOptions::default()))
}

/// As [`routed`], by the subject, the one header and the options of each.
pub fn found<'a>(
    scan: &Scan,
    count: u64,
    message: impl Fn(u64) -> (&'a str, Option<(&'a str, &'a str)>, MessageOptions),
) -> Op {
    let to = scan.to.min(scan.from.saturating_add(count.max(1)));
    let found = |offset| {
        let (subject, header, options) = message(offset);
        let headers = || header.iter().map(|(name, value)| (*name, value.as_bytes()));
        let wanted = scan.selectors.iter().any(|selector| selector.matches(subject, headers()));
        wanted.then_some(Match { offset, count: 1, options })
    };
    let matches = (scan.from..to).filter_map(found).collect();
    let Scan { topic, subscription, version, from, .. } = *scan;
    Op::Route { topic, subscription, version, from, to, matches }
}

/// What a leader proposes that has read what is needed of blocks for which tombstones wait, or else of loose ones; `None` when there
/// are none.
pub fn compacted(driver: &Driver) -> Option<Step> {
    let stale = driver.state().stale_blocks(64, Millis::new(driver.time));
    let loose = || driver.state().loose_blocks(None, 64, driver.machine.now()).0;
    copied(driver, if stale.is_empty() { loose() } else { stale })
}

/// The leader's proposal after a search for sparse entries; `None` if there are none.
pub fn compacted_sparse(driver: &Driver) -> Option<Step> {
    let now = driver.machine.now();
    let mut search = SparseSearch::new(now, 1);
    copied(driver, std::iter::from_fn(|| search.step(driver.state(), 2, now)).flatten().collect())
}

fn copied(driver: &Driver, loose: Vec<LooseBlock>) -> Option<Step> {
    let mut fragments = BytesMut::new();
    let mut blocks = Vec::new();
    for LooseBlock { topic, first, index, unsettled, slices, .. } in loose {
        let (_, batch) = &driver.log[usize::try_from(index).unwrap()];
        let mut run = |slice: &BlockSlice| {
            assert_eq!(slice.index, index);
            let bodies = block::bodies(&batch.block, slice.fragment, slice.slot, slice.count).unwrap();
            let before = fragments.len();
            block::append_fragment(&mut fragments, &bodies);
            let fragment_bytes = u32::try_from(fragments.len() - before).unwrap();
            KeptRun { offset: slice.offset, count: slice.count, fragment_bytes }
        };
        let runs = slices.iter().map(&mut run).collect();
        blocks.push(CompactedBlock { topic, first, index, runs, unsettled });
    }
    let envelope = Envelope { origin: Origin::Leader, op: Op::Compact { blocks } };
    (!fragments.is_empty()).then(|| Step { envelope, fragment: fragments.freeze() })
}

/// What a leader proposes that has read blocks that are worth being written together, so many at least; `None` when there are none.
pub fn gathered(driver: &Driver, parts_min: usize) -> Option<Step> {
    gather(driver, parts_min, false)
}

/// The same with as many bytes as all of them had before, so that each message's share stays what it was.
pub fn gathered_alike(driver: &Driver, parts_min: usize) -> Option<Step> {
    gather(driver, parts_min, true)
}

fn gather(driver: &Driver, parts_min: usize, alike: bool) -> Option<Step> {
    let (scattered, end) = driver.state().scattered_blocks(None, parts_min, usize::MAX);
    assert_eq!(end, None);
    let mut fragments = BytesMut::new();
    let mut blocks = Vec::new();
    for ScatteredBlocks { topic, first, parts, slices, bytes } in scattered {
        let read = |slice: &BlockSlice| {
            let (_, batch) = &driver.log[usize::try_from(slice.index).unwrap()];
            block::bodies(&batch.block, slice.fragment, slice.slot, slice.count).unwrap()
        };
        let bodies: Vec<Bytes> = slices.iter().flat_map(read).collect();
        let before = fragments.len();
        block::append_fragment(&mut fragments, &bodies);
        if alike {
            fragments.resize(before + usize::try_from(bytes).unwrap(), 0);
            let length = u32::try_from(bytes).unwrap().to_le_bytes();
            fragments[before..before + 4].copy_from_slice(&length);
        }
        let fragment_bytes = u32::try_from(fragments.len() - before).unwrap();
        blocks.push(GatheredBlock { topic, first, parts, fragment_bytes });
    }
    let envelope = Envelope { origin: Origin::Leader, op: Op::Gather { blocks } };
    (!fragments.is_empty()).then(|| Step { envelope, fragment: fragments.freeze() })
}

/// A publish of (subject, count) runs, and its fragment.
pub fn publish(topic_name: &str, runs: &[(&str, u32)]) -> (Publish, Bytes) {
    let mut plain = Vec::new();
    for (subject, count) in runs {
        plain.push((*subject, *count, MessageOptions::default()));
    }
    publish_with(topic_name, &plain)
}

/// The same of runs with options.
pub fn publish_with(topic_name: &str, runs: &[(&str, u32, MessageOptions)]) -> (Publish, Bytes) {
    publish_of(topic_name, runs, [BODY; 2])
}

/// The same, with other bodies: that of the first message and that of the others.
pub fn publish_of(
    topic_name: &str,
    runs: &[(&str, u32, MessageOptions)],
    [first, other]: [&[u8]; 2],
) -> (Publish, Bytes) {
    let count: u32 = runs.iter().map(|(_, count, _)| count).sum();
    let bodies: Vec<&[u8]> = (0..count).map(|n| if n == 0 { first } else { other }).collect();
    let fragment = block::fragment(&bodies);
    let run = |(subject, count, options): &(&str, u32, MessageOptions)| PublishRun {
        subject: Subject::parse(subject).unwrap(),
        count: *count,
        options: *options,
    };
    let publish = Publish {
        topic: topic(topic_name),
        runs: runs.iter().map(run).collect(),
        fragment_bytes: u32::try_from(fragment.len()).unwrap(),
        message_bytes_max: u32::try_from(first.len().max(other.len())).unwrap(),
        create_topic: false,
        mandatory: false,
    };
    (publish, fragment)
}

/// Publishes in one operation, and their fragments one after the other.
pub fn publish_each(parts: impl Iterator<Item = (Publish, Bytes)>) -> (Op, Bytes) {
    let (publishes, fragments): (Vec<_>, Vec<_>) = parts.unzip();
    (Op::PublishEach(Publishes::new(&publishes)), fragments.concat().into())
}

/// A commit, and the fragments of what it publishes one after the other.
pub fn commit(settles: Vec<CommitSettle>, parts: impl Iterator<Item = (Publish, Bytes)>) -> (Op, Bytes) {
    let (publishes, fragments): (Vec<_>, Vec<_>) = parts.unzip();
    let publishes = Publishes::new(&publishes);
    (Op::Commit(Box::new(Commit { settles, publishes, must_store: false })), fragments.concat().into())
}

/// The runs delivered to a consumer, in order.
pub fn delivered(effects: &[Effect], consumer: ConsumerId) -> Vec<LeaseRun> {
    let runs = effects.iter().filter_map(|e| match e {
        Effect::Deliver(d) if d.consumer == consumer => Some(d.runs.clone()),
        _ => None,
    });
    runs.flatten().collect()
}

/// The positions delivered to a consumer, one by one, with their attempt.
pub fn positions(effects: &[Effect], consumer: ConsumerId) -> Vec<(u64, u32)> {
    let runs = delivered(effects, consumer);
    runs.iter().flat_map(|r| (r.position..r.position + r.count).map(|p| (p, r.attempt))).collect()
}

pub fn reason(reply: &Reply) -> Option<Reason> {
    reply.as_ref().err().map(|refusal| refusal.reason)
}
