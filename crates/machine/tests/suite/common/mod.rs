//! Helpers for all tests of the state machine: the [`Driver`], and builders for names and operations.
//!
//! Some builders imitate the leader's background tasks (backfill scans, compaction, moving of blocks), which read
//! payloads from the log and then propose an operation.
#![allow(dead_code, unreachable_pub, missing_docs, reason = "shared test helpers, not a public API")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod driver;
mod settings;

pub use driver::{Driver, Step, newest_machine, raise_to_newest};
pub use settings::{
    configure, configure_queue, declare_queue, declare_topic, queue_settings, replacing_all, topic_settings,
};

use bytes::{Bytes, BytesMut};
use quorate_machine::{
    Answer, Appended, BlockSlice, Commit, CommitSettle, CompactableBlock, CompactedBlock, ConfigureMode,
    ConsumerIdentity, ConsumerMode, DeadLetterAction, DeadLetterRange, DeadLetterRun, DeadLetterSource,
    DeleteConditions, Effect, Entity, Envelope, KeyHash, LeaseRun, Match, MeasuredRun, MessageOptions,
    NodeRecord, Op, Origin, Publish, PublishRun, Publishes, Reply, RetainedRun, Rewrite, Scan, SessionOp,
    SessionOwner, SparseSearch, Start, VhostOp, VhostState, block,
};
use quorate_topology::{Backoff, ObjectType, QueueConfig, Settings, TopicConfig};
use quorate_types::message::{Header, Headers};
use quorate_types::{
    ConsumerId, Filter, GroupId, HeaderMatch, Incarnation, Limits, MatchRule, Millis, NodeId, ProducerName,
    QueueName, Reason, RoutingKey, Selector, SessionId, TopicId, TopicName,
};
use std::time::Duration;

/// The group of the virtual host under test.
pub const VHOST: GroupId = GroupId::new(1);

/// The default message body.
pub const BODY: &[u8] = b"\x22\x0801234567";

/// The size of the payload in [`BODY`], and in the messages of the model.
pub const PAYLOAD_BYTES: u32 = 8;
/// A message of the same size with the header `k=v`.
pub const BODY_WITH_HEADER: &[u8] = b"\x1a\x06\x0a\x01k\x12\x01v\x22\0";

/// A node record whose addresses are derived from the node id.
pub fn node_record(node: u64, incarnation: u64) -> NodeRecord {
    NodeRecord {
        node: NodeId::new(node),
        incarnation: Incarnation::new(incarnation),
        peer_address: format!("node{node}:7001"),
        client_address: format!("node{node}:7000"),
    }
}

/// Attaches a consumer without an identity.
pub fn attach(consumer: ConsumerId, queue: &str, credit: u32) -> Op {
    Op::Vhost(VhostOp::Attach {
        consumer,
        queue: queue_name(queue),
        credit,
        priority: 0,
        identity: None,
        mode: ConsumerMode::Normal,
        held: Vec::new(),
    })
}

/// A consumer identity whose token is derived from `identity_number`, or `None` for 0.
pub fn identity(identity_number: u8, epoch: u64) -> Option<ConsumerIdentity> {
    (identity_number > 0)
        .then_some(ConsumerIdentity { token: [identity_number; ConsumerIdentity::TOKEN_BYTES], epoch })
}

/// Opens a producer with a timeout of `ms` milliseconds. Instance 0 means that no instance is given.
pub fn open_producer(name: &str, instance: u8, ms: u64) -> Op {
    let instance = (instance > 0).then_some([instance; 16]);
    Op::Session(SessionOp::OpenProducer {
        producer: producer(name),
        instance,
        timeout: Duration::from_millis(ms),
        owner: SessionOwner::Address(KeyHash::NONE),
    })
}

pub fn producer(name: &str) -> ProducerName {
    ProducerName::parse(name).unwrap()
}

pub fn opened_session(reply: &Reply) -> SessionId {
    match reply {
        Ok(Answer::SessionOpened { session }) => *session,
        other => panic!("no session: {other:?}"),
    }
}

pub fn topic(name: &str) -> TopicName {
    TopicName::parse(name).unwrap()
}

pub fn queue_name(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

pub fn create_topic(name: &str, config: TopicConfig) -> Op {
    declare_topic(name, &config, &Settings::new()).into()
}

/// Replaces all settings, even if that deletes messages.
pub fn configure_topic(topic: TopicName, config: TopicConfig) -> Op {
    configure(
        Entity::Topic(topic),
        replacing_all(&topic_settings(&config), ObjectType::Topic),
        ConfigureMode::AllowDeletion,
    )
    .into()
}

/// The default settings, except that a failed message is ready again at once.
pub fn without_backoff() -> QueueConfig {
    QueueConfig { backoff: Backoff::None, ..QueueConfig::default() }
}

pub fn create_queue(name: &str, config: QueueConfig) -> Op {
    declare_queue(name, &config, &Settings::new()).into()
}

/// Deletes a queue without conditions.
pub fn delete_queue(name: &str) -> Op {
    VhostOp::DeleteQueue { queue: queue_name(name), conditions: DeleteConditions::default() }.into()
}

pub fn bind(topic_name: &str, queue: &str, filter: &str) -> Op {
    bind_from(topic_name, queue, &[filter], Start::Latest)
}

pub fn bind_from(topic_name: &str, queue: &str, filters: &[&str], start: Start) -> Op {
    Op::Vhost(VhostOp::Bind {
        topic: topic(topic_name),
        queue: queue_name(queue),
        selectors: filters.iter().map(|filter| selector(filter)).collect(),
        start,
        create_topic: false,
    })
}

/// Parses a pattern, `exact:TEXT` or `all:TEXT`.
pub fn filter(text: &str) -> Filter {
    let filter = match text.split_once(':') {
        Some(("exact", text)) => Filter::exact(text),
        Some(("all", text)) => Filter::all(text),
        _ => Filter::pattern(text),
    };
    filter.unwrap()
}

/// Parses a routing key filter with optional header conditions: `a.*{all:k=v&j=w}` or `#{any:k=v}`.
pub fn selector(text: &str) -> Selector {
    let (filter, headers) = text.split_once('{').unwrap_or((text, ""));
    let filter = self::filter(filter);
    let Some((rule, pairs)) = headers.strip_suffix('}').and_then(|headers| headers.split_once(':')) else {
        return filter.into();
    };
    let rule = if rule == "any" { MatchRule::Any } else { MatchRule::All };

    let pairs = pairs.split('&').filter_map(|pair| pair.split_once('='));
    Selector {
        filter,
        headers: Some(
            HeaderMatch::new(rule, pairs.map(|(name, value)| Header::string(name, value.as_bytes())))
                .unwrap(),
        ),
        arguments: Box::default(),
    }
}

/// The headers of a message that has at most this one.
pub fn headers<'a>(header: Option<(&'a str, &'a str)>) -> Headers<'a> {
    header.iter().map(|(name, value)| Header::string(name, value.as_bytes())).collect()
}

/// The `Route` operation that the leader proposes after it has scanned up to `count` offsets. `routing_key` returns the
/// routing key at an offset. The messages have no headers.
pub fn route_by_routing_key<'a>(scan: &Scan, count: u64, routing_key: impl Fn(u64) -> &'a str) -> Op {
    route_by_message(scan, count, |offset| (routing_key(offset), None, MessageOptions::default()))
}

/// Like [`route_by_routing_key`], but `message` returns the routing key, an optional header and the options at an offset.
pub fn route_by_message<'a>(
    scan: &Scan,
    count: u64,
    message: impl Fn(u64) -> (&'a str, Option<(&'a str, &'a str)>, MessageOptions),
) -> Op {
    let to = scan.to.min(scan.from.saturating_add(count.max(1)));
    let match_at = |offset| {
        let (routing_key, header, options) = message(offset);
        let headers = headers(header);
        let wanted = scan.selectors.iter().any(|selector| selector.matches(routing_key, &headers));
        wanted.then_some(Match { offset, count: 1, options })
    };
    let matches = (scan.from..to).filter_map(match_at).collect();
    let Scan { topic, queue, version, from, .. } = *scan;
    Op::Vhost(VhostOp::Backfill { topic, queue, version, from, to, matches })
}

/// The operation that the leader proposes after it has read up to `count` pending dead letters, or `None` without any.
/// `message` returns the published routing key and options at an offset of a topic. Each has the header `k=v`.
pub fn move_dead_letters(
    vhost: &VhostState,
    count: u64,
    message: impl Fn(TopicId, u64) -> (String, MessageOptions),
) -> Option<Op> {
    let pending = vhost.pending_dead_letters(None, count)?;

    let mut runs: Vec<DeadLetterRun> = Vec::new();
    for run in pending.runs {
        for (first, offset) in (run.number..).zip(run.offset..run.offset + run.count) {
            let (routing_key, options) = message(run.topic, offset);

            match runs.last_mut() {
                Some(last)
                    if last.first + last.count == first
                        && last.routing_key == routing_key
                        && last.options == options =>
                {
                    last.count += 1;
                }
                _ => runs.push(DeadLetterRun {
                    first,
                    count: 1,
                    routing_key,
                    options,
                    content: pending.needs_content.then(|| BODY_WITH_HEADER.into()),
                    payload_bytes: pending.needs_sizes.then_some(PAYLOAD_BYTES),
                }),
            }
        }
    }

    Some(Op::Vhost(VhostOp::MoveDeadLetters { queue: pending.queue, runs }))
}

/// The operation that the leader proposes for unmeasured messages, if their payloads all have the usual size.
pub fn measure(vhost: &VhostState) -> Option<Op> {
    let unmeasured = vhost.unmeasured(None, u64::MAX)?;
    let runs = unmeasured.runs.iter().map(|run| MeasuredRun {
        position: run.number,
        count: run.count,
        payload_bytes: PAYLOAD_BYTES,
    });

    Some(VhostOp::Measure { queue: unmeasured.queue, runs: runs.collect() }.into())
}

/// The leader's compaction proposal, or `None` if there is nothing to compact. Blocks that delay the removal of
/// tombstones take precedence over other compactable blocks.
pub fn compaction_proposal(driver: &Driver) -> Option<Step> {
    let delaying = driver.state().blocks_delaying_tombstones(64, Millis::new(driver.time));
    let compactable = || driver.state().compactable_blocks(None, 64, driver.machine.now()).0;
    build_compaction(driver, if delaying.is_empty() { compactable() } else { delaying })
}

/// The leader's proposal after a search for sparse entries; `None` if there are none.
pub fn sparse_compaction_proposal(driver: &Driver) -> Option<Step> {
    let now = driver.machine.now();
    let mut search = SparseSearch::new(now, 1);
    build_compaction(driver, std::iter::from_fn(|| search.step(driver.state(), 2, now)).flatten().collect())
}

fn build_compaction(driver: &Driver, compactable: Vec<CompactableBlock>) -> Option<Step> {
    let mut fragments = BytesMut::new();
    let mut blocks = Vec::new();
    for CompactableBlock { topic, first, index, unsettled, slices, .. } in compactable {
        let (_, batch) = &driver.log[usize::try_from(index).unwrap()];
        let mut run = |slice: &BlockSlice| {
            assert_eq!(slice.index, index);
            let bodies = block::bodies(&batch.block, slice.start, slice.count).unwrap();
            let before = fragments.len();
            block::append_fragment(&mut fragments, &bodies);
            let fragment_bytes = u32::try_from(fragments.len() - before).unwrap();
            RetainedRun { offset: slice.offset, count: slice.count, fragment_bytes }
        };
        let runs = slices.iter().map(&mut run).collect();
        blocks.push(Rewrite::Compact(CompactedBlock { topic, first, index, runs, unsettled }));
    }

    rewrite_step(blocks, fragments)
}

/// The leader's proposal to move the oldest small entries, up to about `blocks_max` blocks. `None` if there are fewer than
/// two such entries.
pub fn move_proposal(driver: &Driver, blocks_max: u64) -> Option<Step> {
    let entries =
        Some(driver.state().entries_to_move(0, 1 << 20, blocks_max)).filter(|entries| !entries.is_empty())?;
    let mut fragments = BytesMut::new();
    let mut rewrites = Vec::new();

    for entry in entries {
        let (_, batch) = &driver.log[usize::try_from(entry.index()).unwrap()];
        for (moved, bytes) in entry.into_moves(&batch.block).unwrap() {
            fragments.extend_from_slice(&bytes);
            rewrites.push(Rewrite::Move(moved));
        }
    }

    rewrite_step(rewrites, fragments)
}

fn rewrite_step(rewrites: Vec<Rewrite>, fragments: BytesMut) -> Option<Step> {
    let envelope = Envelope { origin: Origin::Unnumbered, op: VhostOp::Rewrite(rewrites).into() };

    (!fragments.is_empty()).then(|| Step { envelope, fragment: fragments.freeze() })
}

/// Builds a publish and its fragment from (routing key, count) runs.
pub fn publish(topic_name: &str, runs: &[(&str, u32)]) -> (Publish, Bytes) {
    let mut plain = Vec::new();
    for (routing_key, count) in runs {
        plain.push((*routing_key, *count, MessageOptions::default()));
    }
    publish_with(topic_name, &plain)
}

/// Like [`publish`], with message options for each run.
pub fn publish_with(topic_name: &str, runs: &[(&str, u32, MessageOptions)]) -> (Publish, Bytes) {
    publish_with_bodies(topic_name, runs, [BODY; 2])
}

/// Like [`publish_with`], with the body of the first message and the body of all other messages.
pub fn publish_with_bodies(
    topic_name: &str,
    runs: &[(&str, u32, MessageOptions)],
    [first, other]: [&[u8]; 2],
) -> (Publish, Bytes) {
    let count: u32 = runs.iter().map(|(_, count, _)| count).sum();
    let bodies: Vec<&[u8]> = (0..count).map(|n| if n == 0 { first } else { other }).collect();
    let fragment = block::fragment(&bodies);
    let run = |(routing_key, count, options): &(&str, u32, MessageOptions)| PublishRun {
        routing_key: RoutingKey::parse(routing_key).unwrap(),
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

/// Combines publishes into one operation and concatenates their fragments.
pub fn publish_each(parts: impl Iterator<Item = (Publish, Bytes)>) -> (Op, Bytes) {
    let (publishes, fragments): (Vec<_>, Vec<_>) = parts.unzip();
    (Op::Vhost(VhostOp::Publish(Publishes::new(&publishes))), fragments.concat().into())
}

/// Builds a commit and concatenates the fragments of its publishes.
pub fn commit(settles: Vec<CommitSettle>, parts: impl Iterator<Item = (Publish, Bytes)>) -> (Op, Bytes) {
    let (publishes, fragments): (Vec<_>, Vec<_>) = parts.unzip();
    let publishes = Publishes::new(&publishes);
    (
        Op::Vhost(VhostOp::Commit(Box::new(Commit { settles, publishes, must_store: false }))),
        fragments.concat().into(),
    )
}

/// The runs delivered to a consumer, in order.
pub fn delivered(effects: &[Effect], consumer: ConsumerId) -> Vec<LeaseRun> {
    let runs = effects.iter().filter_map(|e| match e {
        Effect::Deliver(d) if d.consumer == consumer => Some(d.runs.clone()),
        _ => None,
    });
    runs.flatten().collect()
}

/// The (position, attempt) of each message delivered to a consumer, in order.
pub fn positions(effects: &[Effect], consumer: ConsumerId) -> Vec<(u64, u32)> {
    let runs = delivered(effects, consumer);
    runs.iter().flat_map(|r| (r.position..r.position + r.count).map(|p| (p, r.attempt))).collect()
}

pub fn reason(reply: &Reply) -> Option<Reason> {
    reply.as_ref().err().map(|refusal| refusal.reason())
}

/// Turns the refusal of the only publish in an operation into a refusal of the operation, as a client sees it.
pub fn flatten(reply: Reply) -> Reply {
    if let Ok(Answer::Published { outcomes, .. }) = &reply
        && let [Err(error)] = outcomes.as_slice()
    {
        return Err(error.clone());
    }
    reply
}

/// The result of a publish to one topic. Panics if the publish was refused.
pub fn appended(reply: &Reply) -> &Appended {
    match reply {
        Ok(Answer::Published { outcomes, .. }) if outcomes.len() == 1 => outcomes[0].as_ref().unwrap(),
        other => panic!("not a publish to one topic: {other:?}"),
    }
}

pub fn redrive(queue: QueueName, ranges: Vec<DeadLetterRange>) -> Op {
    resolve_dead_letters(queue, DeadLetterSource::Retained, DeadLetterAction::Redrive, ranges)
}

pub fn redrive_to_origin(queue: QueueName, ranges: Vec<DeadLetterRange>) -> Op {
    resolve_dead_letters(queue, DeadLetterSource::Queued, DeadLetterAction::Redrive, ranges)
}

pub fn discard(queue: QueueName, ranges: Vec<DeadLetterRange>) -> Op {
    resolve_dead_letters(queue, DeadLetterSource::Retained, DeadLetterAction::Discard, ranges)
}

pub fn discard_queued(queue: QueueName, ranges: Vec<DeadLetterRange>) -> Op {
    resolve_dead_letters(queue, DeadLetterSource::Queued, DeadLetterAction::Discard, ranges)
}

fn resolve_dead_letters(
    queue: QueueName,
    source: DeadLetterSource,
    action: DeadLetterAction,
    ranges: Vec<DeadLetterRange>,
) -> Op {
    VhostOp::ResolveDeadLetters { queue, source, action, ranges }.into()
}

/// The CPU time of this thread. Unlike the clock, it does not advance while other programs run.
pub fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap()
}

/// Limits under which consumers are leased all that their credit allows, as if their node reported each message at once.
pub fn without_send_window() -> Limits {
    Limits { unsent_messages_max: u32::MAX, unsent_bytes_max: u32::MAX, ..Limits::default() }
}
