//! Tests of checkpoints, block retention and restarts on one replica, without openraft.

use super::checkpoint::snapshot_delay;
use super::{Image, Replica};
use crate::codec;
use crate::effects::{EffectSink, GroupEvent};
use crate::log_store::LogStore;
use crate::maintenance::purge_point;
use crate::options::ConsensusOptions;
use crate::recovery::GroupRecovery;
use crate::state_machine::StateMachine;
use crate::test_support::no_version;
use crate::type_config::{Entry, EntryData, Payload, SnapshotMeta, log_id, raft_log_id};
use bytes::Bytes;
use futures::FutureExt;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;
use quorate_machine::{
    Answer, Batch, Declare, Envelope, KeyHash, Machine, MessageOptions, Op, Origin, Publish, PublishRun,
    Reply, SessionOp, SessionOwner, Start, VhostOp, block, entry,
};
use quorate_storage::{Checkpoint, Record, SimDisk, SimStore, Storage, StorageError, StorageOptions};
use quorate_types::{
    Filter, GroupId, LogId, Millis, NodeId, QueueName, RoutingKey, SessionId, TopicName, Voter,
};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const GROUP: GroupId = GroupId::new(3);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Events(Mutex<Vec<GroupEvent>>);

impl EffectSink for Events {
    fn emit(&self, group: GroupId, event: GroupEvent) {
        assert_eq!(group, GROUP);
        self.0.lock().push(event);
    }
}

/// A replica on simulated disks, whose log entries the test appends and applies itself.
struct Fixture {
    disk: SimDisk,
    store: SimStore,
    storage: Storage,
    events: Arc<Events>,
    replica: Arc<Replica>,
    next: u64,
    session: SessionId,
    sequence: u64,
}

async fn recover(disk: &SimDisk, store: &SimStore) -> (Storage, Arc<Events>, Arc<Replica>) {
    let storage = Storage::open(disk.mount(), store.mount(), StorageOptions::default()).await.unwrap();
    let events = Arc::new(Events::default());
    let sink = Arc::clone(&events) as Arc<dyn EffectSink>;
    let bounds =
        Arc::new(ConsensusOptions { transfer_timeout: TRANSFER_TIMEOUT, ..ConsensusOptions::default() });
    let replica = Replica::recover(Voter::from(1), GROUP, storage.group(GROUP), sink, no_version(), bounds)
        .await
        .unwrap();
    (storage, events, replica)
}

impl Fixture {
    /// Creates a virtual host with one topic and one queue that receives all its messages.
    async fn new() -> Self {
        let (disk, store) = (SimDisk::new(5), SimStore::new(5));
        let (storage, events, replica) = recover(&disk, &store).await;
        replica.mark_running();
        let session = SessionId::NONE;
        let mut fixture = Self { disk, store, storage, events, replica, next: 0, session, sequence: 0 };
        let open = Op::Session(SessionOp::OpenSession {
            owner: SessionOwner::Address(KeyHash::NONE),
            timeout: Duration::from_secs(3_600),
        });
        let reply = fixture.apply(Envelope { origin: Origin::Unnumbered, op: open }, Bytes::new()).await;
        let Ok(Answer::SessionOpened { session }) = reply else { panic!("{reply:?}") };
        fixture.session = session;
        fixture.execute(VhostOp::from(Declare::topic(topic(), Default::default()))).await.unwrap();
        fixture.execute(VhostOp::from(Declare::queue(queue(), Default::default()))).await.unwrap();
        let filter = Filter::parse("#").unwrap();
        fixture
            .execute(VhostOp::Bind {
                topic: topic(),
                queue: queue(),
                selectors: vec![filter.into()],
                start: Start::Latest,
                create_topic: false,
            })
            .await
            .unwrap();
        fixture
    }

    /// Appends an entry of one operation, durably, and applies it.
    async fn apply(&mut self, op: Envelope, block: Bytes) -> Reply {
        let (id, payload) = self.append(op, block).await;
        let mut replies = Vec::new();
        self.replica.apply(Entry { log_id: raft_log_id(id), payload }, |all| replies = all).unwrap();
        replies.remove(0)
    }

    async fn append(&mut self, op: Envelope, block: Bytes) -> (LogId, Payload) {
        let id = LogId { term: 1, index: self.next };
        self.next += 1;
        let has_payloads = !block.is_empty();
        let bytes = entry::encode(&Batch { timestamp: Millis::new(1), ops: vec![op], block });
        let payload = Payload::Normal(EntryData::new(bytes, has_payloads));
        let (bytes, has_block) = codec::encode_payload(&payload);
        let (done, written) = tokio::sync::oneshot::channel();
        let record = Record { id, has_block, bytes };
        let append = self.replica.storage.append(vec![record], Box::new(|result| done.send(result).unwrap()));
        append.unwrap();
        written.await.unwrap().unwrap();
        (id, payload)
    }

    async fn execute(&mut self, op: impl Into<Op>) -> Reply {
        let op = op.into();
        self.sequence += 1;
        let origin = Origin::Session { session: self.session, sequence: self.sequence };
        self.apply(Envelope { origin, op }, Bytes::new()).await
    }

    /// Publishes one message, which stays unsettled. Returns the index of its entry.
    async fn publish(&mut self, body: &[u8]) -> u64 {
        let (op, block) = self.publish_op(body);
        let reply = self.apply(op, block).await;
        let Ok(Answer::Published { outcomes, .. }) = reply else { panic!("{reply:?}") };
        assert_eq!(outcomes[0].as_ref().unwrap().routed, 1);
        self.next - 1
    }

    fn publish_op(&mut self, body: &[u8]) -> (Envelope, Bytes) {
        self.publish_op_with(&[body], |_| MessageOptions::default())
    }

    /// Publishes messages with different TTLs, so that the queue cannot store them as one run.
    async fn publish_distinct(&mut self, count: usize) {
        let options = |n| MessageOptions { ttl_ms: 1_000_000 + n, ..MessageOptions::default() };
        let (op, block) = self.publish_op_with(&vec![b"x".as_slice(); count], options);
        let reply = self.apply(op, block).await;
        assert!(reply.is_ok(), "{reply:?}");
    }

    fn publish_op_with(
        &mut self,
        bodies: &[&[u8]],
        options: impl Fn(u64) -> MessageOptions,
    ) -> (Envelope, Bytes) {
        let block = block::fragment(bodies);
        let run =
            |n| PublishRun { routing_key: RoutingKey::parse("a").unwrap(), count: 1, options: options(n) };
        let publish = Publish {
            topic: topic(),
            runs: (0..bodies.len() as u64).map(run).collect(),
            fragment_bytes: u32::try_from(block.len()).unwrap(),
            message_bytes_max: 64,
            create_topic: false,
            mandatory: false,
        };
        self.sequence += 1;
        let origin = Origin::Session { session: self.session, sequence: self.sequence };
        (Envelope { origin, op: publish.into() }, block)
    }

    /// Writes a checkpoint and purges the whole log, so that only live blocks remain.
    async fn purge_log(&self) {
        self.replica.checkpoint().await.unwrap();
        self.replica.storage.purge(LogId { term: 1, index: self.next - 1 }).await.unwrap();
    }

    async fn has_block(&self, index: u64) -> bool {
        self.replica.storage.entry(index).await.unwrap().is_some()
    }
}

/// Applies the entries after the last checkpoint.
async fn replay(replica: &Replica) {
    let from = replica.read(|machine| machine.applied()).unwrap().index + 1;
    for record in replica.storage.read(from, u64::MAX, usize::MAX).await.unwrap() {
        replica.apply(codec::decode_entry(record).unwrap(), drop).unwrap();
    }
}

fn topic() -> TopicName {
    TopicName::parse("orders").unwrap()
}

fn queue() -> QueueName {
    QueueName::parse("packer").unwrap()
}

async fn transfer(replica: &Arc<Replica>) -> (SnapshotMeta, Arc<Image>) {
    let (meta, _) = replica.current_snapshot().unwrap();
    replica.image_to_send(meta.last_log_id.as_ref().map(log_id)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn blocks_are_retained_during_a_snapshot_transfer() {
    let mut fixture = Fixture::new().await;
    let index = fixture.publish(b"x").await;
    let (_, image) = transfer(&fixture.replica).await;
    assert_eq!(image.live_blocks, [index]);
    fixture.execute(VhostOp::Purge { queue: queue(), before: None }).await.unwrap();
    fixture.purge_log().await;
    assert!(fixture.has_block(index).await, "the transfer needs the block");
    drop(image);
    // The image stays cached for 30 s, for another attempt.
    tokio::time::advance(Duration::from_secs(31)).await;
    fixture.purge_log().await;
    assert!(!fixture.has_block(index).await, "the block is no longer needed");
}

#[tokio::test(start_paused = true)]
async fn blocks_are_released_after_the_transfer_timeout() {
    let mut fixture = Fixture::new().await;
    let index = fixture.publish(b"x").await;
    let (_, image) = transfer(&fixture.replica).await;
    fixture.execute(VhostOp::Purge { queue: queue(), before: None }).await.unwrap();
    fixture.purge_log().await;
    assert!(fixture.has_block(index).await);
    tokio::time::advance(TRANSFER_TIMEOUT).await;
    fixture.purge_log().await;
    assert!(!fixture.has_block(index).await, "the transfer has timed out");
    drop(image);
}

#[tokio::test]
async fn no_block_is_released_while_receiving_a_snapshot() {
    let mut fixture = Fixture::new().await;
    let index = fixture.publish(b"x").await;
    let held = fixture.replica.prevent_block_drops();
    fixture.execute(VhostOp::Purge { queue: queue(), before: None }).await.unwrap();
    fixture.purge_log().await;
    assert!(fixture.has_block(index).await, "the block was reported to the leader as held");
    drop(held);
    fixture.purge_log().await;
    assert!(!fixture.has_block(index).await);
}

#[tokio::test]
async fn orphaned_blocks_are_released_after_a_restart() {
    let mut fixture = Fixture::new().await;
    let index = fixture.publish(b"x").await;
    let kept = fixture.publish(b"y").await;
    let held = fixture.replica.prevent_block_drops();
    fixture.execute(VhostOp::Purge { queue: queue(), before: None }).await.unwrap();
    let live = fixture.publish(b"z").await;
    fixture.purge_log().await;
    fixture.disk.crash();
    fixture.store.crash();
    let (storage, _, replica) = recover(&fixture.disk, &fixture.store).await;
    drop(held);
    (fixture.storage, fixture.replica) = (storage, replica);
    assert!(fixture.has_block(index).await && fixture.has_block(kept).await);
    fixture.replica.checkpoint().await.unwrap();
    assert!(
        !fixture.has_block(index).await && !fixture.has_block(kept).await,
        "the state machine needs neither block"
    );
    assert!(fixture.has_block(live).await);
}

#[tokio::test]
async fn replay_restores_the_state_without_emitting_effects() {
    let mut fixture = Fixture::new().await;
    fixture.publish(b"before the checkpoint").await;
    fixture.replica.checkpoint().await.unwrap();
    fixture.publish(b"after it").await;
    let expected = fixture.replica.read(|machine| (machine.applied(), machine.hash()));
    fixture.disk.crash();
    fixture.store.crash();
    let (_storage, events, replica) = recover(&fixture.disk, &fixture.store).await;
    assert!(events.0.lock().is_empty(), "not caught up yet: the log has entries after the checkpoint");
    replay(&replica).await;
    assert_eq!(replica.read(|machine| (machine.applied(), machine.hash())), expected);
    assert_eq!(*events.0.lock(), [GroupEvent::CaughtUp]);
    assert_eq!(fixture.events.0.lock().first(), Some(&GroupEvent::CaughtUp));
}

#[tokio::test]
async fn state_is_not_checkpointed_after_a_panic() {
    let mut fixture = Fixture::new().await;
    let looking = catch_unwind(AssertUnwindSafe(|| {
        fixture.replica.read(|machine| assert!(machine.applied().is_none(), "a reader's panic"));
    }));
    assert!(looking.is_err());
    fixture.replica.checkpoint().await.expect("a reader's panic does not poison the state");
    fixture.publish(b"after the checkpoint").await;
    let expected = fixture.replica.read(|machine| (machine.applied(), machine.hash()));
    let applying = catch_unwind(AssertUnwindSafe(|| {
        let mut state = fixture.replica.lock();
        assert!(state.machine.take_changes().is_empty(), "a panic before the changed rows are put back");
    }));
    assert!(applying.is_err());
    assert!(matches!(fixture.replica.checkpoint().await, Err(StorageError::Panicked)));
    fixture.disk.crash();
    fixture.store.crash();
    let (_storage, _, replica) = recover(&fixture.disk, &fixture.store).await;
    replay(&replica).await;
    assert_eq!(replica.read(|machine| (machine.applied(), machine.hash())), expected);
}

#[tokio::test(start_paused = true)]
async fn one_message_to_many_queues_causes_no_early_checkpoint() {
    let mut fixture = Fixture::new().await;
    for number in 0..600 {
        let queue = QueueName::parse(&format!("s{number}")).unwrap();
        let create = VhostOp::from(Declare::queue(queue.clone(), Default::default()));
        let selectors = vec![Filter::parse("#").unwrap().into()];
        let bind =
            VhostOp::Bind { topic: topic(), queue, selectors, start: Start::Latest, create_topic: false };

        fixture.execute(create).await.unwrap();
        fixture.execute(bind).await.unwrap();
    }
    fixture.replica.checkpoint().await.unwrap();

    let (op, block) = fixture.publish_op(b"x");
    fixture.apply(op, block).await.unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;

    assert!(fixture.replica.read(Machine::changed_row_count) > 1_000);
    assert!(!fixture.replica.is_checkpoint_due(&ConsensusOptions::default()));
}

/// Checkpoints should be small: confirms wait for them, and the store's memory grows with the number of rows.
#[tokio::test(start_paused = true)]
async fn early_checkpoint_is_postponed_after_a_slow_one() {
    // A row then fills after a few publishes instead of hundreds.
    quorate_types::simulation::use_small_pages();

    let hour = Duration::from_secs(3_600);
    let options =
        ConsensusOptions { checkpoint_interval: hour, checkpoint_rows: 1_024, ..ConsensusOptions::default() };
    let mut fixture = Fixture::new().await;
    for due in [512, 1_024] {
        // Like the maintenance task, check only after a wake-up.
        while fixture.replica.maintenance_wakeup.notified().now_or_never().is_none()
            || !fixture.replica.is_checkpoint_due(&options)
        {
            fixture.publish(&[0; 1_024]).await;
        }
        let rows = fixture.replica.read(Machine::changed_row_count);
        assert!((due..due + 8).contains(&rows), "{rows}");
        fixture.store.set_latency(Duration::from_secs(60));
        fixture.replica.checkpoint().await.unwrap();
    }
    while fixture.replica.read(Machine::changed_row_count) < 512 {
        fixture.publish(&[0; 1_024]).await;
    }
    assert!(!fixture.replica.is_checkpoint_due(&options));
    tokio::time::advance(Duration::from_secs(30 * 60)).await;
    assert!(fixture.replica.is_checkpoint_due(&options));
}

#[tokio::test]
async fn state_is_current_after_an_earlier_read_was_cancelled() {
    let mut fixture = Fixture::new().await;
    fixture.replica.checkpoint().await.unwrap();
    fixture.publish(b"x").await;
    assert!(fixture.replica.read_state().now_or_never().is_none(), "the read waits for its checkpoint");
    let (meta, _) = fixture.replica.read_state().await.unwrap();
    assert_eq!(meta.last_log_id.as_ref().map(log_id), fixture.replica.read(Machine::applied));
}

#[tokio::test]
async fn checkpoint_replaces_an_unreadable_snapshot() {
    let mut fixture = Fixture::new().await;
    fixture.publish(b"x").await;
    fixture.replica.checkpoint().await.unwrap();
    let (meta, rows) = fixture.replica.read_state().await.unwrap();
    let last = log_id(meta.last_log_id.as_ref().unwrap());
    let encoded = codec::encode_snapshot_meta(&meta);
    fixture.storage.group(GROUP).write_snapshot(encoded, last, rows).await.unwrap();
    fixture.storage.group(GROUP).purge(last).await.unwrap();
    fixture.disk.crash();
    fixture.store.crash();
    let files = fixture.disk.files();
    let (path, ..) = files.iter().find(|(path, ..)| path.starts_with("snapshots/")).unwrap();
    fixture.disk.flip_bit(path, 40, 1).unwrap();
    let (_storage, _, replica) = recover(&fixture.disk, &fixture.store).await;
    let (meta, _) = replica.current_snapshot().expect("openraft needs a snapshot to start on a purged log");
    assert!(meta.last_log_id.as_ref().map(log_id) >= Some(last));
    let at_once = ConsensusOptions { snapshot_bytes: u64::MAX / 4, ..ConsensusOptions::default() };
    assert!(replica.is_snapshot_due(&at_once), "a new snapshot is due at once");
}

#[tokio::test]
async fn log_is_retained_up_to_a_limit_during_a_snapshot_transfer() {
    let mut fixture = Fixture::new().await;
    for _ in 0..20 {
        fixture.publish(b"x").await;
    }
    let last = fixture.next - 1;
    let options = ConsensusOptions { tail_entries: 2, tail_bytes: 1 << 20, ..ConsensusOptions::default() };
    let point = |options: &ConsensusOptions| purge_point(&fixture.replica, options, last);
    assert_eq!(point(&options), last - 2);
    let sent = [5, 7].map(|last| fixture.replica.retain_log_after(last));
    assert_eq!(point(&options), 5);
    let little = ConsensusOptions { catch_up_bytes: 10, ..options.clone() };
    assert_eq!(point(&little), last - 2, "a follower that takes too long must not fill the disk");
    let [first, second] = sent;
    drop(first);
    assert_eq!(point(&options), 7);
    drop(second);
    assert_eq!(point(&options), last - 2);
}

#[tokio::test]
async fn snapshot_of_a_removed_group_leaves_no_file() {
    let mut fixture = Fixture::new().await;
    fixture.publish(b"x").await;
    fixture.replica.checkpoint().await.unwrap();
    let mut builder = StateMachine::new(Arc::clone(&fixture.replica)).get_snapshot_builder().await;
    fixture.storage.remove_group(GROUP).await.unwrap();
    assert!(builder.build_snapshot().await.is_err());
    assert_eq!(fixture.storage.group(GROUP).snapshot().await.unwrap(), None);
}

#[tokio::test]
async fn truncating_the_unapplied_entries_ends_the_replay() {
    let mut fixture = Fixture::new().await;
    fixture.replica.checkpoint().await.unwrap();
    let applied = fixture.next - 1;
    fixture.publish(b"never committed").await;
    fixture.disk.crash();
    fixture.store.crash();
    let (_storage, events, replica) = recover(&fixture.disk, &fixture.store).await;
    assert!(events.0.lock().is_empty());
    replica.record_truncation(Some(applied));
    assert_eq!(*events.0.lock(), [GroupEvent::CaughtUp]);
}

#[tokio::test]
async fn blocks_of_unapplied_entries_are_not_reported_as_held() {
    let mut fixture = Fixture::new().await;
    let applied = fixture.publish(b"applied").await;
    let (op, block) = fixture.publish_op(b"appended but possibly uncommitted");
    let (open, _) = fixture.append(op, block).await;
    let indexes = |blocks: Vec<(u64, u32)>| blocks.into_iter().map(|(index, _)| index).collect::<Vec<_>>();
    assert_eq!(indexes(fixture.replica.storage.held_blocks(u64::MAX)), [applied, open.index]);
    assert_eq!(indexes(fixture.replica.stable_blocks()), [applied]);
    fixture.replica.storage.receive_block(open, Bytes::from_static(b"received")).unwrap();
    assert_eq!(indexes(fixture.replica.stable_blocks()), [applied, open.index]);
}

#[tokio::test]
async fn replica_stops_at_an_entry_that_requires_a_newer_version() {
    let mut fixture = Fixture::new().await;
    assert_eq!(fixture.apply(raise_to(Machine::VERSION), Bytes::new()).await, Ok(Answer::Done));
    let before = fixture.replica.read(|machine| (machine.applied(), machine.hash()));
    let (id, payload) = fixture.append(raise_to(Machine::VERSION + 1), Bytes::new()).await;
    let stopped = fixture.replica.apply(Entry { log_id: raft_log_id(id), payload }, drop).unwrap_err();
    assert!(stopped.to_string().contains("run a newer quorate"), "{stopped}");
    assert_eq!(fixture.replica.read(|machine| (machine.applied(), machine.hash())), before);
}

fn raise_to(version: u32) -> Envelope {
    Envelope { origin: Origin::Unnumbered, op: Op::RaiseVersion { to: version } }
}

#[tokio::test]
async fn version_is_recorded_when_its_entry_is_stored() {
    let fixture = Fixture::new().await;
    let bytes = entry::encode_parts(Millis::new(1), &[raise_to(Machine::VERSION)], &[]);
    let log_id = raft_log_id(LogId { term: 1, index: fixture.next });
    let raise = Entry { log_id, payload: Payload::Normal(EntryData::new(bytes, false)) };

    let mut log = LogStore { replica: Arc::clone(&fixture.replica), node_storage: fixture.storage };
    log.append([raise], IOFlushed::noop()).await.unwrap();

    assert_eq!(fixture.replica.read(Machine::version), Machine::VERSION_FIRST);
    assert_eq!(fixture.replica.versions.version(), Machine::VERSION);
}

#[tokio::test]
async fn version_is_recorded_when_an_entry_that_an_older_binary_stored_is_applied() {
    let mut fixture = Fixture::new().await;
    let (id, payload) = fixture.append(raise_to(Machine::VERSION), Bytes::new()).await;
    let entries = futures::stream::iter([Ok((Entry { log_id: raft_log_id(id), payload }, None))]);

    StateMachine::new(Arc::clone(&fixture.replica)).apply(entries).await.unwrap();

    assert_eq!(fixture.replica.versions.version(), Machine::VERSION);
}

#[tokio::test]
async fn version_is_recorded_when_a_snapshot_is_installed() {
    let mut leader = Fixture::new().await;
    leader.apply(raise_to(Machine::VERSION), Bytes::new()).await.unwrap();
    let (meta, rows) = leader.replica.read_state().await.unwrap();

    let (_storage, _, follower) = recover(&SimDisk::new(6), &SimStore::new(6)).await;
    follower.install(&meta, Arc::new(Image::stored(rows))).await.unwrap();

    assert_eq!(follower.versions.version(), Machine::VERSION);
}

#[tokio::test]
async fn recovery_does_not_skip_an_entry_that_requires_a_newer_version() {
    let mut fixture = Fixture::new().await;
    fixture.append(raise_to(Machine::VERSION + 1), Bytes::new()).await;

    let log = GroupRecovery::unverified(&fixture.storage, GROUP).await.unwrap();

    assert!(log.newest_state().await.is_err_and(|error| error.needs_newer_binary()));
}

/// Returns the longest time that a reader waited for the state's lock while `work` ran.
async fn longest_lock_wait(replica: &Arc<Replica>, work: impl Future) -> Duration {
    let done = Arc::new(AtomicBool::new(false));
    let (looked, stop) = (Arc::clone(replica), Arc::clone(&done));
    let (tell, looks) = std::sync::mpsc::channel();
    let looking = std::thread::spawn(move || {
        let mut longest = Duration::ZERO;
        while !stop.load(Ordering::Relaxed) {
            let begun = tokio::time::Instant::now();
            looked.read(|_| ());
            longest = longest.max(begun.elapsed());
            let _ = tell.send(());
            std::thread::yield_now();
        }
        longest
    });
    looks.recv().unwrap();
    work.await;
    done.store(true, Ordering::Relaxed);
    looking.join().unwrap()
}

/// Uses the best of three attempts, because other processes may preempt the test at any time.
#[tokio::test]
async fn snapshot_pause_does_not_grow_with_the_state() {
    let mut fixture = Fixture::new().await;
    let (mut stops, mut published) = (Vec::new(), 0);
    for messages in [50_000, 200_000] {
        while published < messages {
            fixture.publish_distinct(10_000).await;
            published += 10_000;
        }
        fixture.replica.checkpoint().await.unwrap();
        let (mut encoding, mut stop) = (Duration::MAX, Duration::MAX);
        for _ in 0..3 {
            let begun = tokio::time::Instant::now();
            drop(fixture.replica.read(Machine::image));
            encoding = encoding.min(begun.elapsed());
            let reading = async { drop(fixture.replica.read_state().await.unwrap()) };
            stop = stop.min(longest_lock_wait(&fixture.replica, reading).await);
        }
        println!(
            "{messages} messages: encoding the state takes {encoding:?}, a snapshot blocks the replica for {stop:?}"
        );
        stops.push((encoding, stop));
    }
    let [_, (encoding, stop)] = stops[..] else { panic!("{stops:?}") };
    assert!(stop < encoding / 4, "{stops:?}");
}

#[tokio::test]
async fn first_snapshots_are_staggered_by_node() {
    let mut fixture = Fixture::new().await;
    let options = ConsensusOptions { snapshot_entries: 30, ..ConsensusOptions::default() };
    assert_eq!([1, 2, 3, 4].map(|node| snapshot_delay(NodeId::new(node))), [1, 2, 0, 1]);
    while !fixture.replica.is_snapshot_due(&options) {
        fixture.publish(b"x").await;
    }
    assert_eq!(fixture.next, 40, "node 1 delays its first snapshot by a third of the interval");
    fixture.replica.begin_snapshot();
    while !fixture.replica.is_snapshot_due(&options) {
        fixture.publish(b"x").await;
    }
    assert_eq!(fixture.next, 70);
}

#[tokio::test]
async fn replica_that_lacks_a_needed_block_does_not_start() {
    let mut fixture = Fixture::new().await;
    let index = fixture.publish(b"unsettled").await;
    fixture.replica.checkpoint().await.unwrap();

    let storage = fixture.storage.group(GROUP);
    let (applied, meta) = storage.checkpoint_metadata().await;
    storage
        .checkpoint(Checkpoint {
            applied: applied.unwrap(),
            meta: meta.unwrap(),
            rows: Vec::new(),
            dropped: vec![index],
        })
        .await
        .unwrap();

    assert!(
        Replica::recover(Voter::from(1), GROUP, storage, fixture.events, no_version(), Arc::default())
            .await
            .is_err()
    );
    let reopened =
        Storage::open(fixture.disk.mount(), fixture.store.mount(), StorageOptions::default()).await;
    assert!(reopened.is_err_and(|error| error.is_damage()));
}

/// With a missing block, a leader could not send its state as a snapshot, and so might never commit again.
#[tokio::test]
async fn start_applies_the_log_until_the_rows_lack_no_block() {
    let mut fixture = Fixture::new().await;
    let index = fixture.publish(b"purged later").await;
    fixture.replica.checkpoint().await.unwrap();

    fixture.execute(VhostOp::Purge { queue: queue(), before: None }).await.unwrap();
    let purge = fixture.replica.read(Machine::applied);
    fixture.publish(b"possibly uncommitted").await;

    // Rows that are rebuilt from a snapshot are older than the release of the block.
    let storage = fixture.storage.group(GROUP);
    let (applied, meta) = storage.checkpoint_metadata().await;
    let rebuilt =
        Checkpoint { applied: applied.unwrap(), meta: meta.unwrap(), rows: Vec::new(), dropped: vec![index] };
    storage.checkpoint(rebuilt).await.unwrap();

    let replica =
        Replica::recover(Voter::from(1), GROUP, storage, fixture.events, no_version(), Arc::default())
            .await
            .unwrap();
    let mut log = LogStore { replica, node_storage: fixture.storage };
    assert_eq!(log.read_committed().await.unwrap(), purge.map(raft_log_id));
}
