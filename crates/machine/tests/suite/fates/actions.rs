//! The random actions of applications, devices, links and operators.

use super::host::Host;
use super::message::Message;
use super::oracle::Requests;
use super::publishes::Published;
use crate::common::{self, queue_name, topic};
use crate::properties::backup::backup_and_restore;
use bytes::Bytes;
use quorate_machine::{
    Answer, Commit, CommitSettle, ConfigureMode, ConsumerIdentity, ConsumerMode, ConsumerToken, ConsumerView,
    DeadLetterRange, Declare, DeleteConditions, Discarded, Entity, KeyHash, MessageOptions, MqttConnect,
    MqttOp, MqttOptions, MqttUser, NewMessage, PermissionsChecksum, PublishBatch, QueueView,
    SettleAndPublish, Settlement, Start, Verdict, VhostOp,
};
use quorate_topology::generate::{SettingsGenerator, payload_bytes};
use quorate_topology::{
    AppliedPolicies, Declaration, Family, ObjectType, QueueType, Routing, Settings, TopicConfig,
};
use quorate_types::mqtt::{
    self, ClientId, Qos, RetainHandling, Subscription, SubscriptionOptions, TopicFilter,
};
use quorate_types::{ConsumerId, QueueName};
use std::time::Duration;

/// The topic that routes by the names of queues.
pub(super) const BY_NAME: &str = "names";
const TOPICS: [&str; 5] = ["t", "u", "v", mqtt::TOPIC, BY_NAME];
const QUEUES: [&str; 4] = ["a", "b", "c", "d"];
const STREAM: &str = "s";
const STREAM_TOPIC: &str = "amq.stream.s";
const ROUTING_KEYS: [&str; 4] = ["a", "b", "c", STREAM];
const GENERATOR: SettingsGenerator<'_> = SettingsGenerator { topics: &TOPICS, routing_keys: &ROUTING_KEYS };

/// The device that subscribes with QoS 0.
pub(super) const CARELESS_DEVICE: &str = "careless";
pub(super) const DEVICES: [&str; 2] = ["careful", CARELESS_DEVICE];

impl Host {
    pub(super) fn set_up(&mut self) {
        let plain = Declaration::new(&Settings::new());
        assert!(self.run(Declare::topic(topic(mqtt::TOPIC), plain.clone())));
        assert!(self.run(Declare::topic(topic(BY_NAME), plain.or_type(TopicConfig::BY_NAME_TYPE))));

        self.declare_missing();
        (0..8).for_each(|_| self.bind());
    }

    pub(super) fn act(&mut self) {
        let queues = Vec::from_iter(self.snapshot.queues.iter().map(|queue| queue.view.clone()));
        let Some(queue) = self.pick_if_any(&queues) else { return self.declare_missing() };

        match self.below(100) {
            0..20 => self.publish(None),
            20..40 => self.consume(),
            40..48 => {
                let mode = self.pick(&[
                    ConsumerMode::Normal,
                    ConsumerMode::Normal,
                    ConsumerMode::Link,
                    ConsumerMode::Mover,
                ]);
                let credit = self.pick(&[1, 3, 20]);
                self.attach(&queue, credit, mode);
            }
            48..70 => self.lead(),
            70..77 => self.configure(Entity::Queue(queue.stats.name)),
            77..79 => {
                let name = self.pick(&["t", "u", "v", STREAM_TOPIC]);
                self.configure(if name == STREAM_TOPIC {
                    Entity::Queue(queue_name(STREAM))
                } else {
                    Entity::Topic(topic(name))
                });
            }
            79..83 => self.bind(),
            83..85 => self.declare_missing(),
            85..87 => {
                let device = self.pick(&DEVICES);
                self.connect(device, 3);
            }
            87..98 => self.operate(queue),
            98 if self.driver.log.len().is_multiple_of(2) => self.begin_timeline(),
            98 => self.driver.machine = self.driver.reloaded(),
            _ => self.restore(),
        }
    }

    pub(super) fn attach(&mut self, queue: &QueueView, credit: u32, mode: ConsumerMode) {
        let consumer = self.new_consumer();
        let uses_amqp = mode.only_forwards() || self.below(3) == 0;
        let epoch = if uses_amqp { ConsumerIdentity::LAST_EPOCH } else { 1 };
        let identity = Some(ConsumerIdentity { token: token_of(consumer), epoch });

        self.run(VhostOp::Attach {
            consumer,
            queue: queue.stats.name.clone(),
            credit,
            priority: 0,
            identity,
            mode,
            held: Vec::new(),
        });
    }

    pub(super) fn connect(&mut self, device: &str, credit: u32) {
        let consumer = self.new_consumer();
        let client_id = ClientId::parse(device).unwrap();
        let user = MqttUser { name: self.pick(&["ann", "bob"]).to_owned(), roles: None };
        self.run(MqttOp::Connect(MqttConnect {
            consumer,
            replaces: self.driver.state().mqtt_session(&client_id).and_then(|session| session.user),
            client_id,
            user: Some(user),
            limits_due_wills: false,
            clean_start: false,
            expiry_secs: u32::MAX,
            absence_max: Some(Duration::from_secs(1)),
            will: None,
            credit,
        }));

        let qos = if device == CARELESS_DEVICE { Qos::AtMostOnce } else { Qos::AtLeastOnce };
        let subscription = Subscription {
            filter: TopicFilter::parse(self.pick(&["#", "a"])).unwrap(),
            options: SubscriptionOptions { qos, ..SubscriptionOptions::default() },
            retain_handling: RetainHandling::Always,
        };
        self.run(MqttOp::Subscribe { consumer, subscription });
    }

    pub(super) fn settle(&mut self, consumer: &ConsumerView, settlement: Settlement) -> bool {
        let requests = settling(consumer, &settlement);

        self.request(VhostOp::Settle { consumer: consumer.consumer, settlements: vec![settlement] }, requests)
    }

    fn new_consumer(&self) -> ConsumerId {
        ConsumerId { session: self.session, number: self.driver.log.len() as u64 }
    }

    fn lead(&mut self) {
        let millis = self.pick(&[1, 60, 200, 600, 4_000]);

        match self.below(10) {
            0..3 => self.wait(millis),
            3..6 => {
                self.driver.time += millis;
                self.tick();
            }
            6 => drop(self.move_messages(3)),
            7 => drop(self.measure() | self.scan()),
            8 => drop(self.rewrite()),
            _ => {
                if let Some(step) = common::move_proposal(&self.driver, 100) {
                    self.apply_for_leader(&step, &Requests::default());
                }
            }
        }
    }

    fn declare_missing(&mut self) {
        for name in TOPICS {
            if self.snapshot.topic_named(name).is_none() {
                let settings = GENERATOR.declaration(ObjectType::Topic, &mut |end| self.below(end));
                self.run_with(&settings, Declare::topic(topic(name), Declaration::new(&settings)).into());
            }
        }

        for name in QUEUES.into_iter().chain([STREAM]) {
            if self.snapshot.queue_named(name).is_none() {
                let object =
                    if name == STREAM { ObjectType::Stream } else { self.pick(&ObjectType::ALL[..3]) };
                let mut settings = GENERATOR.declaration(object, &mut |end| self.below(end));

                // A delivery limit drops a message only if three settings agree, which is too rare to leave to chance.
                if name != STREAM && self.below(20) == 0 {
                    settings = Settings::new().delivery_limit(1).dead_letter_messages_max(0);
                }
                self.run_with(
                    &settings,
                    Declare::queue(queue_name(name), Declaration::new(&settings)).into(),
                );
            }
        }

        let mut reader = Declare::queue(
            queue_name("reader"),
            Declaration::internal(QueueType::StreamReader, Settings::new()),
        );
        reader.bindings.insert(topic(STREAM_TOPIC), vec![common::selector("#")]);
        self.run(reader);
    }

    fn run_with(&mut self, settings: &Settings, op: VhostOp) {
        if self.run(op) {
            self.probes.extend(settings.iter().map(|(key, _)| key.to_owned()));
        }
    }

    /// Changes the settings or the policy.
    fn configure(&mut self, object: Entity) {
        let (object_type, queue_type) = match &object {
            Entity::Topic(_) => (ObjectType::Topic, QueueType::Standard),
            Entity::Queue(name) => match self.driver.state().queue_declaration(name.as_str()) {
                Some(declared) => (declared.object_type(Family::Queue), declared.queue_type()),
                None => (ObjectType::Stream, QueueType::Standard),
            },
        };
        let mode =
            self.pick(&[ConfigureMode::AllowDeletion, ConfigureMode::AllowDeletion, ConfigureMode::DryRun]);

        if !queue_type.is_internal() && self.below(2) == 0 {
            let changes = GENERATOR.changes(object_type, &mut |end| self.below(end));
            self.run(VhostOp::Configure { object, changes, policies: None, mode });
        } else if !queue_type.is_internal() || queue_type.is_mqtt() {
            let definition = GENERATOR.policy(object_type, &mut |end| self.below(end));
            let policies = Some(Box::new(AppliedPolicies {
                definition: definition.clone(),
                ..AppliedPolicies::default()
            }));
            self.run_with(
                &definition,
                VhostOp::Configure { object, changes: Settings::new(), policies, mode },
            );
        }
    }

    fn bind(&mut self) {
        let from = self.pick(&TOPICS[..4]);
        let by_hash =
            self.snapshot.topic_named(from).is_some_and(|view| view.config.routing == Routing::Hash);
        let filter = if by_hash { "all:1" } else { self.pick(&["#", "#", "a", "b", "#{all:x-delay=0}"]) };

        if self.below(4) == 0 {
            let to = topic(self.pick(&["t", "u", mqtt::TOPIC, STREAM_TOPIC]));
            self.run(VhostOp::BindTopic { from: topic(from), to, selectors: vec![common::selector(filter)] });
        } else {
            let start = self.pick(&[Start::Latest, Start::Latest, Start::Offset(0)]);
            let op = common::bind_from(from, self.pick(&QUEUES), &[filter], start);
            self.request(op, Requests { starts_replay: start != Start::Latest, ..Requests::default() });
        }
    }

    /// Does one of the things that an operator can do to a queue.
    fn operate(&mut self, view: QueueView) {
        let queue: QueueName = view.stats.name.clone();
        let all = vec![DeadLetterRange::ALL];
        let mut requests = Requests::default();

        let op = match self.below(12) {
            0 => {
                self.ledger.purges.insert(view.id, view.next_position);
                VhostOp::Purge { queue, before: None }.into()
            }
            1 => {
                self.ledger.purges.insert(view.id, view.next_position);
                requests.sought = Some(view.id);
                requests.starts_replay = true;
                VhostOp::Seek { queue, to: self.pick(&[Start::Latest, Start::Time(Default::default())]) }
                    .into()
            }
            2..5 => {
                requests.redriven = Some(view.id);
                if self.below(2) == 0 {
                    common::redrive(queue, all)
                } else {
                    common::redrive_to_origin(queue, all)
                }
            }
            5 => {
                requests.discarded = Some(view.id);
                if self.below(2) == 0 {
                    common::discard(queue, all)
                } else {
                    common::discard_queued(queue, all)
                }
            }
            6 => {
                requests.deleted = Some(queue.to_string());
                VhostOp::DeleteQueue { queue, conditions: DeleteConditions::default() }.into()
            }
            7 => {
                let name = self.pick(&["t", "u", STREAM_TOPIC]);
                requests.deleted = Some(name.to_owned());
                VhostOp::DeleteTopic { topic: topic(name), if_unused: false }.into()
            }
            8 => {
                let copies = Vec::from_iter(self.snapshot.copies().map(|copy| copy.stored.place()));
                let Some((id, offset)) = self.pick_if_any(&copies) else { return };
                let Some(source) = self.snapshot.topic(id) else { return };
                requests.cancelled = Some((id, offset));
                VhostOp::Cancel { topic: source.view.name.clone(), offset }.into()
            }
            9 => VhostOp::SetPaused { queue, paused: view.stats.pause.is_none(), user: None }.into(),
            _ => {
                let Some(binding) = self.pick_if_any(&view.bindings) else { return };
                VhostOp::Unbind { topic: binding.topic, queue, selector: binding.selector }.into()
            }
        };
        self.request(op, requests);
    }

    fn restore(&mut self) {
        let (mut target, _) = backup_and_restore(&self.driver, 50, 1_000);
        target.time = self.driver.time;

        self.driver = target;
        self.session = self.driver.open_node_session(1, 2);
        self.check(&Requests::default());
        self.begin_timeline();
    }

    fn begin_timeline(&mut self) {
        assert!(self.run(VhostOp::BeginTimeline { at: self.driver.machine.now() }));
    }

    fn consume(&mut self) {
        let Some(consumer) = self.pick_if_any(&self.driver.consumers()) else { return };
        if self.below(6) == 0 {
            let is_lost = consumer.consumer.number.is_multiple_of(2);
            self.run(VhostOp::Detach { consumer: consumer.consumer, written: u64::MAX, is_lost });
            return;
        }

        let Some(lease) = self.pick_if_any(&self.driver.state().leases_of(consumer.consumer)) else { return };
        let last = lease.position + self.pick(&[0, lease.count - 1]);
        let ack = Settlement {
            first: lease.position,
            last,
            attempt: lease.attempt,
            verdict: Verdict::Ack,
            failure: None,
        };

        if consumer.mode.only_forwards() {
            self.publish(Some((consumer, ack)));
        } else if self.driver.state().queue_config(consumer.queue).unwrap().queue_type.is_mqtt() {
            let permissions = PermissionsChecksum(self.pick(&[1, 2]));
            let verdict = self.pick(&[
                Verdict::Ack,
                Verdict::AutoAck,
                Verdict::Skip,
                Verdict::Deny,
                Verdict::Release,
                Verdict::Park(permissions),
            ]);
            assert!(self.settle(&consumer, Settlement { verdict, ..ack }), "a device cannot settle");

            if self.below(3) == 0 {
                let to_end = self.below(2) == 0;
                self.run(MqttOp::Unpark { consumer: consumer.consumer, to_end });
            }
        } else if self.below(8) == 0 {
            self.publish(Some((consumer, ack)));
        } else {
            let verdict = self.pick(&[
                Verdict::Ack,
                Verdict::Reject,
                Verdict::Reject,
                Verdict::Nack,
                Verdict::Nack,
                Verdict::Return,
                Verdict::Release,
            ]);

            // Some messages fail again and again.
            let repeats = if verdict == Verdict::Nack { 3 } else { 1 };
            for attempt in (ack.attempt..).take(repeats) {
                self.settle(&consumer, Settlement { verdict, attempt, ..ack.clone() });
            }
        }
    }

    /// Publishes as AMQP does. A link publishes in a transaction with its ack, and a worker in one operation with it.
    fn publish(&mut self, acked: Option<(ConsumerView, Settlement)>) {
        let name = self.pick(&TOPICS);
        let first = self.ledger.messages.len();
        let (publishes, fragment) = self.new_batch(name);

        let mut requests =
            acked.as_ref().map_or_else(Requests::default, |(consumer, ack)| settling(consumer, ack));
        let is_link = acked.as_ref().is_some_and(|(consumer, _)| consumer.mode.only_forwards());
        let must_store = is_link && self.below(2) == 0;
        let op = match acked {
            None => VhostOp::Publish(publishes.clone()),
            Some((consumer, ack)) if !is_link => VhostOp::SettleAndPublish(Box::new(SettleAndPublish {
                settles: [(consumer.consumer, vec![ack])].into(),
                publishes: publishes.clone(),
            })),
            Some((consumer, ack)) => {
                let settle = CommitSettle {
                    queue: consumer.queue_name,
                    token: token_of(consumer.consumer),
                    epoch: 0,
                    settlements: vec![ack],
                };
                VhostOp::Commit(Box::new(Commit {
                    settles: vec![settle],
                    publishes: publishes.clone(),
                    must_store,
                }))
            }
        };

        let outcomes = match self.apply_unchecked(op, fragment) {
            Ok(Answer::Published { outcomes, .. }) => outcomes,
            Ok(Answer::Committed { appended, .. }) => appended.into_iter().map(Ok).collect(),
            _ => return self.check(&Requests::default()),
        };

        let mut numbers = first..;
        for (publish, outcome) in publishes.iter().zip(&outcomes) {
            for (index, number) in (0..u32::try_from(publish.count()).unwrap()).zip(&mut numbers) {
                let Ok(appended) = outcome else { continue };
                let is_refused = contains(&appended.refused, index);
                let is_discarded = contains(&appended.discarded, index);

                // A delayed copy reaches later topics, whatever the other queues have done.
                if !(is_refused || is_discarded) || self.ledger.messages[number].asks_for_delay {
                    self.ledger.accepted.insert(number);
                }
                let is_returned = publish.mandatory.then_some(is_discarded);
                requests.published.push(Published {
                    number,
                    topic: name,
                    is_refused,
                    is_returned,
                    must_store,
                });
            }
        }
        self.check(&requests);
    }

    fn new_batch(&mut self, name: &str) -> (quorate_machine::Publishes, Bytes) {
        let count = if self.below(30) == 0 { 70 } else { self.pick(&[1, 2, 4, 12]) };
        let mut batch = PublishBatch::default();

        // Neighbours that are alike share runs and blocks.
        let variety = self.pick(&[1, 3, 100]);
        let mut kind = None;
        let mandatory = self.below(3) == 0;

        for _ in 0..count {
            if kind.is_none() || self.below(variety) == 0 {
                kind = Some((
                    self.pick(&ROUTING_KEYS),
                    self.new_options(),
                    self.pick(&[0, 100, 700]),
                    payload_bytes(&mut |end| self.below(end)),
                ));
            }
            let (routing_key, options, delay_ms, size) = kind.unwrap();
            kind.take_if(|_| size > 100_000);

            let message = Message::new(self.ledger.messages.len(), routing_key, options, delay_ms, size);
            batch.push(&NewMessage {
                topic: &topic(name),
                stored: &message.body,
                routing_key: 0..0,
                further_routing_keys: routing_key,
                options,
                mandatory,
                may_share_outcome: true,
            });
            self.ledger.messages.push(message);
        }
        batch.encode()
    }

    fn new_options(&mut self) -> MessageOptions {
        if self.below(2) == 0 {
            return MessageOptions::default();
        }

        let key = KeyHash::of(self.pick(&["", "k", "l"]).as_bytes());
        let message_id = KeyHash::of(self.pick(&["", "", "", "i", "j"]).as_bytes());
        MessageOptions {
            key,
            message_id,
            is_id_from_header: message_id.is_some() && self.below(2) == 0,
            id_ttl_ms: if message_id.is_some() && self.ledger.messages.len().is_multiple_of(3) {
                100
            } else {
                0
            },
            priority: self.pick(&[0, 1, 7]),
            ttl_ms: self.pick(&[0, 0, 1, 300]),
            delay_ms: self.pick(&[0, 0, 2_000]),
            mqtt: self.pick(&[None, None, Some(MqttOptions::default())]),
            ..MessageOptions::default()
        }
    }
}

fn contains(ranges: &[Discarded], index: u32) -> bool {
    ranges.iter().any(|range| (range.first..range.first + range.count).contains(&index))
}

fn settling(consumer: &ConsumerView, settlement: &Settlement) -> Requests {
    Requests {
        settled: Some((consumer.queue, settlement.first..settlement.last + 1, settlement.verdict)),
        ..Requests::default()
    }
}

fn token_of(consumer: ConsumerId) -> ConsumerToken {
    u128::from(consumer.number).to_le_bytes()
}
