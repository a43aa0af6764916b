//! Compares the virtual host with the [model](super::model) after each of many random actions.

use super::fixture::{FOREVER, Fixture, client_id, filter, limit};
use super::model::{ABSENCE_MAX, CREDIT, Message, Model, WAITING_MAX};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_machine::{HandshakeStep, MessageOptions, MqttOp, MqttOptions, RetainedChange};
use quorate_types::ConsumerId;
use quorate_types::mqtt::{Qos, RetainHandling};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CLIENTS: &[&str] = &["a", "b", "c"];
const NAMES: &[&str] = &["x", "x/y", "x/", "z.z"];
const FILTERS: &[&str] = &["x", "x/#", "x/+", "+", "#", "z.z"];
const LEVELS: &[Qos] = &[Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

/// No expiry or delay is a multiple of this, so none ends exactly at a step.
const WAIT_SECS: u64 = 2;

#[derive(Clone, Debug)]
enum Action {
    Connect {
        clean_start: bool,
        expiry: u32,
        will: Option<(Message, u64)>,
    },
    /// Is preceded by a connection if the client has none.
    Send(Packet),
    Limit(&'static str),
    /// All clients leave, and the sessions that match the first name fall far behind.
    Flood {
        waits_first: bool,
    },
    Purge,
    Delete,
    DeleteRetained(&'static str),
    Wait,
    Compact,
    Restart,
    Restore,
}

#[derive(Clone, Debug)]
enum Packet {
    Subscribe(&'static str, Qos, RetainHandling),
    Unsubscribe(&'static str),
    Publish(Message, u16),
    Release(u16),
    Ack,
    Complete,
    Disconnect { discards_will: bool },
}

struct Pair {
    vhost: Fixture,
    model: Model,
    connections: BTreeMap<&'static str, ConsumerId>,
}

impl Pair {
    /// `number` identifies the message of the action.
    fn apply(&mut self, client: &'static str, action: Action, number: u64) {
        let Self { vhost, model, .. } = self;

        match action {
            Action::Connect { clean_start, expiry, will } => {
                let will = will.map(|(will, delay)| (Message { number, ..will }, delay));
                self.connect(client, clean_start, expiry, will);
            }
            Action::Send(packet) => {
                if !self.connections.contains_key(client) {
                    self.connect(client, false, FOREVER, None);
                    self.compare();
                }
                self.send(client, &packet, number);
            }
            Action::Limit(when_full) => {
                let Some(session) = model.sessions.get_mut(client).filter(|session| session.flooded == 0)
                else {
                    return;
                };
                session.when_full = Some(when_full);
                vhost.set_policy(client, limit(WAITING_MAX, when_full));
            }
            Action::Flood { waits_first } => self.flood(NAMES[0], waits_first),
            Action::Purge => {
                assert_eq!(vhost.purge(client).is_ok(), model.sessions.contains_key(client));
                model.purge(client);
            }
            Action::Delete => {
                assert_eq!(vhost.delete(client).is_ok(), model.sessions.contains_key(client));
                model.end_session(client);
                self.connections.remove(client);
            }
            Action::DeleteRetained(text) => {
                vhost.run(MqttOp::DeleteRetained { filter: filter(text) }).unwrap();
                model.delete_retained(text);
            }
            Action::Wait => {
                vhost.run_for(Duration::from_secs(WAIT_SECS));
                model.now += WAIT_SECS;
            }
            Action::Compact => vhost.compact(),
            Action::Restart => vhost.restart(),
            Action::Restore => {
                vhost.restore();
                model.restore();
                self.connections.clear();
            }
        }
        self.compare();
    }

    fn connect(
        &mut self,
        client: &'static str,
        clean_start: bool,
        expiry: u32,
        will: Option<(Message, u64)>,
    ) {
        // The model cannot deliver the messages of a flood.
        if self.model.sessions.get(client).is_some_and(|session| session.flooded > 0) {
            self.apply(client, Action::Purge, 0);
        }

        let stored =
            will.map(|(will, delay)| self.vhost.will(will.name, will.number, options(will, 0), delay));
        let (consumer, is_resumed) = self.vhost.open(client, |request| {
            (request.clean_start, request.expiry_secs) = (clean_start, expiry);
            (request.will, request.credit) = (stored, CREDIT);
            request.absence_max = Some(Duration::from_secs(ABSENCE_MAX));
        });

        assert_eq!(is_resumed, self.model.connect(client, clean_start, expiry, will));
        self.connections.insert(client, consumer);
    }

    fn flood(&mut self, name: &'static str, waits_first: bool) {
        for client in Vec::from_iter(self.connections.keys().copied()) {
            self.apply(client, Action::Send(Packet::Disconnect { discards_will: true }), 0);
        }

        if waits_first {
            self.apply(CLIENTS[0], Action::Wait, 0);
        }

        if self.model.sessions.values().all(|session| session.when_full.is_none()) {
            self.vhost.flood(name);
            self.model.flood(name);
        }
    }

    fn send(&mut self, client: &'static str, packet: &Packet, number: u64) {
        let Self { vhost, model, connections } = self;
        let consumer = connections[client];
        let session = model.sessions.get_mut(client).unwrap();

        match *packet {
            Packet::Subscribe(text, qos, handling) => {
                vhost.subscribe(consumer, text, qos, handling);
                model.subscribe(client, text, qos, handling);
            }
            Packet::Unsubscribe(text) => {
                assert_eq!(vhost.unsubscribe(consumer, text).is_ok(), session.filters.remove(text).is_some());
            }
            Packet::Publish(message, packet_id) => {
                self.publish(client, Message { number, ..message }, packet_id);
            }
            Packet::Release(packet_id) => {
                vhost.handshake(consumer, HandshakeStep::Released(packet_id));
                session.published.remove(&packet_id);
            }
            Packet::Ack => {
                let Some(held) = vhost.held(consumer).into_iter().next() else { return };
                if session.deliveries.remove(0).granted == Qos::ExactlyOnce {
                    vhost.handshake(consumer, HandshakeStep::Received(held.position));
                    session.incomplete.push(held.position);
                } else {
                    vhost.ack(consumer, &held);
                }
            }
            Packet::Complete => {
                if let Some(position) = session.incomplete.pop() {
                    vhost.handshake(consumer, HandshakeStep::Completed(position));
                }
            }
            Packet::Disconnect { discards_will } => {
                vhost.run(MqttOp::Configure { consumer, discards_will, expiry_secs: None }).unwrap();
                session.will.take_if(|_| discards_will);

                vhost.disconnect(consumer);
                model.disconnect(client);
                connections.remove(client);
            }
        }
    }

    fn publish(&mut self, client: &'static str, message: Message, packet_id: u16) {
        let Self { vhost, model, connections } = self;
        let reply =
            vhost.publish(connections[client], message.name, message.number, options(message, packet_id));

        let has_qos_2 = message.qos == Qos::ExactlyOnce;
        let is_repeated =
            has_qos_2 && model.sessions[client].published.get(&packet_id) == Some(&message.name);
        reply.unwrap();

        if !is_repeated {
            model
                .sessions
                .get_mut(client)
                .unwrap()
                .published
                .extend(has_qos_2.then_some((packet_id, message.name)));
            model.publish(message);
        }
    }

    /// Lets the leader do its work, and compares everything that a client or an operator can see.
    fn compare(&mut self) {
        let Self { vhost, model, connections } = self;
        vhost.driver.advance(0);
        model.settle();

        // The wills of different clients have no order.
        for number in vhost.publish_wills() {
            let will = model.due_wills.remove(&number).unwrap_or_else(|| panic!("will {number} is not due"));
            model.publish(will);
            model.settle();
        }
        assert!(model.due_wills.is_empty(), "not published: {:?}", model.due_wills);
        vhost.check();

        let retained = model.retained.iter().map(|(message, _)| (message.name.to_owned(), message.number));
        assert_eq!(vhost.retained(), BTreeMap::from_iter(retained));
        assert_eq!(vhost.driver.state().mqtt_sessions(None).count(), model.sessions.len());
        assert_eq!(
            vhost.driver.state().absent_mqtt_subscribers().count(),
            model.sessions.values().filter(|session| session.flooded > 0).count()
        );

        for (client, session) in &model.sessions {
            let state = vhost.driver.state();
            let view = vhost.session(client).unwrap();
            assert_eq!(
                view.waiting + view.unacked,
                session.deliveries.len() as u64 + session.flooded,
                "{client}"
            );
            assert_eq!(state.mqtt_incomplete(&client_id(client)), session.incomplete);

            let filters = state.mqtt_subscriptions(&client_id(client)).into_iter();
            assert_eq!(
                BTreeSet::from_iter(filters.map(|(filter, options)| (filter, options.qos))),
                BTreeSet::from_iter(session.filters.iter().map(|(text, qos)| (filter(text), *qos))),
            );

            let Some(consumer) = connections.get(client) else { continue };
            let held = vhost.held(*consumer).into_iter();
            let expected = session.deliveries.iter().take(CREDIT as usize);
            assert_eq!(
                Vec::from_iter(held.map(|held| (held.number, held.matched.map(|m| (m.qos, m.is_retained))))),
                Vec::from_iter(
                    expected.map(|next| (next.number, Some((next.granted, next.copied_for.is_some()))))
                ),
            );
        }
    }
}

fn options(message: Message, packet_id: u16) -> MessageOptions {
    let Message { qos, retained, ttl, .. } = message;
    let packet_id = if qos == Qos::ExactlyOnce { packet_id } else { 0 };

    MessageOptions {
        ttl_ms: ttl.unwrap_or(0) * 1_000,
        mqtt: Some(MqttOptions {
            qos,
            retained,
            packet_id,
            checksum: message.name.bytes().map(u16::from).sum(),
        }),
        ..MessageOptions::default()
    }
}

fn messages() -> impl Strategy<Value = Message> {
    use RetainedChange::{Remove, Replace};
    let changes = select(vec![RetainedChange::None, RetainedChange::None, Replace, Replace, Remove]);

    (select(NAMES), select(LEVELS), changes, option::weighted(0.3, Just(3)))
        .prop_map(|(name, qos, retained, ttl)| Message { number: 0, name, qos, retained, ttl })
}

fn packets() -> impl Strategy<Value = Packet> {
    let handling = select(vec![RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never]);

    prop_oneof![
        5 => (select(FILTERS), select(LEVELS), handling)
            .prop_map(|(text, qos, handling)| Packet::Subscribe(text, qos, handling)),
        2 => select(FILTERS).prop_map(Packet::Unsubscribe),
        8 => (messages(), 1..3_u16).prop_map(|(message, packet_id)| Packet::Publish(message, packet_id)),
        1 => (1..3_u16).prop_map(Packet::Release),
        5 => Just(Packet::Ack),
        1 => Just(Packet::Complete),
        3 => any::<bool>().prop_map(|discards_will| Packet::Disconnect { discards_will }),
    ]
}

fn actions() -> impl Strategy<Value = Action> {
    let will = option::of((messages(), select(vec![0_u64, 1, 5])));

    prop_oneof![
        6 => (prop::bool::weighted(0.2), select(vec![0, 3, FOREVER, FOREVER]), will)
            .prop_map(|(clean_start, expiry, will)| Action::Connect { clean_start, expiry, will }),
        30 => packets().prop_map(Action::Send),
        3 => select(vec!["reject-publish", "drop-head"]).prop_map(Action::Limit),
        2 => prop::bool::weighted(0.7).prop_map(|waits_first| Action::Flood { waits_first }),
        1 => Just(Action::Purge),
        1 => Just(Action::Delete),
        1 => select(FILTERS).prop_map(Action::DeleteRetained),
        4 => Just(Action::Wait),
        2 => Just(Action::Compact),
        2 => Just(Action::Restart),
        1 => Just(Action::Restore),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quorate_fuzz::cases(1_000)))]

    #[test]
    fn sessions_wills_and_retained_messages_match_the_model(steps in vec((select(CLIENTS), actions()), 1..80)) {
        let mut pair = Pair { vhost: Fixture::new(), model: Model::default(), connections: BTreeMap::new() };

        for (number, (client, action)) in (0..).zip(steps) {
            pair.apply(client, action, number);
        }

        // Every waiting message can still be read.
        for &client in CLIENTS {
            while pair.model.sessions.get(client).is_some_and(|session| !session.deliveries.is_empty()) {
                pair.apply(client, Action::Send(Packet::Ack), 0);
            }
        }
    }
}
