//! Tests of when the batcher proposes an entry and what the entry contains, with a fake Raft group.
use super::*;
use crate::data::batcher::LinkResponse;
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_machine::{Answer, MessageOptions, Op, Origin, Publish, PublishRun, Start, VhostOp};
use quorate_storage::BODY_BYTES_MAX;
use quorate_types::message::Header;
use quorate_types::{
    ConsumerId, Filter, HeaderMatch, MatchRule, Millis, QueueName, RoutingKey, Selector, SessionId, TopicName,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::timeout;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of the only consumer whose settlements can wait.
const PATIENT_CONSUMER: u64 = 1_000;

/// An entry that the batcher proposed. The test decides when it is flushed and committed.
struct ProposedEntry {
    batch: quorate_machine::Batch,
    flushed: Option<oneshot::Sender<()>>,
    outcome: oneshot::Sender<Result<Vec<Reply>, Refusal>>,
}

impl ProposedEntry {
    /// Answers each operation with its index in the entry.
    fn commit(self) {
        let replies =
            (0..self.batch.ops.len() as u64).map(|messages| Ok(Answer::Purged { messages })).collect();
        drop(self.outcome.send(Ok(replies)));
    }
}

struct FakeProposer {
    entries: mpsc::UnboundedSender<ProposedEntry>,
    /// The steps of work that each operation costs.
    steps: AtomicU64,
    /// How many times the batcher has requested a work estimate.
    estimates: AtomicU64,
    refuse: Mutex<Option<Refusal>>,
}

impl Proposer for FakeProposer {
    fn check_leader(&self) -> Result<(), Refusal> {
        self.refuse.lock().clone().map_or(Ok(()), Err)
    }

    fn operations_within(&self, ops: &[&Op], steps_max: u64) -> usize {
        self.estimates.fetch_add(1, Ordering::Relaxed);
        ops.len().min(usize::try_from(steps_max / self.steps.load(Ordering::Relaxed)).unwrap())
    }

    fn can_wait(&self, op: &VhostOp) -> bool {
        matches!(op, VhostOp::Settle { consumer, .. } if consumer.number == PATIENT_CONSUMER)
    }

    fn timestamp(&self) -> Millis {
        Millis::new(5)
    }

    fn propose(&self, bytes: Bytes, block: bool) -> BoxFuture<'_, Result<Proposed, Refusal>> {
        let batch = entry::decode(bytes).unwrap();
        assert_eq!(block, !batch.block.is_empty());
        let (flushed, flushing) = oneshot::channel();
        let (outcome, decided) = oneshot::channel();
        drop(self.entries.send(ProposedEntry { batch, flushed: Some(flushed), outcome }));
        let outcome = async { decided.await.unwrap_or_else(|_| Err(outcome_unknown())) };
        Box::pin(async { Ok(Proposed { flushed: flushing, outcome: Box::pin(outcome) }) })
    }
}

struct Fixture {
    batcher: Batcher,
    proposer: Arc<FakeProposer>,
    entries: mpsc::UnboundedReceiver<ProposedEntry>,
    answers_tx: mpsc::UnboundedSender<LinkResponse>,
    answers: mpsc::UnboundedReceiver<LinkResponse>,
    stop: CancellationToken,
}

impl Fixture {
    fn new(options: BatcherOptions) -> Self {
        let (entries_tx, entries) = mpsc::unbounded_channel();
        let proposer = Arc::new(FakeProposer {
            entries: entries_tx,
            steps: AtomicU64::new(1),
            estimates: AtomicU64::new(0),
            refuse: Mutex::new(None),
        });
        let metrics = DataMetrics::default();
        let stop = CancellationToken::new();
        let batcher = Batcher::spawn(proposer.clone(), options, metrics, Traces::default(), stop.clone());
        let (answers_tx, answers) = mpsc::unbounded_channel();
        Self { batcher, proposer, entries, answers_tx, answers, stop }
    }

    /// Submits an operation, which must not have to wait.
    fn submit(&self, id: u64, op: Op, fragment: Rope) {
        assert!(self.submitting(id, op, fragment).now_or_never().is_some());
    }

    fn submitting(&self, id: u64, op: Op, fragment: Rope) -> impl Future<Output = ()> + use<> {
        let reply = ReplyTo { link: 0, id, answers: self.answers_tx.clone(), window_permit: None };
        let batcher = self.batcher.clone();
        async move {
            let envelope = Envelope { origin: Origin::Unnumbered, op };
            batcher.submit(Submission { envelope, fragment, reply }).await;
        }
    }

    fn tick(&self, id: u64) {
        self.submit(id, Op::Tick, Rope::new());
    }

    fn publish(&self, id: u64, count: u32, fragment: &'static [u8]) {
        let publish = Publish {
            topic: TopicName::parse("t").unwrap(),
            runs: vec![PublishRun {
                routing_key: RoutingKey::default(),
                count,
                options: MessageOptions::default(),
            }],
            fragment_bytes: u32::try_from(fragment.len()).unwrap(),
            message_bytes_max: 1,
            create_topic: false,
            mandatory: false,
        };
        self.submit(id, publish.into(), Bytes::from_static(fragment).into());
    }

    fn settling(&self, id: u64) -> impl Future<Output = ()> + use<> {
        let consumer = ConsumerId { session: SessionId::new(1), number: id };
        self.submitting(id, Op::Vhost(VhostOp::Settle { consumer, settlements: Vec::new() }), Rope::new())
    }

    async fn next_entry(&mut self) -> ProposedEntry {
        timeout(TEST_TIMEOUT, self.entries.recv()).await.unwrap().unwrap()
    }

    async fn answer(&mut self) -> (u64, Outcome) {
        let answered = timeout(TEST_TIMEOUT, self.answers.recv()).await.unwrap().unwrap();
        (answered.id, answered.outcome)
    }
}

/// Runs the batcher until it is blocked.
async fn run_until_idle() {
    tokio::time::advance(Duration::from_millis(1)).await;
    for _ in 0..16 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn next_entry_is_proposed_when_previous_is_flushed() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.tick(1);
    let mut first = fixture.next_entry().await;
    fixture.tick(2);
    fixture.tick(3);
    run_until_idle().await;
    assert!(fixture.entries.try_recv().is_err());
    first.flushed.take().unwrap().send(()).unwrap();
    let second = fixture.next_entry().await;
    // The first one is not committed yet: entries overlap.
    assert_eq!(second.batch.ops.len(), 2);
    assert_eq!(second.batch.timestamp, Millis::new(5));
    first.commit();
    second.commit();
    for (id, messages) in [(1, 0), (2, 0), (3, 1)] {
        assert_eq!(fixture.answer().await, (id, Outcome::Replied(Ok(Answer::Purged { messages }))));
    }
}

#[tokio::test(start_paused = true)]
async fn settlements_wait_for_previous_commit_or_for_a_publish() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.publish(1, 1, b"a");
    let mut first = fixture.next_entry().await;
    fixture.settling(2).await;
    drop(first.flushed.take());
    run_until_idle().await;
    assert!(fixture.entries.try_recv().is_err());
    fixture.publish(3, 1, b"b");
    let mut second = fixture.next_entry().await;
    assert_eq!(second.batch.ops.len(), 2);
    drop(second.flushed.take());
    fixture.settling(4).await;
    first.commit();
    run_until_idle().await;
    assert!(fixture.entries.try_recv().is_err());
    second.commit();
    assert_eq!(fixture.next_entry().await.batch.ops.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn ack_that_can_wait_is_held_until_the_next_operation_or_for_a_moment() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.settling(PATIENT_CONSUMER).await;
    run_until_idle().await;
    assert!(fixture.entries.try_recv().is_err());

    let urgent_at = Instant::now();
    fixture.settling(1).await;
    let entry = fixture.next_entry().await;
    assert_eq!((entry.batch.ops.len(), urgent_at.elapsed()), (2, Duration::ZERO));
    entry.commit();

    fixture.settling(PATIENT_CONSUMER).await;
    fixture.next_entry().await;
    assert_eq!(urgent_at.elapsed(), ACK_DELAY);
}

#[tokio::test(start_paused = true)]
async fn settlements_linger_briefly_to_batch_with_others() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    let others: Vec<_> = (2..100).map(|id| fixture.settling(id)).collect();
    fixture.settling(1).await;
    tokio::spawn(async {
        for settling in others {
            settling.await;
            tokio::time::advance(LINGER_MAX / 5).await;
        }
    });
    let together = fixture.next_entry().await.batch.ops.len();
    assert!((4..=8).contains(&together), "{together}");
}

#[tokio::test(start_paused = true)]
async fn publishes_linger_only_after_an_entry_with_several_operations() {
    for (earlier, expected) in [(1, 1), (BUSY_OPERATIONS_MIN as u64, 20)] {
        let mut fixture = Fixture::new(BatcherOptions::default());
        (0..earlier).for_each(|id| fixture.publish(id, 1, b"a"));
        fixture.next_entry().await.commit();
        run_until_idle().await;

        for id in 100..120 {
            fixture.publish(id, 1, b"b");
            tokio::task::yield_now().await;
        }

        assert_eq!(fixture.next_entry().await.batch.ops.len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_entry_does_not_wait_for_the_disk() {
    let options = BatcherOptions { entry_messages_max: 10, ..BatcherOptions::default() };
    let mut fixture = Fixture::new(options);
    fixture.publish(1, 1, b"a");
    let _first = fixture.next_entry().await;
    fixture.publish(2, 6, b"bb");
    fixture.publish(3, 4, b"c");
    fixture.publish(4, 1, b"d");
    let second = fixture.next_entry().await;
    assert_eq!(second.batch.ops.len(), 2);
    assert_eq!(second.batch.block, "bbc");
    run_until_idle().await;
    assert!(fixture.entries.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn an_operation_that_does_not_fit_starts_the_next_entry_in_order() {
    let options = BatcherOptions { entry_messages_max: 10, ..BatcherOptions::default() };
    let mut fixture = Fixture::new(options);
    fixture.publish(1, 1, b"a");
    let mut first = fixture.next_entry().await;
    fixture.publish(2, 6, b"b");
    fixture.publish(3, 7, b"c");
    fixture.publish(4, 1, b"d");
    let mut second = fixture.next_entry().await;
    assert_eq!(second.batch.block, "b");
    drop(first.flushed.take());
    drop(second.flushed.take());
    let third = fixture.next_entry().await;
    assert_eq!(third.batch.block, "cd");
}

#[tokio::test(start_paused = true)]
async fn entry_is_limited_by_work_steps() {
    let mut fixture = Fixture::new(BatcherOptions { entry_steps_max: 10, ..BatcherOptions::default() });
    fixture.proposer.steps.store(4, Ordering::Relaxed);
    (1..=6).for_each(|id| fixture.tick(id));
    let first = fixture.next_entry().await;
    let second = fixture.next_entry().await;
    assert_eq!([first.batch.ops.len(), second.batch.ops.len()], [2, 2]);
    // An operation that exceeds the limit alone gets its own entry.
    fixture.proposer.steps.store(40, Ordering::Relaxed);
    (7..=8).for_each(|id| fixture.tick(id));
    let mut sizes = Vec::new();
    for _ in 0..3 {
        sizes.push(fixture.next_entry().await.batch.ops.len());
    }
    assert_eq!(sizes, [2, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn work_is_estimated_once_per_entry_and_not_for_a_single_operation() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.tick(0);
    drop(fixture.next_entry().await);
    assert_eq!(fixture.proposer.estimates.load(Ordering::Relaxed), 0);
    (1..=50).for_each(|id| fixture.tick(id));
    assert_eq!(fixture.next_entry().await.batch.ops.len(), 50);
    assert_eq!(fixture.proposer.estimates.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn operations_keep_their_order_when_an_entry_is_limited_by_work_and_by_messages() {
    let options = BatcherOptions { entry_steps_max: 2, entry_messages_max: 4, ..BatcherOptions::default() };
    let mut fixture = Fixture::new(options);
    for (id, fragment) in (0..).zip([b"a", b"b", b"c", b"d", b"e"]) {
        fixture.publish(id, if id == 3 { 4 } else { 1 }, fragment);
    }
    for block in ["ab", "c", "d", "e"] {
        assert_eq!(fixture.next_entry().await.batch.block, block);
    }
}

/// Returns the largest possible bind operation.
fn large_bind() -> Op {
    let names: Vec<String> = (0..HeaderMatch::HEADERS_MAX).map(|n| format!("{n:0255}")).collect();
    let pairs = names.iter().map(|name| Header::string(name, &[b'v'; HeaderMatch::BYTES_MAX]));
    let headers = Some(HeaderMatch::new(MatchRule::All, pairs).unwrap());
    let selector =
        Selector { filter: Filter::parse(Filter::ALL).unwrap(), headers, arguments: Box::default() };
    Op::Vhost(VhostOp::Bind {
        topic: TopicName::parse("t").unwrap(),
        queue: QueueName::parse("s").unwrap(),
        selectors: vec![selector; 1_000],
        start: Start::Latest,
        create_topic: false,
    })
}

#[tokio::test(start_paused = true)]
async fn large_operations_do_not_exceed_the_log_record_limit() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.tick(1);
    let mut first = fixture.next_entry().await;
    (2..7).for_each(|id| fixture.submit(id, large_bind(), Rope::new()));
    run_until_idle().await;
    drop(first.flushed.take());
    let second = fixture.next_entry().await;
    let bytes = entry::encode(&second.batch).len();
    assert!(bytes <= BODY_BYTES_MAX, "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn lost_leadership_fails_every_operation_of_the_entry() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.tick(1);
    let first = fixture.next_entry().await;
    fixture.tick(2);
    fixture.tick(3);
    drop(first);
    let second = fixture.next_entry().await;
    drop(second.outcome.send(Err(Refusal::new(Reason::NotLeader, "test"))));
    for id in 1..=3 {
        let (answered, outcome) = fixture.answer().await;
        assert_eq!(answered, id);
        assert!(matches!(outcome, Outcome::Retry(r) if r.is_retryable()));
    }
}

#[tokio::test(start_paused = true)]
async fn non_leader_refuses_at_once() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    *fixture.proposer.refuse.lock() = Some(Refusal::new(Reason::NotLeader, "test"));
    fixture.tick(1);
    assert!(matches!(fixture.answer().await, (1, Outcome::Retry(r)) if r.reason == Reason::NotLeader));
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_lets_operations_wait_in_order_until_there_is_room() {
    let tick_bytes = OP_OVERHEAD_BYTES + Op::Tick.heap_bytes();
    let mut fixture = Fixture::new(BatcherOptions { bytes_max: 2 * tick_bytes, ..BatcherOptions::default() });
    fixture.tick(1);
    let mut first = fixture.next_entry().await;
    drop(first.flushed.take());
    fixture.tick(2);
    let mut third = Box::pin(fixture.submitting(3, Op::Tick, Rope::new()));
    let mut fourth = Box::pin(fixture.submitting(4, Op::Tick, Rope::new()));
    assert!((&mut third).now_or_never().is_none());
    assert!((&mut fourth).now_or_never().is_none());
    let second = fixture.next_entry().await;
    first.commit();
    assert_eq!(fixture.answer().await.0, 1);
    run_until_idle().await;
    assert!((&mut fourth).now_or_never().is_none());
    assert!((&mut third).now_or_never().is_some());
    second.commit();
    assert_eq!(fixture.answer().await.0, 2);
    run_until_idle().await;
    assert!((&mut fourth).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn an_operation_larger_than_the_queue_is_taken_when_it_is_empty() {
    let mut fixture =
        Fixture::new(BatcherOptions { bytes_max: OP_OVERHEAD_BYTES, ..BatcherOptions::default() });
    fixture.publish(1, 1, b"larger");
    assert_eq!(fixture.next_entry().await.batch.block, "larger");
}

#[tokio::test(start_paused = true)]
async fn stop_fails_operations_waiting_for_budget() {
    let mut fixture =
        Fixture::new(BatcherOptions { bytes_max: OP_OVERHEAD_BYTES, ..BatcherOptions::default() });
    fixture.tick(1);
    let _first = fixture.next_entry().await;
    let waiting = tokio::spawn(fixture.submitting(2, Op::Tick, Rope::new()));
    run_until_idle().await;
    fixture.stop.cancel();
    timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap();
    assert!(matches!(fixture.answer().await, (2, Outcome::Retry(r)) if r.reason == Reason::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn wrong_reply_count_fails_all_operations() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.tick(1);
    let first = fixture.next_entry().await;
    drop(first.outcome.send(Ok(Vec::new())));
    assert!(matches!(fixture.answer().await, (1, Outcome::Retry(_))));
}

#[tokio::test(start_paused = true)]
async fn stop_fails_queued_operations() {
    let mut fixture = Fixture::new(BatcherOptions::default());
    fixture.tick(1);
    let _first = fixture.next_entry().await;
    fixture.tick(2);
    run_until_idle().await;
    fixture.stop.cancel();
    assert!(matches!(fixture.answer().await, (2, Outcome::Retry(r)) if r.reason == Reason::Unavailable));
}
