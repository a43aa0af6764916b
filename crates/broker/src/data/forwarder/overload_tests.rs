//! Tests forwarders that together have more bytes in flight than their leader's batcher accepts.

use super::handle::{Completion, Forwarder, ForwarderOptions, ForwarderParts, Numbering, Operation};
use super::link::{Link, LinkEvents, Route, Routes};
use super::test_support::TEST_TIMEOUT;
use crate::cluster::identity::BootCounter;
use crate::data::batcher::{Batcher, BatcherOptions, Proposed, Proposer};
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::Traces;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_consensus::Leadership;
use quorate_machine::{Answer, Machine, MessageOptions, Op, Publish, PublishRun, entry};
use quorate_types::{BootId, GroupId, LogId, Millis, NodeId, Reason, Refusal, RoutingKey, TopicName};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const GROUP: GroupId = GroupId::new(1);
const MESSAGE_BYTES: usize = 1 << 10;
/// The byte limit of each forwarder. Even one forwarder exceeds the batcher's limit, `BATCHER_BYTES`.
const WINDOW_BYTES: usize = 100 << 10;
const BATCHER_BYTES: usize = 64 << 10;
const MESSAGES: usize = 500;

/// A leader with a real state machine and a slow disk.
struct SlowLeader {
    machine: Mutex<Machine>,
    written: Mutex<usize>,
}

impl Proposer for SlowLeader {
    fn check_leader(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn operations_within(&self, ops: &[&Op], steps_max: u64) -> usize {
        self.machine.lock().operations_within(ops, steps_max)
    }

    fn can_wait(&self, _: &quorate_machine::VhostOp) -> bool {
        false
    }

    fn timestamp(&self) -> Millis {
        Millis::new(1)
    }

    fn propose(&self, bytes: Bytes, _: bool) -> BoxFuture<'_, Result<Proposed, Refusal>> {
        let batch = entry::decode(bytes).unwrap();
        *self.written.lock() += batch.block.len();
        let mut machine = self.machine.lock();
        let index = machine.applied().map_or(1, |id| id.index + 1);
        let replies = machine.apply(LogId { term: 1, index }, &batch).replies;
        let (flush_tx, flushed) = oneshot::channel();
        tokio::spawn(async move {
            sleep(Duration::from_millis(5)).await;
            let _ = flush_tx.send(());
        });
        let outcome = async {
            sleep(Duration::from_millis(10)).await;
            Ok(replies)
        };
        Box::pin(async move { Ok(Proposed { flushed, outcome: Box::pin(outcome) }) })
    }
}

/// Routes that always lead to one local batcher.
struct ToBatcher {
    batcher: Batcher,
    leadership: watch::Sender<Leadership>,
}

impl Routes for ToBatcher {
    fn route(&self) -> Option<Route> {
        Some(Route::Local)
    }

    fn newest_boot(&self) -> Option<BootId> {
        None
    }

    fn machine_version(&self) -> u32 {
        Machine::VERSION
    }

    fn changed(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn open(&self, _: &Route, link: u64, events: LinkEvents) -> Link {
        Link::local(self.batcher.clone(), link, events, 1_000)
    }
}

fn forwarder(node: u64, batcher: &Batcher, stop: &CancellationToken) -> Forwarder {
    let routes = ToBatcher { batcher: batcher.clone(), leadership: watch::Sender::default() };
    let parts = ForwarderParts {
        group: GROUP,
        me: NodeId::new(node),
        boots: BootCounter::new(BootId::new(1)),
        routes: Arc::new(routes),
        node_budget: Arc::new(Semaphore::new(1 << 20)),
        options: ForwarderOptions { bytes_max: WINDOW_BYTES, ..ForwarderOptions::default() },
        metrics: metrics(),
    };
    Forwarder::spawn(parts, stop.clone())
}

fn metrics() -> DataMetrics {
    DataMetrics::default()
}

fn message() -> Operation {
    let publish = Publish {
        topic: TopicName::parse("t").unwrap(),
        runs: vec![PublishRun {
            routing_key: RoutingKey::default(),
            count: 1,
            options: MessageOptions::default(),
        }],
        fragment_bytes: u32::try_from(MESSAGE_BYTES).unwrap(),
        message_bytes_max: 1,
        create_topic: true,
        mandatory: false,
    };
    let fragment = Bytes::from(vec![7; MESSAGE_BYTES]).into();
    Operation::new(Numbering::Gateway, publish.into(), fragment)
}

/// Publishes as fast as the forwarder accepts messages, and returns their offsets in publish order.
async fn publish(forwarder: Forwarder) -> Vec<u64> {
    let mut waiting: VecDeque<oneshot::Receiver<Completion>> = VecDeque::new();
    let mut offsets = Vec::new();
    let mut sent = 0;
    while offsets.len() < MESSAGES {
        if sent < MESSAGES {
            match forwarder.submit(message()) {
                Ok(answer) => {
                    waiting.push_back(answer);
                    sent += 1;
                    continue;
                }
                Err(refusal) => assert_eq!(refusal.reason, Reason::Overloaded),
            }
        }
        match waiting.pop_front().unwrap().await.unwrap().reply {
            Ok(Answer::Published { outcomes, .. }) => {
                offsets.push(outcomes[0].as_ref().unwrap().first_offset)
            }
            other => panic!("{other:?}"),
        }
    }
    offsets
}

#[tokio::test(start_paused = true)]
async fn overload_causes_no_duplicate_writes_or_starvation() {
    let stop = CancellationToken::new();
    let leader = Arc::new(SlowLeader { machine: Mutex::new(Machine::new(GROUP)), written: Mutex::default() });
    let options =
        BatcherOptions { bytes_max: BATCHER_BYTES, entry_bytes_max: 8 << 10, ..BatcherOptions::default() };
    let batcher = Batcher::spawn(leader.clone(), options, metrics(), Traces::default(), stop.clone());
    let one = tokio::spawn(publish(forwarder(1, &batcher, &stop)));
    let other = tokio::spawn(publish(forwarder(2, &batcher, &stop)));
    let one = timeout(TEST_TIMEOUT, one).await.unwrap().unwrap();
    let other = timeout(TEST_TIMEOUT, other).await.unwrap().unwrap();
    // Each publisher's messages are in order, and neither publisher had to wait for the other to finish.
    assert!(one.is_sorted() && other.is_sorted());
    assert!(one[0] < other[MESSAGES - 1] && other[0] < one[MESSAGES - 1]);
    let (written, payload) = (*leader.written.lock(), 2 * MESSAGES * MESSAGE_BYTES);
    assert!(written * 2 <= payload * 3, "{written} bytes were written for {payload}");
}
