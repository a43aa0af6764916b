//! A virtual host that is used as MQTT connections and the leader use it. Each message is identified by a number in its payload.

use crate::common::{self, Driver, Step, VHOST};
use crate::properties::backup::backup_and_restore;
use bytes::Bytes;
use quorate_machine::{
    Answer, ConfigureMode, Entity, Envelope, HandshakeStep, Machine, MessageOptions, MqttConnect, MqttMatch,
    MqttOp, MqttOptions, MqttSessionView, MqttWill, Op, Origin, Publishes, Reply, RetainedChange, Verdict,
    VhostOp, block,
};
use quorate_topology::{AppliedPolicies, Settings};
use quorate_types::mqtt::{
    ClientId, Qos, RetainHandling, Subscription, SubscriptionOptions, TOPIC, TopicFilter, TopicPath,
};
use quorate_types::{ConsumerId, Limits, SessionId, TopicId};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const FOREVER: u32 = u32::MAX;

/// The backlog with which a session is far behind.
pub(super) const FAR_BEHIND: u32 = 50_000;

/// The tag and the length of a payload with one number.
const PAYLOAD_PREFIX: &[u8] = b"\x22\x08";

pub(super) struct Fixture {
    pub(super) driver: Driver,
    pub(super) node: SessionId,
    last_consumer: u64,
    /// The topic name of each message, by its number.
    names: BTreeMap<u64, TopicPath>,
    /// The rows as a node has stored them: only through the changes that the state machine has reported.
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// A message that is leased to a connection.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) number: u64,
    pub(super) position: u64,
    pub(super) attempt: u32,
    pub(super) matched: Option<MqttMatch>,
}

impl Fixture {
    pub(super) fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    pub(super) fn with_limits(limits: Limits) -> Self {
        let mut driver = Driver::with_limits(VHOST, limits);
        let node = driver.open_node_session(1, 1);
        driver.create_topic(node, TOPIC);

        Self { driver, node, last_consumer: 0, names: BTreeMap::new(), rows: BTreeMap::new() }
    }

    pub(super) fn run(&mut self, op: impl Into<Op>) -> Reply {
        self.driver.run(self.node, op).0
    }

    pub(super) fn new_consumer(&mut self) -> ConsumerId {
        self.last_consumer += 1;
        ConsumerId { session: self.node, number: self.last_consumer }
    }

    /// The request of a new connection to a session that never ends.
    pub(super) fn request(&mut self, client: &str) -> MqttConnect {
        MqttConnect {
            consumer: self.new_consumer(),
            client_id: client_id(client),
            user: Some("ada".into()),
            replaces: None,
            limits_due_wills: false,
            clean_start: false,
            expiry_secs: FOREVER,
            absence_max: None,
            will: None,
            credit: 100,
        }
    }

    /// Returns the connection, and whether it has resumed a session.
    pub(super) fn open(&mut self, client: &str, change: impl FnOnce(&mut MqttConnect)) -> (ConsumerId, bool) {
        let mut request = self.request(client);
        change(&mut request);
        let consumer = request.consumer;

        match self.run(MqttOp::Connect(request)) {
            Ok(Answer::Connected { is_resumed, .. }) => (consumer, is_resumed),
            other => panic!("not connected: {other:?}"),
        }
    }

    pub(super) fn connect(&mut self, client: &str) -> ConsumerId {
        self.open(client, |_| {}).0
    }

    /// Connects, and subscribes with QoS 2.
    pub(super) fn subscriber(&mut self, client: &str, filter: &str) -> ConsumerId {
        let consumer = self.connect(client);
        self.subscribe(consumer, filter, Qos::ExactlyOnce, RetainHandling::Always);
        consumer
    }

    pub(super) fn disconnect(&mut self, consumer: ConsumerId) {
        self.run(VhostOp::Detach { consumer, written: u64::MAX, is_lost: false }).unwrap();
    }

    pub(super) fn subscribe(&mut self, consumer: ConsumerId, text: &str, qos: Qos, retained: RetainHandling) {
        let options = SubscriptionOptions { qos, ..SubscriptionOptions::default() };
        let subscription = Subscription { filter: filter(text), options, retain_handling: retained };

        self.run(MqttOp::Subscribe { consumer, subscription }).unwrap();
    }

    pub(super) fn unsubscribe(&mut self, consumer: ConsumerId, text: &str) -> Reply {
        self.run(MqttOp::Unsubscribe { consumer, filter: filter(text) })
    }

    pub(super) fn will(&mut self, name: &str, number: u64, options: MessageOptions, secs: u64) -> MqttWill {
        let message = self.body(name, number);

        MqttWill { topic: path(name), message, options, delay: Duration::from_secs(secs) }
    }

    /// Publishes with QoS 1.
    pub(super) fn send(&mut self, consumer: ConsumerId, name: &str, number: u64) {
        self.publish(consumer, name, number, with_qos(Qos::AtLeastOnce, 0)).unwrap();
    }

    pub(super) fn publish(
        &mut self,
        from: ConsumerId,
        name: &str,
        number: u64,
        options: MessageOptions,
    ) -> Reply {
        let step = self.publish_step(from, (name, number), options, false);
        self.driver.run_step(&step).0
    }

    pub(super) fn publish_step(
        &mut self,
        consumer: ConsumerId,
        (name, number): (&str, u64),
        options: MessageOptions,
        closes_on_refusal: bool,
    ) -> Step {
        let body = self.body(name, number);
        let routing_key = path(name).routing_key();
        let (publish, fragment) =
            common::publish_with_bodies(TOPIC, &[(routing_key.as_str(), 1, options)], [&body[..]; 2]);

        let op = MqttOp::Publish { consumer, publishes: Publishes::new(&[publish]), closes_on_refusal };
        Step { fragment, ..self.driver.step(self.node, op) }
    }

    /// Publishes [`FAR_BEHIND`] messages without numbers, as another protocol does.
    pub(super) fn flood(&mut self, name: &str) {
        for _ in 0..5 {
            self.driver.publish(self.node, TOPIC, &[(name, FAR_BEHIND / 5)]);
        }
    }

    /// Lets time pass, with a tick whenever the virtual host asks for one.
    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.driver.time + u64::try_from(time.as_millis()).unwrap();

        while self.driver.time < end {
            let next = self.driver.machine.next_due().map_or(end, |due| due.get().min(end));
            self.driver.advance(next.saturating_sub(self.driver.time));
        }
    }

    pub(super) fn handshake(&mut self, consumer: ConsumerId, step: HandshakeStep) {
        self.run(MqttOp::Handshake { consumer, steps: vec![step] }).unwrap();
    }

    /// Applies the leader's proposal for each will that is due, twice. Returns the numbers of their messages.
    pub(super) fn publish_wills(&mut self) -> Vec<u64> {
        let due = Vec::from_iter(self.driver.state().due_wills(self.driver.machine.now()));
        let mut numbers = Vec::new();

        for will in due {
            let (op, fragment) = will.publication();
            numbers.push(number_in(&fragment, 0));
            let envelope = Envelope { origin: Origin::Unnumbered, op: Op::Vhost(op) };
            let step = Step { envelope, fragment };

            self.driver.run_step(&step).0.unwrap();
            self.driver.run_step(&step).0.unwrap();
        }
        numbers
    }

    pub(super) fn held(&self, consumer: ConsumerId) -> Vec<Held> {
        let state = self.driver.state();
        let filters = state.mqtt_filters(consumer);
        let mut held = Vec::new();

        for lease in state.leases_of(consumer) {
            for skipped in 0..lease.count {
                let number = self.number_at(lease.topic, lease.offset + skipped);
                let position = lease.position + skipped;
                let matched = filters
                    .as_ref()
                    .and_then(|filters| filters.find_match(position, &self.names[&number], false));

                held.push(Held { number, position, attempt: lease.attempt, matched });
            }
        }
        held
    }

    pub(super) fn ack(&mut self, consumer: ConsumerId, held: &Held) {
        self.settle(consumer, held, Verdict::Ack);
    }

    pub(super) fn settle(&mut self, consumer: ConsumerId, held: &Held, verdict: Verdict) {
        let (result, _) = self.driver.settle(consumer, held.position, held.position, held.attempt, verdict);
        assert_eq!(result.settled, 1);
    }

    /// Acks messages until no more arrive, and returns their numbers.
    pub(super) fn receive(&mut self, consumer: ConsumerId) -> Vec<u64> {
        let mut numbers = Vec::new();

        loop {
            let held = self.held(consumer);
            if held.is_empty() {
                return numbers;
            }
            held.iter().for_each(|message| self.ack(consumer, message));
            numbers.extend(held.iter().map(|message| message.number));
        }
    }

    pub(super) fn session(&self, client: &str) -> Option<MqttSessionView> {
        self.driver.state().mqtt_session(&client_id(client))
    }

    /// The number of each retained message, by its topic name.
    pub(super) fn retained(&self) -> BTreeMap<String, u64> {
        let views = self.driver.state().mqtt_retained(None);

        views.map(|view| (view.name.as_str().to_owned(), self.number_at(view.topic, view.offset))).collect()
    }

    pub(super) fn set_policy(&mut self, client: &str, definition: Settings) {
        self.run(VhostOp::Configure {
            object: Entity::Queue(client_id(client).queue_name()),
            changes: Settings::new(),
            policies: Some(Box::new(AppliedPolicies { definition, ..AppliedPolicies::default() })),
            mode: ConfigureMode::AllowDeletion,
        })
        .unwrap();
    }

    pub(super) fn purge(&mut self, client: &str) -> Reply {
        self.run(VhostOp::Purge { queue: client_id(client).queue_name(), before: None })
    }

    pub(super) fn delete(&mut self, client: &str) -> Reply {
        self.run(common::delete_queue(client_id(client).queue_name().as_str()))
    }

    /// Applies the leader's proposals that compact and move payloads.
    pub(super) fn compact(&mut self) {
        if let Some(step) = common::compaction_proposal(&self.driver) {
            self.driver.run_step(&step).0.unwrap();
        }
        if let Some(step) = common::move_proposal(&self.driver, 100) {
            self.driver.run_step(&step).0.unwrap();
        }
    }

    /// Checks the invariants, and that every change of a row was reported.
    pub(super) fn check(&mut self) {
        self.driver.check();

        for (key, value) in self.driver.machine.take_changes() {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        assert_eq!(self.rows, BTreeMap::from_iter(self.driver.machine.image()));
    }

    pub(super) fn restart(&mut self) {
        self.check();
        self.driver.machine = Machine::load(VHOST, self.rows.clone()).unwrap();
    }

    /// Continues with a new virtual host that is restored from a backup, in steps of two rows.
    pub(super) fn restore(&mut self) {
        let (mut target, _) = backup_and_restore(&self.driver, 2, 1_000);
        target.time = self.driver.time;

        self.driver = target;
        self.driver.run_leader(VhostOp::BeginTimeline { at: self.driver.machine.now() }).0.unwrap();
        self.node = self.driver.open_node_session(1, 2);
        self.rows.clear();
    }

    fn body(&mut self, name: &str, number: u64) -> Bytes {
        self.names.insert(number, path(name));
        [PAYLOAD_PREFIX, &number.to_le_bytes()].concat().into()
    }

    fn number_at(&self, topic: TopicId, offset: u64) -> u64 {
        let slice = self.driver.state().locate(topic, offset, 1).remove(0);
        assert!(!self.driver.dropped.contains(&slice.index), "the payload was dropped");

        number_in(&self.driver.log[usize::try_from(slice.index).unwrap()].1.block, slice.start)
    }
}

fn number_in(block: &Bytes, start: u32) -> u64 {
    let body = block::bodies(block, start, 1).unwrap().remove(0);

    u64::from_le_bytes(body[PAYLOAD_PREFIX.len()..].try_into().unwrap())
}

pub(super) fn client_id(text: &str) -> ClientId {
    ClientId::parse(text).unwrap()
}

pub(super) fn filter(text: &str) -> TopicFilter {
    TopicFilter::parse(text).unwrap()
}

pub(super) fn path(text: &str) -> TopicPath {
    TopicPath::parse(text).unwrap()
}

pub(super) fn limit(messages: u64, overflow: &str) -> Settings {
    Settings::new().max_length(messages).overflow(overflow)
}

pub(super) fn with_qos(qos: Qos, packet_id: u16) -> MessageOptions {
    let mqtt = MqttOptions { qos, retained: RetainedChange::None, packet_id, checksum: 0 };

    MessageOptions { mqtt: Some(mqtt), ..MessageOptions::default() }
}

/// The options of a message with QoS 1 that has the retain flag.
pub(super) fn retaining(retained: RetainedChange) -> MessageOptions {
    let mqtt = MqttOptions { qos: Qos::AtLeastOnce, retained, packet_id: 0, checksum: 0 };

    MessageOptions { mqtt: Some(mqtt), ..MessageOptions::default() }
}
