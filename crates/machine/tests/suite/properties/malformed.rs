//! Generates malformed batches, which no correct node would propose. The state machine must not panic on them.

use crate::actions::valid_verdict;
use crate::common::{self, queue_name, topic};
use crate::properties::scenario::{ROUTING_KEYS, TOPICS};
use proptest::prelude::*;
use quorate_machine::{
    Batch, Commit, CommitSettle, CompactedBlock, ConsumerIdentity, ConsumerMode, Envelope, KeyHash, Match,
    MessageOptions, MovedBlock, MovedFragments, Op, Origin, Publish, PublishRun, Publishes, RetainedRun,
    Rewrite, RunLocation, RunRef, SessionOp, SessionOwner, Settlement, Start, SystemOp, VhostOp,
};
use quorate_topology::{Settings, TopicConfig};
use quorate_types::{BootId, ConsumerId, Millis, NodeId, QueueId, RoutingKey, SessionId, TopicId};
use std::time::Duration;

/// Generates a batch of operations with arbitrary and extreme numbers.
pub(crate) fn malformed_batch() -> impl Strategy<Value = Batch> {
    let number = || prop_oneof![Just(0u64), Just(1), 0u64..10, Just(u64::MAX - 1), Just(u64::MAX)];
    let consumer = move || {
        (number(), number()).prop_map(|(s, number)| ConsumerId { session: SessionId::new(s), number })
    };
    let settlement =
        (number(), number(), any::<u32>(), valid_verdict()).prop_map(|(first, last, attempt, verdict)| {
            Settlement { first, last, attempt, verdict, failure: None }
        });
    let settlements = prop::collection::vec(settlement, 0..4).boxed();
    let options = move || {
        (number(), 0u8..12, number(), (number(), number())).prop_map(
            |(key, priority, ttl_ms, (at, delay_ms))| {
                let (key, deliver_at) = (KeyHash::of(&key.to_le_bytes()), Millis::new(at));
                let message_id = KeyHash::of(&[priority]);
                MessageOptions {
                    id_ttl_ms: 0,
                    key,
                    message_id,
                    is_id_from_header: priority % 2 == 1,
                    tombstone: priority % 3 == 1,
                    priority,
                    ttl_ms,
                    deliver_at,
                    delay_ms,
                    mqtt: None,
                }
            },
        )
    };
    let run = (0..ROUTING_KEYS.len(), any::<u32>(), options()).prop_map(|(s, count, options)| PublishRun {
        routing_key: RoutingKey::parse(ROUTING_KEYS[s]).unwrap(),
        count,
        options,
    });
    let size = prop_oneof![3 => 0u32..40, 1 => any::<u32>()];
    let publish = (prop::collection::vec(run, 0..4), size, any::<u32>(), any::<bool>()).prop_map(
        |(runs, fragment_bytes, message_bytes_max, create_topic)| Publish {
            topic: topic(TOPICS[0]),
            runs,
            fragment_bytes,
            message_bytes_max,
            create_topic,
            mandatory: message_bytes_max % 3 == 0,
        },
    );
    let op = prop_oneof![
        publish.clone().prop_map(Op::from),
        prop::collection::vec(publish.clone(), 0..4)
            .prop_map(|all| Op::Vhost(VhostOp::Publish(Publishes::new(&all)))),
        (prop::collection::vec((0u8..3, settlements.clone()), 0..3), prop::collection::vec(publish, 0..3))
            .prop_map(|(settles, all)| {
                let settle = |(who, settlements)| CommitSettle {
                    queue: queue_name("s0"),
                    token: [who; ConsumerIdentity::TOKEN_BYTES],
                    epoch: 0,
                    settlements,
                };
                let settles = settles.into_iter().map(settle).collect();
                Op::Vhost(VhostOp::Commit(Box::new(Commit {
                    settles,
                    publishes: Publishes::new(&all),
                    must_store: all.len().is_multiple_of(2),
                })))
            }),
        (consumer(), settlements)
            .prop_map(|(consumer, settlements)| Op::Vhost(VhostOp::Settle { consumer, settlements })),
        (consumer(), number()).prop_map(|(consumer, written)| Op::Vhost(VhostOp::Detach {
            consumer,
            written,
            is_lost: false
        })),
        (consumer(), any::<u32>())
            .prop_map(|(consumer, credit)| Op::Vhost(VhostOp::SetCredit { consumer, credit })),
        (consumer(), number()).prop_map(|(consumer, sent)| Op::Vhost(VhostOp::ReportSent { consumer, sent })),
        (consumer(), number(), any::<u32>(), any::<bool>()).prop_map(
            |(consumer, sent, messages, takes_bursts)| {
                let size = quorate_machine::WindowSize { messages, takes_bursts };
                Op::Vhost(VhostOp::ResizeWindow { consumer, sent, size })
            }
        ),
        (consumer(), any::<u32>(), any::<i32>(), 0u8..3, number()).prop_map(
            |(consumer, credit, priority, who, epoch)| Op::Vhost(VhostOp::Attach {
                consumer,
                queue: queue_name("s0"),
                credit,
                priority,
                identity: common::identity(who, epoch),
                mode: ConsumerMode::Normal,
                held: Vec::new()
            })
        ),
        consumer().prop_map(|consumer| Op::Vhost(VhostOp::MakePassive { consumer })),
        consumer().prop_map(|consumer| Op::Vhost(VhostOp::Pull { consumer })),
        number().prop_map(|seconds| common::configure_queue(
            "s0",
            Settings::new().expires(Duration::from_secs(seconds))
        )
        .into()),
        number().prop_map(|offset| Op::Vhost(VhostOp::Cancel { topic: topic(TOPICS[0]), offset })),
        (
            number(),
            number(),
            (number(), number()),
            prop::collection::vec((number(), number(), options()), 0..3)
        )
            .prop_map(|(topic, version, (from, to), matches)| Op::Vhost(VhostOp::Backfill {
                topic: TopicId::new(topic),
                queue: QueueId::new(topic),
                version,
                from,
                to,
                matches: matches
                    .into_iter()
                    .map(|(offset, count, options)| Match { offset, count, options })
                    .collect(),
            })),
        (number(), prop::bool::ANY).prop_map(|(at, time)| Op::Vhost(VhostOp::Bind {
            topic: topic(TOPICS[0]),
            queue: queue_name("s1"),
            selectors: vec![common::selector("a.*"); 2],
            start: if time { Start::Time(Millis::new(at)) } else { Start::Offset(at) },
            create_topic: false,
        })),
        (number(), prop::bool::ANY).prop_map(|(at, time)| Op::Vhost(VhostOp::Seek {
            queue: queue_name("s1"),
            to: if time { Start::Time(Millis::new(at)) } else { Start::Offset(at) },
        })),
        (0..TOPICS.len(), 0..TOPICS.len(), 0usize..3).prop_map(|(from, to, count)| Op::Vhost(
            VhostOp::BindTopic {
                from: topic(TOPICS[from]),
                to: topic(TOPICS[to]),
                selectors: vec![common::selector("a.*"); count],
            }
        )),
        (0..TOPICS.len(), 0..TOPICS.len()).prop_map(|(t, to)| common::configure_topic(
            topic(TOPICS[t]),
            TopicConfig {
                alternate_topic: Some(topic(TOPICS[to])),
                message_id_window: Some(Duration::from_millis(1 + to as u64)),
                compacted: t == to,
                ..TopicConfig::default()
            }
        )),
        (number(), number(), number(), prop::collection::vec((number(), any::<u32>(), 0u32..40), 0..3))
            .prop_map(|(topic, first, index, runs)| {
                let run = |(offset, count, fragment_bytes)| RetainedRun { offset, count, fragment_bytes };
                let runs = runs.into_iter().map(run).collect();
                let queue = QueueId::new(topic);
                let unsettled = [RunLocation::Queued(first), RunLocation::Dead(index)]
                    .map(|location| RunRef { queue, location })
                    .to_vec();
                Op::Vhost(VhostOp::Rewrite(vec![Rewrite::Compact(CompactedBlock {
                    topic: TopicId::new(topic),
                    first,
                    index,
                    runs,
                    unsettled,
                })]))
            }),
        (number(), number(), prop::collection::vec((number(), 0u32..9), 0..4), 0u32..60).prop_map(
            |(topic, index, blocks, bytes)| {
                let block = |(first, count)| MovedBlock { topic: TopicId::new(topic), first, count };
                let blocks = blocks.into_iter().map(block).collect();
                Op::Vhost(VhostOp::Rewrite(vec![Rewrite::Move(MovedFragments {
                    index,
                    from: 0,
                    bytes,
                    blocks,
                })]))
            }
        ),
        number().prop_map(|s| Op::Session(SessionOp::ExpireNode { session: SessionId::new(s) })),
        number().prop_map(|s| Op::Session(SessionOp::CloseSession { session: SessionId::new(s) })),
        number().prop_map(|ms| Op::Session(SessionOp::OpenSession {
            owner: SessionOwner::Address(KeyHash::NONE),
            timeout: Duration::from_millis(ms)
        })),
        (number(), 0u8..3).prop_map(|(ms, who)| common::open_producer("p0", who, ms)),
        Just(Op::Session(SessionOp::DeleteProducer { producer: common::producer("p0"), user: None })),
        (number(), number()).prop_map(|(n, b)| Op::Session(SessionOp::OpenNodeSession {
            node: NodeId::new(n),
            boot: BootId::new(b)
        })),
        Just(Op::Tick),
        Just(Op::System(SystemOp::FormCluster { nodes: Vec::new() })),
        number().prop_map(|revision| Op::Vhost(VhostOp::Close { revision })),
        number().prop_map(|revision| Op::Vhost(VhostOp::Open { revision })),
    ];
    let origin = prop_oneof![
        Just(Origin::Unnumbered),
        (number(), number())
            .prop_map(|(s, sequence)| Origin::Session { session: SessionId::new(s), sequence }),
    ];
    let envelope = (origin, op).prop_map(|(origin, op)| Envelope { origin, op });
    (number(), prop::collection::vec(envelope, 0..5), 0usize..40).prop_map(|(stamp, ops, bytes)| Batch {
        timestamp: Millis::new(stamp),
        ops,
        block: vec![0; bytes].into(),
    })
}
