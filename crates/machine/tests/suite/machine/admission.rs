//! Compares queues that have limits with a plain queue that takes one message at a time. The operations are batched at random.

use std::collections::VecDeque;
use std::time::Duration;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_machine::{MeasuredRun, MessageOptions, NewMessage, PublishBatch, VhostOp};
use quorate_topology::{BacklogLimit, QueueConfig, Settings, WhenFull};
use quorate_types::{ConsumerId, SessionId};

use crate::common::{self, Driver, Step};

const NAMES: [&str; 2] = ["p", "q"];

#[derive(Clone, Debug)]
enum Action {
    /// One publish with payloads of these sizes.
    Publish(Vec<u8>),
    /// Raises the credit of a queue's consumer.
    AddCredit(usize, u32),
    EndEntry,
}

#[derive(Clone, Debug, Default)]
struct PlainQueue {
    limit: BacklogLimit,
    has_zero_ttl: bool,
    credit: u32,
    /// Offsets and sizes.
    waiting: VecDeque<(u64, u64)>,
    delivered: Vec<u64>,
    dead: u64,
}

impl PlainQueue {
    /// Returns whether the queue refuses the message.
    fn publish(&mut self, offset: u64, size: u8) -> bool {
        self.waiting.push_back((offset, size.into()));
        if self.is_overfull() && self.limit.when_full != WhenFull::DropOldest {
            self.waiting.pop_back();
            self.dead += u64::from(self.limit.when_full == WhenFull::DeadLetterNewest);
            return true;
        }

        self.deliver();
        while self.is_overfull() {
            self.waiting.pop_front();
            self.dead += 1;
        }
        if self.has_zero_ttl {
            self.dead += self.waiting.len() as u64;
            self.waiting.clear();
        }
        false
    }

    fn deliver(&mut self) {
        while self.delivered.len() < self.credit as usize
            && let Some((offset, _)) = self.waiting.pop_front()
        {
            self.delivered.push(offset);
        }
    }

    fn is_overfull(&self) -> bool {
        self.limit.messages_max.is_some_and(|max| self.waiting.len() as u64 > max)
            || self
                .limit
                .bytes_max
                .is_some_and(|max| self.waiting.iter().map(|(_, size)| size).sum::<u64>() > max)
    }
}

fn publish_step(driver: &mut Driver, session: SessionId, sizes: &[u8]) -> Step {
    let mut batch = PublishBatch::default();
    for &size in sizes {
        let stored = [&[0x22, size], &vec![0; size.into()][..]].concat();
        batch.push(&NewMessage {
            topic: &common::topic("t"),
            stored: &stored,
            routing_key: 0..0,
            further_routing_keys: "",
            options: MessageOptions::default(),
            mandatory: false,
            may_share_outcome: true,
        });
    }

    let (publishes, fragment) = batch.encode();
    Step { fragment, ..driver.step(session, VhostOp::Publish(publishes)) }
}

fn create(driver: &mut Driver, session: SessionId, index: usize, queue: &PlainQueue) -> ConsumerId {
    let config = QueueConfig {
        backlog: queue.limit,
        ttl: queue.has_zero_ttl.then_some(Duration::from_millis(1)),
        dead_letter_topic: Some(common::topic("dead")),
        dead_letter_at_least_once: false,
        ..QueueConfig::default()
    };
    driver.run_ok(session, common::create_queue(NAMES[index], config));
    driver.run_ok(session, common::bind("t", NAMES[index], "#"));

    driver.attach(session, 1 + index as u64, NAMES[index], queue.credit).0
}

fn compare(mut queues: [PlainQueue; 2], actions: Vec<Action>) {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    let consumers = [0, 1].map(|index| create(&mut driver, session, index, &queues[index]));

    let mut steps = Vec::new();
    let mut effects = Vec::new();
    let mut expected = Vec::new();
    let mut refused = Vec::new();
    let drain = [Action::AddCredit(0, 1_000), Action::AddCredit(1, 1_000), Action::EndEntry];
    for action in actions.into_iter().chain(drain) {
        match action {
            Action::Publish(sizes) => {
                steps.push(publish_step(&mut driver, session, &sizes));
                for size in sizes {
                    expected.push(
                        queues
                            .each_mut()
                            .map(|queue| queue.publish(expected.len() as u64, size))
                            .contains(&true),
                    );
                }
            }
            // The clock stands still, so a consumer could still take a message that is in its last millisecond.
            Action::AddCredit(index, _) if queues[index].has_zero_ttl => {}
            Action::AddCredit(index, credit) => {
                queues[index].credit += credit;
                queues[index].deliver();
                steps.push(driver.step(
                    session,
                    VhostOp::SetCredit { consumer: consumers[index], credit: queues[index].credit },
                ));
            }
            Action::EndEntry => {
                let applied = driver.apply(&steps);
                effects.extend(applied.effects);
                for (_, reply) in
                    steps.drain(..).zip(&applied.replies).filter(|(step, _)| !step.fragment.is_empty())
                {
                    let receipt = common::appended(reply);
                    refused.extend((0..receipt.count).map(|number| {
                        receipt
                            .refused
                            .iter()
                            .any(|range| (range.first..range.first + range.count).contains(&number))
                    }));
                }
                driver.check();
            }
        }
    }

    assert_eq!(refused, expected);
    for ((queue, consumer), name) in queues.into_iter().zip(consumers).zip(NAMES) {
        let runs = common::delivered(&effects, consumer);
        assert_eq!(
            Vec::from_iter(runs.iter().flat_map(|run| run.offset..run.offset + run.count)),
            queue.delivered
        );

        // The remaining messages are in their last millisecond.
        let counters = driver.queue(name).stats.counters;
        assert_eq!(counters.dead + counters.ready, queue.dead);
    }
}

fn queues() -> impl Strategy<Value = PlainQueue> {
    let when_full = select(&[WhenFull::RejectPublish, WhenFull::DeadLetterNewest, WhenFull::DropOldest]);

    (0..6_u64, option::of(0..40_u64), when_full, prop::bool::weighted(0.2), 1..5_u32).prop_map(
        |(max, bytes_max, when_full, has_zero_ttl, credit)| PlainQueue {
            limit: BacklogLimit { messages_max: Some(max), bytes_max, when_full },
            has_zero_ttl,
            credit,
            ..PlainQueue::default()
        },
    )
}

fn actions() -> impl Strategy<Value = Action> {
    prop_oneof![
        vec(select(&[0, 5, 5, 5, 20]), 1..10).prop_map(Action::Publish),
        (0..NAMES.len(), 1..8_u32).prop_map(|(queue, credit)| Action::AddCredit(queue, credit)),
        Just(Action::EndEntry),
    ]
}

proptest! {
    #[test]
    fn result_does_not_depend_on_batching(queues in [queues(), queues()], actions in vec(actions(), 1..20)) {
        compare(queues, actions);
    }
}

#[test]
fn new_byte_limit_evicts_by_the_measured_sizes() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "q", "t", "#");
    let step = publish_step(&mut driver, session, &[100, 3, 3, 3]);
    driver.apply(&[step]);

    driver.run_ok(
        session,
        common::configure_queue("q", Settings::new().max_length_bytes(9).overflow("drop-head")),
    );
    driver.machine = driver.reloaded();
    assert_eq!(driver.queue("q").stats.counters.ready, 4);

    let queue = driver.state().unmeasured(None, 10).unwrap().queue;
    let runs = vec![
        MeasuredRun { position: 0, count: 1, payload_bytes: 100 },
        MeasuredRun { position: 1, count: 3, payload_bytes: 3 },
    ];
    driver.run_leader(VhostOp::Measure { queue, runs }).0.unwrap();

    assert_eq!(driver.queue("q").stats.counters.ready, 3);
    assert!(!driver.state().has_unmeasured());
    driver.check();
}
