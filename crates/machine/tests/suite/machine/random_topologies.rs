//! Compares the routing in random topologies with one plain function. They have cycles, alternate topics and typed headers.

use crate::common::{self, Driver, queue_name, topic};
use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use quorate_machine::{Answer, MessageOptions, Start, VhostOp, block};
use quorate_topology::TopicConfig;
use quorate_types::message::{Header, Properties, TableBuilder, Value};
use quorate_types::{HeaderMatch, MatchRule, Selector, SessionId};
use std::collections::BTreeSet;

const TOPICS: [&str; 4] = ["t", "u", "v", "w"];
const QUEUES: [&str; 3] = ["p", "q", "r"];
const HEADERS: [(&str, Value<'_>); 5] = [
    ("j", Value::Bool(true)),
    ("j", Value::Void),
    ("k", Value::Integer(1)),
    ("k", Value::String(b"1")),
    ("k", Value::Void),
];

type HeaderList = Vec<(&'static str, Value<'static>)>;

#[derive(Clone, Debug)]
struct Binding {
    from: &'static str,
    to: &'static str,
    filter: &'static str,
    headers: Option<(MatchRule, HeaderList)>,
}

#[derive(Clone, Debug)]
struct Message {
    routing_key: &'static str,
    headers: HeaderList,
}

#[derive(Debug)]
struct Topology {
    /// One for each of [`TOPICS`].
    alternates: Vec<Option<&'static str>>,
    bindings: Vec<Binding>,
}

impl Topology {
    /// The topics and queues that a message reaches from the first topic.
    fn route(&self, message: &Message) -> BTreeSet<&'static str> {
        let mut reached = BTreeSet::from([TOPICS[0]]);

        for _ in TOPICS {
            for (name, alternate) in TOPICS.into_iter().zip(&self.alternates) {
                if reached.contains(name) {
                    let matching = self
                        .bindings
                        .iter()
                        .filter(|binding| binding.from == name && binding.matches(message));
                    reached.extend(alternate.filter(|_| matching.clone().count() == 0));
                    reached.extend(matching.map(|binding| binding.to));
                }
            }
        }
        reached
    }

    fn create(&self, driver: &mut Driver, session: SessionId) {
        for (name, alternate) in TOPICS.into_iter().zip(&self.alternates) {
            let config = TopicConfig { alternate_topic: alternate.map(topic), ..TopicConfig::default() };
            driver.run_ok(session, common::create_topic(name, config));
        }
        for name in QUEUES {
            driver.run_ok(session, common::create_queue(name, common::without_backoff()));
        }
        for binding in &self.bindings {
            driver.run_ok(session, binding.operation());
        }
    }
}

impl Binding {
    fn matches(&self, message: &Message) -> bool {
        let has = |wanted: &(&str, Value<'_>)| {
            message.headers.iter().any(|own| own.0 == wanted.0 && [own.1, Value::Void].contains(&wanted.1))
        };

        ["#", message.routing_key].contains(&self.filter)
            && match &self.headers {
                None => true,
                Some((MatchRule::All, wanted)) => wanted.iter().all(has),
                Some((MatchRule::Any, wanted)) => wanted.iter().any(has),
            }
    }

    fn operation(&self) -> VhostOp {
        let headers = self.headers.as_ref().map(|(rule, wanted)| {
            HeaderMatch::new(
                *rule,
                wanted.iter().map(|(name, value)| Header::from_amqp(name.as_bytes(), *value)),
            )
            .unwrap()
        });
        let selectors =
            vec![Selector { filter: common::filter(self.filter), headers, arguments: Box::default() }];

        if TOPICS.contains(&self.to) {
            VhostOp::BindTopic { from: topic(self.from), to: topic(self.to), selectors }
        } else {
            VhostOp::Bind {
                topic: topic(self.from),
                queue: queue_name(self.to),
                selectors,
                start: Start::Latest,
                create_topic: false,
            }
        }
    }
}

impl Message {
    fn encode(&self) -> Vec<u8> {
        let mut table = TableBuilder::default();
        for (name, value) in &self.headers {
            table.push(name, *value);
        }

        let mut properties = BytesMut::new();
        Properties { headers: Some(table.table()), ..Properties::default() }.encode(&mut properties);
        // The key of the field `amqp_properties`, and its length.
        [&[0x52, u8::try_from(properties.len()).unwrap()], &properties[..]].concat()
    }
}

/// Publishes all batches in one entry. Returns the offsets of the discarded messages.
fn publish(driver: &mut Driver, session: SessionId, batches: &[Vec<Message>], is_atomic: bool) -> Vec<u64> {
    let publishes = batches.iter().map(|batch| {
        let runs: Vec<_> =
            batch.iter().map(|message| (message.routing_key, 1, MessageOptions::default())).collect();
        let fragment = block::fragment(&Vec::from_iter(batch.iter().map(Message::encode)));
        let (mut publish, _) = common::publish_with(TOPICS[0], &runs);
        publish.fragment_bytes = fragment.len().try_into().unwrap();
        (publish, fragment)
    });
    let (op, fragment) =
        if is_atomic { common::commit(Vec::new(), publishes) } else { common::publish_each(publishes) };
    let mut step = driver.step(session, op);
    step.fragment = fragment;

    let receipts = match driver.apply(&[step]).replies.remove(0) {
        Ok(Answer::Committed { appended, .. }) => appended,
        Ok(Answer::Published { outcomes, .. }) => outcomes.into_iter().map(Result::unwrap).collect(),
        other => panic!("{other:?}"),
    };

    let mut offsets = Vec::new();
    for receipt in receipts {
        let numbers = receipt.discarded.iter().flat_map(|range| range.first..range.first + range.count);
        offsets.extend(numbers.map(|number| receipt.first_offset + u64::from(number)));
    }
    offsets
}

/// The offsets in the first topic of the messages that a consumer receives.
fn consume(driver: &mut Driver, session: SessionId, number: u64, queue: &str) -> Vec<u64> {
    let (consumer, effects) = driver.attach(session, number, queue, 1_000);
    let mut offsets = Vec::new();

    for run in common::delivered(&effects, consumer) {
        for slice in driver.state().locate(run.topic, run.offset, run.count) {
            let first = slice.provenance.map_or(slice.offset, |provenance| provenance.offset);
            offsets.extend(first..first + u64::from(slice.count));
        }
    }
    offsets
}

fn topologies() -> impl Strategy<Value = Topology> {
    let headers = (select(vec![MatchRule::All, MatchRule::Any]), subsequence(HEADERS.to_vec(), 0..=2));
    let binding = (
        select(TOPICS.to_vec()),
        select([&TOPICS[..], &QUEUES].concat()),
        select(vec!["#", "#", "a", "b"]),
        prop::option::of(headers),
    );
    let binding = binding.prop_map(|(from, to, filter, headers)| Binding { from, to, filter, headers });

    (vec(prop::option::of(select(TOPICS.to_vec())), TOPICS.len()), vec(binding, 0..24))
        .prop_map(|(alternates, bindings)| Topology { alternates, bindings })
}

fn messages() -> impl Strategy<Value = Message> {
    (select(vec!["a", "b"]), subsequence(HEADERS.to_vec(), 0..=3))
        .prop_map(|(routing_key, headers)| Message { routing_key, headers })
}

proptest! {
    #[test]
    fn each_queue_receives_its_messages_once_and_in_order(
        topology in topologies(),
        batches in vec(vec(messages(), 1..8), 1..4),
        is_atomic: bool,
    ) {
        let (mut driver, session) = Driver::vhost();
        topology.create(&mut driver, session);
        driver.machine = driver.reloaded();
        let routes: Vec<_> = (0..).zip(batches.iter().flatten().map(|message| topology.route(message))).collect();

        let unrouted = routes.iter().filter(|(_, reached)| !QUEUES.iter().any(|queue| reached.contains(queue)));
        let unrouted: Vec<u64> = unrouted.map(|(offset, _)| *offset).collect();
        prop_assert_eq!(publish(&mut driver, session, &batches, is_atomic), unrouted);

        for (number, queue) in (1..).zip(QUEUES) {
            let expected = routes.iter().filter(|(_, reached)| reached.contains(queue));
            let expected: Vec<u64> = expected.map(|(offset, _)| *offset).collect();
            prop_assert_eq!(consume(&mut driver, session, number, queue), expected, "{}", queue);
        }
        driver.check();
    }
}
