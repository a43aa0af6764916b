//! Examples of the operations and answers for sessions, virtual hosts and messages, and of the values inside them.

use super::Example;
use crate::codec::entry;
use crate::config::deletion::{ConfigureMode, Deletion};
use crate::message::options::{KeyHash, Label, MessageOptions};
use crate::message::provenance::DeathReason;
use crate::op::applied::{Answer, Appended, Deliver, Discarded, Effect, LeaseRun, SettleResult};
use crate::op::batch::{Batch, Envelope, Origin};
use crate::op::publishes::Publishes;
use crate::op::settlement::{Settlement, Verdict};
use crate::op::{
    Commit, CommitSettle, CompactedBlock, ConsumerIdentity, ConsumerMode, DeadLetterAction, DeadLetterRange,
    DeadLetterSource, DeleteConditions, Match, MovedBlock, MovedFragments, NodeFailure, NodeRecord, Op,
    Publish, PublishRun, RetainedRun, Rewrite, RunLocation, RunRef, SessionOp, Start, SystemOp, VhostOp,
};
use crate::op_error::OpError;
use crate::sessions::SessionKind;
use crate::sessions::owner::SessionOwner;
use crate::sessions::producers::Producer;
use crate::vhost::Abandonment;
use crate::{Declare, Entity};
use bytes::Bytes;
use quorate_topology::{
    AppliedPolicies, BacklogLimit, Backoff, DeadLetterLimits, Declaration, ExchangeKind, Lifetime, Owner,
    QueueConfig, QueueKind, Routing, SettingValue, Settings, TopicConfig, WhenFull, table,
};
use quorate_types::message::{Header, Value};
use quorate_types::{
    BootId, ConsumerId, Filter, FilterKind, GroupId, HeaderMatch, Incarnation, Kind, LogId, MatchRule,
    Millis, NodeId, ProducerName, QueueId, QueueName, Reason, Refusal, RoutingKey, Selector, SessionId,
    TopicId, TopicName, UserName, VhostId, VhostName,
};
use std::time::Duration;

pub(super) fn topic(name: &str) -> TopicName {
    TopicName::parse(name).unwrap()
}

pub(super) fn queue() -> QueueName {
    QueueName::parse("billing").unwrap()
}

pub(super) fn vhost() -> VhostName {
    VhostName::parse("shop").unwrap()
}

pub(super) fn node_record() -> NodeRecord {
    NodeRecord {
        node: NodeId::new(3),
        incarnation: Incarnation::new(1 << 60),
        peer_address: "node3:7421".to_owned(),
        client_address: "node3:7411".to_owned(),
    }
}

pub(super) fn consumer() -> ConsumerId {
    ConsumerId { session: SessionId::new(300), number: 7 }
}

pub(super) fn label() -> Label {
    Label {
        key: KeyHash::of(b"customer 7").into(),
        priority: 9,
        expires: Millis::new(1 << 42),
        due_after_secs: 3_600,
        rest_due_after_secs: 7_200,
        revocations: 300,
        redriven: Some(DeathReason::Rejected),
        payload_bytes: Some(300),
    }
}

pub(super) fn topic_config() -> TopicConfig {
    TopicConfig {
        retention_age: Some(Duration::from_millis(86_400_001)),
        retention_bytes: Some(1 << 40),
        alternate_topic: Some(topic("rest")),
        compacted: true,
        message_id_window: Some(Duration::from_secs(3_600)),
        routing: Routing::Name,
        hash_input: quorate_topology::HashInput::Header("customer".into()),
        delete_when_unused: true,
        message_ids_max: Some(9),
        is_internal: true,
        has_delays: false,
        kind: ExchangeKind::Headers,
        has_routing_key_as_key: true,
        ignores_message_id_property: false,
    }
}

pub(super) fn queue_config() -> QueueConfig {
    QueueConfig {
        consumer_timeout: Some(Duration::from_secs(30)),
        max_attempts: Some(5),
        backoff: Backoff::Exponential { first: Duration::from_millis(10), max: Duration::from_secs(60) },
        dead_letter_topic: Some(topic("dead")),
        dead_letter_routing_key: Some(RoutingKey::parse("failed").unwrap()),
        ttl: Some(Duration::from_secs(90)),
        dead_letters: DeadLetterLimits {
            age: Duration::from_secs(86_400),
            messages_max: 1_000,
            bytes_max: 1 << 20,
        },
        retry_type: Some(quorate_topology::RetryType::Returned),
        backlog: BacklogLimit {
            messages_max: Some(1_000),
            bytes_max: Some(1 << 30),
            when_full: WhenFull::DropOldest,
        },
        priority_max: 9,
        kind: QueueKind::KeyOrdered,
        lifetime: Lifetime {
            owner: Some(owner()),
            delete_when_unused: true,
            expires_after: Some(Duration::from_secs(300)),
        },
        dead_letter_at_least_once: true,
        keep_rejected: false,
        message_id_window: Some(Duration::from_secs(8)),
        message_ids_max: Some(9),
        queue_type: quorate_topology::QueueType::Quorum,
    }
}

fn owner() -> Owner {
    Owner { session: SessionId::new(300), connection: 70_000 }
}

pub(super) fn declaration() -> Declaration {
    let policies = AppliedPolicies {
        policy: Some("p".into()),
        operator_policy: None,
        definition: Settings::new().max_length(5),
        chosen_by: UserName::parse("anna").ok(),
    };
    Declaration {
        policies,
        ..Declaration::new(&Settings::new().auto_delete(true).annotation("owner", Some("billing team")))
    }
}

pub(super) fn selector() -> Selector {
    let headers = [
        Header::string("kind", &[0, 255]),
        Header::from_amqp(b"size", Value::Integer(3)),
        Header::from_amqp(b"tier", Value::Void),
    ];
    Selector {
        filter: Filter::parse("orders.*.packed").unwrap(),
        headers: Some(HeaderMatch::new(MatchRule::Any, headers).unwrap()),
        arguments: "{}".into(),
    }
}

fn options() -> MessageOptions {
    MessageOptions {
        id_ttl_ms: 700,
        is_id_from_header: true,
        key: KeyHash::of(b"customer 7"),
        message_id: KeyHash::of(b"order 1"),
        tombstone: true,
        priority: 9,
        ttl_ms: 60_000,
        deliver_at: Millis::new(1 << 41),
        delay_ms: 5_000,
        mqtt: None,
    }
}

fn publish(name: &str, options: MessageOptions) -> Publish {
    let run = |routing_key: &str, count, options| PublishRun {
        routing_key: RoutingKey::parse(routing_key).unwrap(),
        count,
        options,
    };
    Publish {
        topic: topic(name),
        runs: vec![run("orders.7.packed", 3, options), run("", 1, MessageOptions::default())],
        fragment_bytes: 70_000,
        message_bytes_max: 300,
        create_topic: true,
        mandatory: true,
    }
}

fn settlement(verdict: Verdict) -> Settlement {
    Settlement { first: 70_000, last: 70_009, attempt: 2, verdict, failure: None }
}

fn session_ops() -> Vec<SessionOp> {
    let producer = ProducerName::parse("ingest").unwrap();
    vec![
        SessionOp::OpenNodeSession { node: NodeId::new(3), boot: BootId::new(300) },
        SessionOp::OpenSession {
            owner: SessionOwner::User(KeyHash::of(b"anna")),
            timeout: Duration::from_millis(30_500),
        },
        SessionOp::OpenProducer {
            producer: producer.clone(),
            instance: Some([7; 16]),
            timeout: Duration::from_secs(3_600),
            owner: SessionOwner::User(KeyHash::of(b"anna")),
        },
        SessionOp::DeleteProducer { producer, user: None },
        SessionOp::CloseSession { session: SessionId::new(300) },
        SessionOp::ExpireNode { session: SessionId::new(301) },
        SessionOp::SetNodeFailure {
            session: SessionId::new(301),
            failure: Some(NodeFailure { last_index: 300, has_exited: true }),
        },
    ]
}

fn metadata_ops() -> Vec<VhostOp> {
    let filter = Filter::parse("orders.#").unwrap();
    vec![
        Declare {
            owner: Some(owner()),
            bindings: [(topic("orders"), vec![selector()])].into(),
            create_topics: true,
            ..Declare::queue(queue(), declaration())
        }
        .into(),
        VhostOp::Configure {
            object: Entity::Topic(topic("orders")),
            changes: Settings::new().reset(table::RETENTION_AGE),
            policies: Some(Box::new(declaration().policies)),
            mode: ConfigureMode::DryRun,
        },
        VhostOp::DeleteTopic { topic: topic("orders"), if_unused: true },
        VhostOp::DeleteQueue {
            queue: queue(),
            conditions: DeleteConditions { if_unused: true, if_empty: false, owner: Some(owner()) },
        },
        VhostOp::RenewQueue { queue: queue(), is_poll: false },
        VhostOp::Bind {
            topic: topic("orders"),
            queue: queue(),
            selectors: vec![selector(), Selector::from(filter.clone())],
            start: Start::Time(Millis::new(1 << 41)),
            create_topic: true,
        },
        VhostOp::Unbind { topic: topic("orders"), queue: queue(), selector: selector() },
        VhostOp::BindTopic { from: topic("orders"), to: topic("archive"), selectors: vec![filter.into()] },
        VhostOp::UnbindTopic { from: topic("orders"), to: topic("archive"), selector: selector() },
        VhostOp::Purge { queue: queue(), before: Some(70_000) },
        VhostOp::Cancel { topic: topic("orders"), offset: 70_000 },
        VhostOp::Seek { queue: queue(), to: Start::Offset(7) },
        VhostOp::PreviewSeek { queue: queue(), to: Start::Offset(7) },
        VhostOp::ResolveDeadLetters {
            queue: queue(),
            source: DeadLetterSource::Queued,
            action: DeadLetterAction::Redrive,
            ranges: vec![DeadLetterRange { first: 300, last: 70_000 }],
        },
        VhostOp::SetPaused { queue: queue(), paused: true, user: UserName::parse("ann").ok() },
        VhostOp::Close { revision: 300 },
        VhostOp::CloseForRestore { revision: 300, dry_run: true },
        VhostOp::BeginTimeline { at: Millis::new(1 << 41) },
        VhostOp::PauseLinks,
        VhostOp::Open { revision: 301 },
    ]
}

fn message_ops() -> Vec<VhostOp> {
    let publishes =
        || Publishes::new(&[publish("orders", options()), publish("rest", MessageOptions::default())]);
    let identity = ConsumerIdentity { token: [9; 16], epoch: 1 << 40 };
    let settle = CommitSettle {
        queue: queue(),
        token: [9; 16],
        epoch: 1 << 40,
        settlements: vec![settlement(Verdict::Ack)],
    };
    vec![
        VhostOp::Publish(publishes()),
        VhostOp::Commit(Box::new(Commit { settles: vec![settle], publishes: publishes(), must_store: true })),
        VhostOp::Attach {
            consumer: consumer(),
            queue: queue(),
            credit: 1_000,
            priority: -7,
            identity: Some(identity),
            mode: ConsumerMode::Exclusive,
            held: vec![crate::LeaseRange { first: 300, last: 70_000, attempt: 2 }],
        },
        VhostOp::MakePassive { consumer: consumer() },
        VhostOp::Pull { consumer: consumer() },
        VhostOp::Detach { consumer: consumer(), written: 70_000, is_lost: false },
        VhostOp::SetCredit { consumer: consumer(), credit: 10 },
        VhostOp::ReportSent { consumer: consumer(), sent: 2_000 },
        VhostOp::ResizeWindow {
            consumer: consumer(),
            sent: 2_000,
            size: crate::WindowSize { messages: 4_000, takes_bursts: true },
        },
        VhostOp::SettleAndPublish(Box::new(crate::SettleAndPublish {
            settles: [(consumer(), vec![settlement(Verdict::Ack)])].into(),
            publishes: publishes(),
        })),
        VhostOp::Settle {
            consumer: consumer(),
            settlements: vec![
                settlement(Verdict::Ack),
                settlement(Verdict::NackAfter { delay_ms: 300 }),
                Settlement { failure: "out of stock".parse().ok(), ..settlement(Verdict::Reject) },
            ],
        },
        VhostOp::Backfill {
            topic: TopicId::new(4),
            queue: QueueId::new(5),
            version: 6,
            from: 300,
            to: 70_000,
            matches: vec![Match { offset: 301, count: 2, options: options() }],
        },
        VhostOp::ConfigureVhost(super::administration::vhost_settings()),
        VhostOp::ChangeLink(crate::LinkChange::Put(super::administration::link().into())),
        VhostOp::Measure {
            queue: QueueId::new(3),
            runs: vec![crate::MeasuredRun { position: 1, count: 2, payload_bytes: 300 }],
        },
        VhostOp::MoveDeadLetters {
            queue: QueueId::new(5),
            runs: vec![crate::DeadLetterRun {
                content: Some(Bytes::from_static(b"message")),
                first: 300,
                count: 2,
                routing_key: "a.b".to_owned(),
                options: options(),
                payload_bytes: Some(300),
            }],
        },
        VhostOp::Rewrite(vec![
            Rewrite::Compact(CompactedBlock {
                topic: TopicId::new(4),
                first: 300,
                index: 70_000,
                runs: vec![RetainedRun { offset: 301, count: 2, fragment_bytes: 600 }],
                unsettled: vec![RunRef { queue: QueueId::new(5), location: RunLocation::Dead(7) }],
            }),
            Rewrite::Move(MovedFragments {
                index: 70_000,
                from: 4_000,
                bytes: 600,
                blocks: vec![MovedBlock { topic: TopicId::new(4), first: 300, count: 2 }],
            }),
        ]),
    ]
}

fn system_ops() -> Vec<SystemOp> {
    vec![
        SystemOp::FormCluster { nodes: vec![node_record()] },
        SystemOp::RegisterNode { node: node_record() },
        SystemOp::CreateVhost { vhost: vhost(), silent_nodes: Vec::new() },
        SystemOp::DeleteVhost { vhost: vhost(), id: VhostId::new(2), revision: 300 },
    ]
}

fn discarded() -> Vec<Discarded> {
    vec![Discarded { first: 1, count: 2 }]
}

fn appended() -> Appended {
    let duplicate_of = Some(LogId { term: 2, index: 70_000 });
    Appended {
        first_offset: 300,
        count: 4,
        routed: 2,
        duplicate_of,
        discarded: discarded(),
        refused: discarded(),
    }
}

fn answers() -> Vec<Answer> {
    let log_id = LogId { term: 3, index: 70_000 };
    vec![
        Answer::Done,
        Answer::SessionOpened { session: SessionId::new(300) },
        Answer::ProducerOpened { session: SessionId::new(300), epoch: 7, last_sequence: 70_000 },
        Answer::Published {
            outcomes: vec![Ok(appended()), Err(OpError::TopicNotFound("orders".to_owned()))],
            log_id,
        },
        Answer::Committed { appended: vec![appended()], log_id },
        Answer::Settled { results: vec![SettleResult { settled: 300, stale: 1 }] },
        Answer::Purged { messages: 70_000 },
        Answer::Configured(Deletion { messages: 300, bytes: 70_000 }),
        Answer::Created { is_new: true },
        Answer::Pulled { run: Some(lease_run()), remaining: 300 },
        Answer::Resumed { kept: 300 },
        Answer::Cancelled { queues: 2 },
        Answer::VhostCreated { id: VhostId::new(2), group: GroupId::new(300), revision: 7 },
        Answer::DeadLetters { messages: 300, remaining: Some(DeadLetterRange { first: 301, last: 70_000 }) },
    ]
}

fn lease_run() -> LeaseRun {
    LeaseRun {
        position: 70_000,
        topic: TopicId::new(4),
        offset: 300,
        count: 10,
        attempt: 2,
        revocations: 1,
        granted_before: 1 << 40,
        is_redriven: true,
    }
}

fn effects() -> Vec<Effect> {
    vec![
        Effect::Deliver(Deliver { node: NodeId::new(3), consumer: consumer(), runs: vec![lease_run()] }),
        Effect::CloseConsumer {
            node: NodeId::new(3),
            consumer: consumer(),
            refusal: OpError::NodeExpired(NodeId::new(3)),
        },
        Effect::DropBlock { index: 70_000 },
        Effect::PlacementChanged,
        Effect::RecordAck { node: NodeId::new(3), consumer: consumer() },
        Effect::RequestFlush { node: NodeId::new(3), consumer: consumer() },
    ]
}

/// Examples of the values inside operations and rows.
fn nested_values() -> Vec<Example> {
    let second = Duration::from_secs(1);
    let starts = [Start::Latest, Start::Offset(300), Start::Time(Millis::new(1 << 41))];
    let verdicts = [
        Verdict::Ack,
        Verdict::Nack,
        Verdict::Reject,
        Verdict::NackAfter { delay_ms: 300 },
        Verdict::Extend,
        Verdict::Release,
        Verdict::Return,
        Verdict::Skip,
        Verdict::Deny,
        Verdict::AutoAck,
        Verdict::Park(crate::PermissionsChecksum(70_000)),
    ];
    let backoffs = [
        Backoff::None,
        Backoff::Fixed { delay: second },
        Backoff::Linear { step: second, max: 5 * second },
        Backoff::Exponential { first: second, max: 5 * second },
    ];
    let full = [WhenFull::RejectPublish, WhenFull::DropOldest, WhenFull::DeadLetterNewest];
    let kinds = [QueueKind::Shared, QueueKind::Failover, QueueKind::KeyOrdered];
    let deaths =
        [DeathReason::Rejected, DeathReason::MaxAttempts, DeathReason::Expired, DeathReason::BacklogFull];
    let producer = Producer {
        name: ProducerName::parse("ingest").unwrap(),
        timeout: second,
        epoch: 300,
        instance: Some([7; 16]),
        first_session: SessionId::new(1),
        previous: Some((SessionId::new(2), Some([8; 16]))),
        owner: SessionOwner::User(KeyHash::of(b"anna")),
    };
    let session_kinds = [
        SessionKind::Client { owner: SessionOwner::User(KeyHash::of(b"anna")), timeout: second },
        SessionKind::Node { node: NodeId::new(3), boot: BootId::new(300), failure: None },
        SessionKind::Producer(Box::new(producer)),
    ];
    let mut all =
        vec![Example::value("label", "full", label()), Example::value("label", "plain", Label::default())];
    all.extend(starts.map(|start| Example::variant("start", start)));
    all.extend(verdicts.map(|verdict| Example::variant("verdict", verdict)));
    all.extend(backoffs.map(|backoff| Example::variant("backoff", backoff)));
    all.extend(full.map(|when| Example::variant("when_full", when)));
    all.extend(kinds.map(|kind| Example::variant("queue_kind", kind)));
    all.extend([MatchRule::All, MatchRule::Any].map(|rule| Example::variant("match_rule", rule)));
    all.extend(
        [Routing::Filters, Routing::Name, Routing::Hash].map(|routing| Example::variant("routing", routing)),
    );
    all.extend(
        [FilterKind::Pattern, FilterKind::Exact, FilterKind::All]
            .map(|kind| Example::variant("filter_kind", kind)),
    );
    all.extend(
        [RunLocation::Queued(300), RunLocation::Dead(7)].map(|place| Example::variant("run_place", place)),
    );
    let sources = [DeadLetterSource::Retained, DeadLetterSource::Queued];
    all.extend(sources.map(|source| Example::variant("dead_letter_source", source)));
    let actions = [DeadLetterAction::Redrive, DeadLetterAction::Discard];
    all.extend(actions.map(|action| Example::variant("dead_letter_action", action)));
    let modes = [
        ConsumerMode::Normal,
        ConsumerMode::Exclusive,
        ConsumerMode::Passive,
        ConsumerMode::Mover,
        ConsumerMode::Link,
        ConsumerMode::PassiveLink,
    ];
    all.extend(modes.map(|mode| Example::variant("consumer_mode", mode)));
    all.extend(crate::LinkKind::ALL.map(|kind| Example::variant("link_kind", kind)));
    all.extend(super::administration::LINK_PAUSES.map(|pause| Example::variant("link_pause", pause)));
    all.extend(super::administration::link_changes().map(|change| Example::variant("link_change", change)));
    let abandonments = [Abandonment::LastConsumerLeft, Abandonment::OwnerEnded];
    all.extend(abandonments.map(|reason| Example::variant("abandonment", reason)));
    all.extend(deaths.map(|death| Example::variant("death", death)));
    all.extend(session_kinds.map(|party| Example::variant("party", party)));
    all.extend(
        [Kind::Refused, Kind::Retryable, Kind::Fatal].map(|kind| Example::variant("kind_of_reason", kind)),
    );
    all
}

fn settings() -> Vec<Example> {
    let modes = [ConfigureMode::KeepMessages, ConfigureMode::AllowDeletion, ConfigureMode::DryRun];
    let mut all = Vec::from(modes.map(|mode| Example::variant("configure_mode", mode)));
    let values = [SettingValue::Flag(true), SettingValue::Integer(-1), "text".into(), SettingValue::Unset];
    all.extend(values.map(|value| Example::variant("setting_value", value)));
    all
}

/// Examples of the containers around operations and answers: envelopes, replies, refusals and log entries.
fn containers() -> Vec<Example> {
    let session = Origin::Session { session: SessionId::new(300), sequence: 70_000 };
    let tick = Envelope { origin: Origin::Unnumbered, op: Op::Tick };
    let detach = Envelope {
        origin: session,
        op: VhostOp::Detach { consumer: consumer(), written: 1, is_lost: false }.into(),
    };
    let batch = Batch {
        timestamp: Millis::new(1 << 41),
        ops: vec![tick.clone(), detach.clone()],
        block: Bytes::from_static(b"payloads"),
    };
    let refusal = Refusal::new(Reason::TopicNotFound, "topic orders does not exist");
    let mut all = vec![
        Example::variant("origin", session),
        Example::variant("origin", Origin::Unnumbered),
        Example::value("refusal", "TOPIC_NOT_FOUND", refusal.clone()),
    ];
    for (name, envelope) in [("leader", tick), ("session", detach)] {
        let bytes = entry::encode_envelope(&envelope).to_vec();
        all.push(Example::with_codec(("envelope", name.to_owned()), envelope, bytes, entry::decode_envelope));
    }
    for (name, reply) in [("done", Ok(Answer::Done)), ("refused", Err(refusal))] {
        let bytes = entry::encode_reply(&reply).to_vec();
        all.push(Example::with_codec(("reply", name.to_owned()), reply, bytes, entry::decode_reply));
    }
    let bytes = entry::encode(&batch).to_vec();
    let decode = |bytes: &[u8]| entry::decode(Bytes::copy_from_slice(bytes));
    all.push(Example::with_codec(("entry", "batch".to_owned()), batch, bytes, decode));
    all.extend(Reason::ALL.iter().map(|reason| Example::value("reason", reason.code(), *reason)));
    all
}

pub(super) fn examples() -> Vec<Example> {
    let ops = [
        SessionOp::CloseSession { session: SessionId::new(300) }.into(),
        VhostOp::Close { revision: 300 }.into(),
        SystemOp::EndDrain { node: NodeId::new(3) }.into(),
        Op::Tick,
        Op::RaiseVersion { to: 2 },
    ];
    let vhost_ops = metadata_ops().into_iter().chain(message_ops());

    let mut all = Vec::from(ops.map(|op| Example::variant("op", op)));
    all.extend(session_ops().into_iter().map(|op| Example::variant("session_op", op)));
    all.extend(vhost_ops.map(|op| Example::variant("vhost_op", op)));
    all.extend(system_ops().into_iter().map(|op| Example::variant("system_op", op)));
    all.extend(answers().into_iter().map(|answer| Example::variant("answer", answer)));
    all.extend(effects().into_iter().map(|effect| Example::variant("effect", effect)));
    all.extend(nested_values());
    all.extend(settings());
    all.extend(containers());
    all
}
