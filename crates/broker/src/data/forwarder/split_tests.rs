//! Tests batches that are too much work for one operation, with a real state machine and links that fail at random.

use super::budget::Budget;
use super::handle::{Command, Completion, ForwarderOptions, Numbering, OnCallerGone, Operation};
use super::queue::{NextStep, Queue};
use crate::data::batcher::Outcome;
use quorate_machine::{
    Answer, Batch, Declare, Envelope, Machine, MessageOptions, NewMessage, Op, Origin, PublishBatch, Reply,
    SessionOp, Start, VhostOp, block,
};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_types::{
    BootId, Filter, GroupId, Limits, LogId, Millis, NodeId, QueueName, Rope, SessionId, TopicName,
};
use tokio::sync::{Semaphore, oneshot};

use std::sync::Arc;

/// Enough to route only a few messages.
const STEPS_MAX: u32 = 120;

const TOPICS: [&str; 2] = ["first", "second"];

/// A message, whose routing key and body are its number behind a prefix.
#[derive(Clone, Debug)]
struct TestMessage {
    topic: &'static str,
    is_routed: bool,
}

/// The effect of the link on one operation.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Answered,
    AnswerLost,
    /// The link breaks, and the operation reaches the leader at some later time.
    Delayed,
    /// A delayed operation reaches the leader first.
    Overtaken,
}

struct Leader {
    machine: Machine,
    /// The bodies of all messages that the group has accepted, in order.
    accepted: Vec<Bytes>,
}

impl Leader {
    fn start() -> (Self, SessionId) {
        let limits = Limits { steps_max: STEPS_MAX, ..Limits::default() };
        let machine = Machine::with_limits(GroupId::new(1), limits);
        let mut leader = Self { machine, accepted: Vec::new() };

        let queue = QueueName::parse("all").unwrap();
        leader.run(VhostOp::from(Declare::queue(queue.clone(), Default::default())));
        for topic in TOPICS {
            leader.run(VhostOp::Bind {
                topic: TopicName::parse(topic).unwrap(),
                queue: queue.clone(),
                selectors: vec![Filter::parse("a.*").unwrap().into()],
                start: Start::Latest,
                create_topic: true,
            });
        }

        let open = SessionOp::OpenNodeSession { node: NodeId::new(1), boot: BootId::new(1) };
        let Answer::SessionOpened { session } = leader.run(open) else { panic!("no session") };
        (leader, session)
    }

    fn run(&mut self, op: impl Into<Op>) -> Answer {
        self.apply(Envelope { origin: Origin::Unnumbered, op: op.into() }, &Rope::new()).unwrap()
    }

    fn apply(&mut self, envelope: Envelope, fragments: &Rope) -> Reply {
        let id = LogId { term: 1, index: self.machine.applied().map_or(1, |id| id.index + 1) };
        let block = Bytes::from(fragments.parts().concat());
        let batch = Batch { timestamp: Millis::new(1), ops: vec![envelope], block: block.clone() };
        let reply = self.machine.apply(id, &batch).replies.remove(0);

        // The reply to a retry names an earlier entry.
        if let Ok(Answer::Published { outcomes, log_id }) = &reply
            && *log_id == id
        {
            let mut fragment = 0;
            for (publish, outcome) in batch.ops[0].op.publishes().zip(outcomes) {
                let count = outcome.as_ref().map_or(0, |appended| appended.count);
                self.accepted.extend(block::bodies(&block, fragment, count).unwrap());
                fragment += publish.fragment_bytes;
            }
        }
        reply
    }
}

fn body(number: usize, message: &TestMessage) -> Bytes {
    format!("{}.{number}", if message.is_routed { "a" } else { "b" }).into()
}

fn submit(queue: &mut Queue, first_number: usize, messages: &[TestMessage]) -> oneshot::Receiver<Completion> {
    let mut batch = PublishBatch::default();
    for (number, message) in (first_number..).zip(messages) {
        let stored = body(number, message);
        batch.push(&NewMessage {
            topic: &TopicName::parse(message.topic).unwrap(),
            stored: &stored,
            routing_key: 0..stored.len(),
            further_routing_keys: "",
            options: MessageOptions::default(),
            mandatory: false,
            may_share_outcome: true,
        });
    }

    let (publishes, fragments) = batch.encode();
    let operation = Operation::new(Numbering::Gateway, VhostOp::Publish(publishes).into(), fragments.into());
    let budget = Budget::new(&ForwarderOptions::default(), Arc::new(Semaphore::new(1 << 20)));
    let permits = budget.try_acquire(&operation).unwrap();
    let (caller, answer) = oneshot::channel();

    queue.push(Command { operation, on_caller_gone: OnCallerGone::Send, caller, permits });
    answer
}

/// Sends until all operations are answered. After the last of `fates`, the link works.
fn forward(queue: &mut Queue, leader: &mut Leader, fates: Vec<Fate>) {
    let mut fates = fates.into_iter();
    let mut delayed = Vec::new();

    while queue.len() > 0 {
        let mut is_link_open = true;

        for (id, envelope, fragments) in Vec::from_iter(std::iter::from_fn(|| queue.send_next())) {
            let fate = fates.next().unwrap_or(Fate::Answered);
            if let Fate::Overtaken = fate
                && let Some((envelope, fragments)) = delayed.pop()
            {
                drop(leader.apply(envelope, &fragments));
            }
            if let Fate::Delayed = fate {
                delayed.push((envelope, fragments));
                is_link_open = false;
                continue;
            }

            let reply = leader.apply(envelope, &fragments).map_err(Into::into);
            is_link_open = is_link_open
                && !matches!(fate, Fate::AnswerLost)
                && queue.answer(id, Outcome::Replied(reply)) == NextStep::Continue;
        }

        if !is_link_open {
            queue.link_lost();
        }
    }

    for (envelope, fragments) in delayed {
        drop(leader.apply(envelope, &fragments));
    }
}

/// For each message of a batch, whether its answer says that it has reached the queue.
fn routed_flags(mut answer: oneshot::Receiver<Completion>) -> Vec<bool> {
    let Ok(Answer::Published { outcomes, .. }) = answer.try_recv().unwrap().reply else {
        panic!("not stored")
    };
    let mut flags = Vec::new();

    for appended in outcomes.into_iter().map(Result::unwrap) {
        assert_eq!(appended.refused, []);
        flags.extend((0..appended.count).map(|number| {
            !appended.discarded.iter().any(|range| (range.first..range.first + range.count).contains(&number))
        }));
    }
    flags
}

fn batches() -> impl Strategy<Value = Vec<Vec<TestMessage>>> {
    let topic = prop_oneof![9 => Just(TOPICS[0]), 1 => Just(TOPICS[1])];
    let message = (topic, any::<bool>()).prop_map(|(topic, is_routed)| TestMessage { topic, is_routed });

    prop::collection::vec(prop::collection::vec(message, 1..150), 1..5)
}

fn fates() -> impl Strategy<Value = Vec<Fate>> {
    let fate = prop_oneof![
        6 => Just(Fate::Answered),
        1 => Just(Fate::AnswerLost),
        1 => Just(Fate::Delayed),
        1 => Just(Fate::Overtaken),
    ];

    prop::collection::vec(fate, 0..60)
}

proptest! {
    #[test]
    fn expensive_batches_are_stored_once_and_in_order(batches in batches(), fates in fates()) {
        let (mut leader, session) = Leader::start();
        let mut queue = Queue::default();
        queue.session_opened(session);

        let mut bodies = Vec::new();
        let mut answers = Vec::new();
        for messages in &batches {
            answers.push(submit(&mut queue, bodies.len(), messages));
            bodies.extend((bodies.len()..).zip(messages).map(|(number, message)| body(number, message)));
        }
        forward(&mut queue, &mut leader, fates);

        prop_assert_eq!(leader.accepted, bodies);
        for (messages, answer) in batches.iter().zip(answers) {
            prop_assert_eq!(routed_flags(answer), Vec::from_iter(messages.iter().map(|message| message.is_routed)));
        }
    }
}
