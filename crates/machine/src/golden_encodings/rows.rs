//! Examples of the rows for sessions, topics, queues and virtual hosts.

use super::Example;
use super::values::{
    consumer, declaration, label, node_record, queue, queue_config, selector, topic, topic_config, vhost,
};
use crate::codec::{decode_row, encode_row};
use crate::context::Context;
use crate::message::options::{KeyHash, Label};
use crate::message::provenance::{Death, DeathReason, Provenance};
use crate::op::{ConsumerIdentity, ConsumerMode};
use crate::paged::{PagedMap, Record, RowSource};
use crate::rows::group::Meta;
use crate::rows::{self, RowKey};
use crate::sessions::owner::SessionOwner;
use crate::sessions::producers::{FencedSession, Producer};
use crate::sessions::reply_cache::{ReplyCache, ReplyPage};
use crate::sessions::{Session, SessionKind};
use crate::system::{Placement, VhostView};
use crate::vhost::{
    Backfill, Block, Closing, Consumer, Copies, DeadRun, DelayedRun, KeyIndex, LatestEntry, Lease,
    MessageIdRecord, MessageIds, Origin, Queue, ReadyRun, RetainedEntry, SharedCopy, Topic,
};
use crate::vhost::{Destination, Guarantee};
use bytes::Bytes;
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{
    BootId, GroupId, Incarnation, Limits, LogId, Millis, NodeId, ProducerName, QueueId, SessionId, TopicId,
    VhostId, Voter,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

const TOPIC: TopicId = TopicId::new(4);
const QUEUE: QueueId = QueueId::new(300);

fn group_rows() -> Vec<Example> {
    let meta = Meta {
        removals: Default::default(),
        applied: Some(LogId { term: 2, index: 70_000 }),
        now: Millis::new(1 << 41),
        hash: u64::MAX - 1,
        version: 1,
        last_session: 301,
        last_topic: 302,
        last_queue: 303,
        last_binding: 304,
        first_position: 70_000,
        first_offset: 1 << 50,
        last_vhost: 305,
        last_group: 306,
    };
    let limits = Limits { credit_max: 7, transitions_max: 300, ..Limits::default() };
    let session = |kind| Session {
        kind,
        last_sequence: 70_000,
        is_interrupted: false,
        last_active: Millis::new(1 << 41),
        replies: ReplyCache::default(),
    };
    let producer = Producer {
        name: ProducerName::parse("ingest").unwrap(),
        timeout: Duration::from_secs(3_600),
        epoch: 300,
        instance: Some([7; 16]),
        first_session: SessionId::new(1),
        previous: Some((SessionId::new(2), None)),
        owner: SessionOwner::User(KeyHash::of(b"anna")),
    };
    let session_kinds = [
        (
            "client",
            SessionKind::Client {
                owner: SessionOwner::User(KeyHash::of(b"anna")),
                timeout: Duration::from_millis(1_500),
            },
        ),
        ("node", SessionKind::Node { node: NodeId::new(3), boot: BootId::new(9), failure: None }),
        ("producer", SessionKind::Producer(Box::new(producer))),
    ];
    let page = ReplyPage { count: 2, bytes: vec![2, 0, 0, 1, 0] };
    let expired: BTreeSet<SessionId> = [1, 300, u64::MAX].map(SessionId::new).into();
    let mut all = Vec::new();
    all.extend(Example::row((RowKey::Meta, ""), meta.clone(), encode_row(&meta), rows::group::decode_meta));
    all.extend(Example::plain_row((RowKey::Limits, ""), limits));
    for (name, kind) in session_kinds {
        let (key, session) = (RowKey::Session(SessionId::new(300)), session(kind));
        let bytes = encode_row(&session);
        all.extend(Example::row((key, name), session, bytes, rows::group::decode_session));
    }
    let key = RowKey::ReplyPage(SessionId::new(300), 70_000);
    all.extend(Example::plain_row((key, ""), page));
    all.extend(Example::plain_row((RowKey::ExpiredProducers, ""), expired));
    let fenced = [(2, Some([7; 16])), (300, None)].map(|(id, instance)| {
        (SessionId::new(id), FencedSession { first_session: SessionId::new(1), instance })
    });
    let fenced = BTreeMap::from(fenced);
    all.extend(Example::plain_row((RowKey::FencedProducers, ""), fenced));
    let closing = Closing { revision: 300, is_closed: true };
    all.extend(Example::plain_row((RowKey::VhostStatus, ""), closing));
    all
}

fn block(origin: Option<Origin>) -> Block {
    Block {
        index: 1 << 33,
        start: 4_000_000,
        count: 3,
        bytes: 300_000,
        ends: if origin.is_some() { Vec::new() } else { vec![10, 310, 300_000] },
        bytes_before: 1 << 50,
        timestamp: Millis::new(1 << 41),
        unsettled: 3_000,
        has_timed_messages: true,
        origin: origin.map(Box::new),
        newest_count: 2,
    }
}

fn origins() -> [(&'static str, Option<Origin>); 3] {
    let origin = |deaths| Origin {
        provenance: Provenance {
            is_after_delay: true,
            topic: topic("orders"),
            offset: 1 << 40,
            stored: Millis::new(1 << 40),
            deaths,
        },
        key: label().key,
        priority: 3,
        payload_bytes: Some(300),
    };
    let mut death = Death {
        failure: "out of stock".parse().ok(),
        attempts: 5,
        count: 2,
        at: Millis::new(1 << 41),
        ..Death::new(queue(), DeathReason::MaxAttempts, topic("orders"), topic("dead"))
    };
    death.next_address.routing_key = quorate_types::RoutingKey::parse("failed").ok();
    [("own", None), ("passed_on", Some(origin(vec![]))), ("dead", Some(origin(vec![death])))]
}

/// Examples of the key and the row of a packed page with these records.
fn page<R: Record + Debug + 'static>(
    owner: u64,
    records: impl IntoIterator<Item = (u64, R)>,
) -> impl IntoIterator<Item = Example> {
    let mut map = PagedMap::new(owner);
    records.into_iter().for_each(|(key, record)| map.insert(key, record, &mut Context::default()));

    let bytes = map.row(0).unwrap().to_vec();
    let decode = move |bytes: &[u8]| {
        let mut loaded = PagedMap::new(owner);
        loaded.load(0, Bytes::copy_from_slice(bytes), u64::MAX, RowSource::Foreign).map(|()| loaded)
    };
    Example::row((R::row_key(owner, 0), ""), map, bytes, decode)
}

fn topic_rows() -> Vec<Example> {
    let mut all = Vec::new();
    for (name, config, is_deleted) in
        [("plain", TopicConfig::default(), false), ("full", topic_config(), true)]
    {
        let topic = Topic::new(TOPIC, topic("orders"), config).with_sample_progress(is_deleted);
        let bytes = topic.row(RowKey::Topic(TOPIC)).unwrap();
        all.extend(Example::row((RowKey::Topic(TOPIC), name), topic, bytes, |b: &[u8]| {
            Topic::decode(TOPIC, b)
        }));
    }
    for (name, origin) in origins() {
        let block = block(origin);
        all.extend(Example::plain_row((RowKey::Block(TOPIC, 70_000), name), block));
    }
    all.extend(page(TOPIC.get(), (70_000..).step_by(1_000).zip(origins().map(|(_, origin)| block(origin)))));
    all.extend(page(0, [(70_000, RetainedEntry { blocks: 2, messages: 300, bytes: 4_100_000 })]));
    all.extend(Example::plain_row((RowKey::Cancelled(TOPIC, 70_001), ""), ()));
    let (key, since) = (RowKey::Superseded(TOPIC, 70_000), 1 << 40);
    all.extend(Example::row((key, ""), since, encode_row(&since), rows::topic::decode_superseding_offset));
    let binding = rows::topic::BindingRow { selector: selector(), from: 1 << 40, until: Some(1 << 41) };
    all.extend(Example::plain_row((RowKey::Binding(TOPIC, QUEUE, 7), ""), binding));
    let key = RowKey::TopicBinding(TOPIC, TopicId::new(5), 7);
    all.extend(Example::plain_row((key, ""), selector()));
    let copies = Copies {
        received: [(1 << 41, (1 << 41) + 3)].into(),
        shared: [((1 << 42, TopicId::new(5)), SharedCopy { count: 2, other_offset: 300 })].into(),
    };
    let catch_up = Backfill { cursor: 1 << 40, version: 7, ready_runs_max: 300, copies };
    all.extend(Example::plain_row((RowKey::Backfill(TOPIC, QUEUE), ""), catch_up));
    let mut ids = MessageIds::with_numbers((70_000, 70_000));
    ids.push(MessageIdRecord {
        ttl_ms: 700,
        id: KeyHash::of(b"order 1"),
        stored_at: Millis::new(1 << 41),
        offset: 1 << 40,
        routed: 2,
        log_id: LogId { term: 2, index: 70_000 },
    });
    let number = 70_000 / rows::topic::ids_per_page();
    let bytes = rows::topic::encode_id_page(&ids, number).unwrap();
    let decoded: rows::topic::IdPage = decode_row(&bytes).unwrap();
    let (first, remembered) = ids.range(0, u64::MAX);
    assert_eq!(decoded, rows::topic::IdPage { first, ids: remembered });
    all.extend(Example::row((RowKey::MessageIds(TOPIC, number), ""), decoded, bytes, decode_row));
    let of = LatestEntry { key: KeyHash::of(b"customer 7"), tombstone: true };
    let mut newest = KeyIndex::default();
    newest.insert(rows::topic::offsets_per_page() + 300, of);
    let bytes = rows::topic::encode_key_page(&newest, 1).unwrap();
    all.extend(Example::row(
        (RowKey::KeyIndex(TOPIC, 1), ""),
        vec![(300, of)],
        bytes,
        decode_row::<rows::topic::KeyPage>,
    ));
    all
}

fn queue_rows() -> Vec<Example> {
    let mut all = Vec::new();
    let full = Queue::new(QUEUE, queue(), queue_config()).with_sample_options();
    let plain = Queue::new(QUEUE, queue(), QueueConfig::default());
    for (name, queue) in [("plain", plain), ("full", full)] {
        let queue = queue.with_sample_progress(consumer());
        let bytes = encode_row(&queue);
        let decode = |bytes: &[u8]| Queue::decode(QUEUE, bytes);
        all.extend(Example::row((RowKey::Queue(QUEUE), name), queue, bytes, decode));
    }
    let run = ReadyRun { topic: TOPIC, offset: 300, count: 1 << 33, attempts: 2, label: label() };
    let lease = Lease {
        topic: TOPIC,
        offset: 301,
        count: 10,
        attempt: 3,
        consumer: consumer(),
        renewed_at: Some(Millis::new(1 << 42)),
        granted_before: 70_000,
        granted_in: 300,
        label: label(),
    };
    let delayed = DelayedRun { run, due: Millis::new(1 << 41) };
    let first = rows::queue::positions_per_page();
    all.extend(page(QUEUE.get(), [(3, run), (1 << 40, ReadyRun { count: 1, ..run })]));
    all.extend(page(QUEUE.get(), [(300, delayed)]));
    let lasting = ReadyRun { label: Label { expires: Millis::default(), ..label() }, ..run };
    let dead = DeadRun {
        run: lasting,
        failure: "out of stock".parse().ok(),
        reason: DeathReason::MaxAttempts,
        dead_lettered_at: Millis::new(1 << 41),
        state: crate::vhost::MoveState::Blocked(QUEUE),
        destination: Some(Destination {
            address: crate::Address { topic: topic("failed"), routing_key: None },
            guarantee: Guarantee::AtLeastOnce,
        }),
    };
    all.extend(page(QUEUE.get(), [(74, dead)]));
    let bytes = rows::queue::encode_lease_page(&BTreeMap::from([(first, lease)]), 1).unwrap();
    all.extend(Example::row(
        (RowKey::Leases(QUEUE, 1), ""),
        vec![(0, lease)],
        bytes,
        decode_row::<rows::queue::LeasePage>,
    ));
    let identity = Some(ConsumerIdentity { token: [7; 16], epoch: 1 << 50 });
    for (name, identity) in [("nameless", None), ("known", identity)] {
        let id = consumer();
        let mut consumer = Consumer {
            id,
            node: NodeId::new(3),
            queue: QUEUE,
            credit: 1_000,
            priority: -7,
            attach_order: 1 << 40,
            identity,
            mode: ConsumerMode::Passive,
            suspended_after: Some(300),
            ..Consumer::default()
        };
        consumer.granted = 1 << 40;
        let bytes = encode_row(&consumer);
        let decode = move |bytes: &[u8]| decode_row(bytes).map(|stored| Consumer { id, ..stored });
        all.extend(Example::row((RowKey::Consumer(id), name), consumer, bytes, decode));
    }
    all.extend(Example::plain_row((RowKey::TopicDeclaration(TOPIC), ""), declaration()));
    all.extend(Example::plain_row((RowKey::QueueDeclaration(QUEUE), ""), declaration()));
    all.extend(Example::plain_row((RowKey::VhostProperties, ""), super::administration::vhost_properties()));
    all.extend(Example::plain_row(
        (RowKey::Policy(KeyHash::of(b"cap")), ""),
        super::administration::policy(),
    ));
    all.extend(Example::plain_row((RowKey::Link(KeyHash::of(b"away")), ""), super::administration::link()));
    all.extend(Example::plain_row(
        (RowKey::QueueMessageIds(QUEUE, 1), ""),
        rows::topic::IdPage { first: 512, ids: Vec::new() },
    ));
    all
}

fn system_rows() -> Vec<Example> {
    let mut all = Vec::new();
    let node = node_record();
    all.extend(Example::plain_row((RowKey::Node(node.node), ""), node));
    let view = VhostView {
        id: VhostId::new(2),
        name: vhost(),
        group: GroupId::new(300),
        revision: 301,
        replicas: Some(crate::ReplicaCount::Five),
    };
    all.extend(Example::plain_row((RowKey::Vhost(view.id), ""), view));
    let placement = Placement {
        group: GroupId::new(300),
        vhost: VhostId::new(2),
        initial_voters: vec![Voter { node: NodeId::new(1), incarnation: Incarnation::new(1 << 60) }],
        nodes: vec![NodeId::new(1), NodeId::new(300)],
    };
    let key = RowKey::Placement(placement.group);
    all.extend(Example::plain_row((key, ""), placement));
    all
}

pub(super) fn examples() -> Vec<Example> {
    [group_rows(), topic_rows(), queue_rows(), system_rows()].into_iter().flatten().collect()
}
