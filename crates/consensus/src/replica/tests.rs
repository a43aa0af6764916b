//! Checkpoints, pins and restarts of one replica, without openraft around it.

use super::checkpoint::snapshot_delay;
use super::{Bounds, Image, Replica};
use crate::codec;
use crate::effects::{EffectSink, GroupEvent};
use crate::maintenance::purge_point;
use crate::options::ConsensusOptions;
use crate::state_machine::StateMachine;
use crate::type_config::{Entry, EntryData, Payload, SnapshotMeta, log_id, raft_log_id};
use bytes::Bytes;
use futures::FutureExt;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use quorate_machine::block;
use quorate_machine::{
    Answer, Batch, Envelope, KeyHash, Machine, MessageOptions, Op, Origin, Publish, PublishRun, Reply, Start,
    SubscriptionConfig, TopicConfig, entry,
};
use quorate_storage::{Record, SimDisk, SimStore, Storage, StorageError, StorageOptions};
use quorate_types::{
    Filter, GroupId, LogId, Millis, NodeId, SessionId, Subject, SubscriptionName, TopicName, Voter,
};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const GROUP: GroupId = GroupId::new(3);
const TRANSFER: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Events(Mutex<Vec<GroupEvent>>);

impl EffectSink for Events {
    fn emit(&self, event: GroupEvent) {
        self.0.lock().unwrap().push(event);
    }
}

/// A replica and the log that it applies, written by hand.
struct Bench {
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
    let bounds = Bounds { transfer_timeout: TRANSFER, ..ConsensusOptions::default().bounds() };
    let replica = Replica::recover(Voter::from(1), GROUP, storage.group(GROUP), sink, bounds).await.unwrap();
    (storage, events, replica)
}

impl Bench {
    /// A shard with one topic, and one subscription that gets everything.
    async fn new() -> Self {
        let (disk, store) = (SimDisk::new(5), SimStore::new(5));
        let (storage, events, replica) = recover(&disk, &store).await;
        replica.started();
        let session = SessionId::NONE;
        let mut bench = Self { disk, store, storage, events, replica, next: 0, session, sequence: 0 };
        let open = Op::OpenSession { owner: KeyHash::NONE, timeout: Duration::from_secs(3_600) };
        let reply = bench.apply(Envelope { origin: Origin::Leader, op: open }, Bytes::new()).await;
        let Ok(Answer::SessionOpened { session }) = reply else { panic!("{reply:?}") };
        bench.session = session;
        bench.ask(Op::CreateTopic { topic: topic(), config: TopicConfig::default() }).await.unwrap();
        let config = SubscriptionConfig::default();
        bench
            .ask(Op::CreateSubscription { subscription: subscription(), config, create_topic: false })
            .await
            .unwrap();
        let filter = Filter::parse("#").unwrap();
        bench
            .ask(Op::Bind {
                topic: topic(),
                subscription: subscription(),
                selectors: vec![filter.into()],
                start: Start::Latest,
                create_topic: false,
            })
            .await
            .unwrap();
        bench
    }

    /// Appends an entry of one operation, durably, and applies it.
    async fn apply(&mut self, op: Envelope, block: Bytes) -> Reply {
        let (id, payload) = self.append(op, block).await;
        let mut applied = self.replica.apply(Entry { log_id: raft_log_id(id), payload }).unwrap();
        self.replica.tell(applied.at, applied.effects, applied.caught_up);
        applied.replies.0.remove(0)
    }

    async fn append(&mut self, op: Envelope, block: Bytes) -> (LogId, Payload) {
        let id = LogId { term: 1, index: self.next };
        self.next += 1;
        let carries = !block.is_empty();
        let bytes = entry::encode(&Batch { stamp: Millis::new(1), ops: vec![op], block });
        let payload = Payload::Normal(EntryData::new(bytes, carries));
        let (bytes, block) = codec::encode_payload(&payload);
        let (done, written) = tokio::sync::oneshot::channel();
        let record = Record { id, block, bytes };
        let append =
            self.replica.storage().append(vec![record], Box::new(|result| done.send(result).unwrap()));
        append.unwrap();
        written.await.unwrap().unwrap();
        (id, payload)
    }

    async fn ask(&mut self, op: Op) -> Reply {
        self.sequence += 1;
        let origin = Origin::Session { session: self.session, sequence: self.sequence };
        self.apply(Envelope { origin, op }, Bytes::new()).await
    }

    /// Publishes one message that stays unsettled: the index of its entry.
    async fn publish(&mut self, body: &[u8]) -> u64 {
        let (op, block) = self.publication(body);
        let reply = self.apply(op, block).await;
        assert!(matches!(reply, Ok(Answer::Published { routed: 1, .. })), "{reply:?}");
        self.next - 1
    }

    fn publication(&mut self, body: &[u8]) -> (Envelope, Bytes) {
        self.publication_of(&[body], |_| MessageOptions::default())
    }

    /// Publishes messages that are told apart in the subscription, because their times to live differ.
    async fn publish_apart(&mut self, count: usize) {
        let options = |n| MessageOptions { ttl_ms: 1_000_000 + n, ..MessageOptions::default() };
        let (op, block) = self.publication_of(&vec![b"x".as_slice(); count], options);
        let reply = self.apply(op, block).await;
        assert!(reply.is_ok(), "{reply:?}");
    }

    fn publication_of(
        &mut self,
        bodies: &[&[u8]],
        options: impl Fn(u64) -> MessageOptions,
    ) -> (Envelope, Bytes) {
        let block = block::fragment(bodies);
        let run = |n| PublishRun { subject: Subject::parse("a").unwrap(), count: 1, options: options(n) };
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
        (Envelope { origin, op: Op::Publish(publish) }, block)
    }

    /// Checkpoints, and gives up the log, so that only live blocks remain of it.
    async fn purge_log(&self) {
        self.replica.checkpoint().await.unwrap();
        self.replica.storage().purge(LogId { term: 1, index: self.next - 1 }).await.unwrap();
    }

    async fn has(&self, index: u64) -> bool {
        self.replica.storage().entry(index).await.unwrap().is_some()
    }
}

/// Applies what the log holds after the last checkpoint.
async fn replay(replica: &Replica) {
    let from = replica.read(|machine| machine.applied()).unwrap().index + 1;
    for record in replica.storage().read(from, u64::MAX, usize::MAX).await.unwrap() {
        let applied = replica.apply(codec::decode_entry(record).unwrap()).unwrap();
        replica.tell(applied.at, applied.effects, applied.caught_up);
    }
}

fn topic() -> TopicName {
    TopicName::parse("orders").unwrap()
}

fn subscription() -> SubscriptionName {
    SubscriptionName::parse("packer").unwrap()
}

async fn transfer(replica: &Arc<Replica>) -> (SnapshotMeta, Arc<Image>) {
    let (meta, _) = replica.current_snapshot().unwrap();
    replica.image_to_send(meta.last_log_id.as_ref().map(log_id)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn blocks_of_a_snapshot_in_transfer_are_kept_until_it_ends() {
    let mut bench = Bench::new().await;
    let index = bench.publish(b"x").await;
    let (_, image) = transfer(&bench.replica).await;
    assert_eq!(image.live, [index]);
    bench.ask(Op::Purge { subscription: subscription() }).await.unwrap();
    bench.purge_log().await;
    assert!(bench.has(index).await, "the transfer needs it");
    drop(image);
    // The image waits for another attempt of the same transfer for half a minute.
    tokio::time::advance(Duration::from_secs(31)).await;
    bench.purge_log().await;
    assert!(!bench.has(index).await, "nobody needs it");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_never_ends_keeps_blocks_only_for_its_time() {
    let mut bench = Bench::new().await;
    let index = bench.publish(b"x").await;
    let (_, image) = transfer(&bench.replica).await;
    bench.ask(Op::Purge { subscription: subscription() }).await.unwrap();
    bench.purge_log().await;
    assert!(bench.has(index).await);
    tokio::time::advance(TRANSFER).await;
    bench.purge_log().await;
    assert!(!bench.has(index).await, "the transfer has had its time");
    drop(image);
}

#[tokio::test]
async fn no_block_is_dropped_while_a_snapshot_comes_in() {
    let mut bench = Bench::new().await;
    let index = bench.publish(b"x").await;
    let held = bench.replica.hold_drops();
    bench.ask(Op::Purge { subscription: subscription() }).await.unwrap();
    bench.purge_log().await;
    assert!(bench.has(index).await, "the leader was told that it is here");
    drop(held);
    bench.purge_log().await;
    assert!(!bench.has(index).await);
}

#[tokio::test]
async fn a_drop_that_was_put_off_is_made_up_for_after_a_restart() {
    let mut bench = Bench::new().await;
    let index = bench.publish(b"x").await;
    let kept = bench.publish(b"y").await;
    let held = bench.replica.hold_drops();
    bench.ask(Op::Purge { subscription: subscription() }).await.unwrap();
    let live = bench.publish(b"z").await;
    bench.purge_log().await;
    bench.disk.crash();
    bench.store.crash();
    let (storage, _, replica) = recover(&bench.disk, &bench.store).await;
    drop(held);
    (bench.storage, bench.replica) = (storage, replica);
    assert!(bench.has(index).await && bench.has(kept).await);
    bench.replica.checkpoint().await.unwrap();
    assert!(!bench.has(index).await && !bench.has(kept).await, "the machine needs neither");
    assert!(bench.has(live).await);
}

#[tokio::test]
async fn a_checkpoint_and_the_log_after_it_give_the_same_state_and_no_effects() {
    let mut bench = Bench::new().await;
    bench.publish(b"before the checkpoint").await;
    bench.replica.checkpoint().await.unwrap();
    bench.publish(b"after it").await;
    let expected = bench.replica.read(|machine| (machine.applied(), machine.hash()));
    bench.disk.crash();
    bench.store.crash();
    let (_storage, events, replica) = recover(&bench.disk, &bench.store).await;
    assert!(events.0.lock().unwrap().is_empty(), "not caught up yet: the log goes on after the checkpoint");
    replay(&replica).await;
    assert_eq!(replica.read(|machine| (machine.applied(), machine.hash())), expected);
    assert_eq!(*events.0.lock().unwrap(), [GroupEvent::CaughtUp { group: GROUP }]);
    assert_eq!(bench.events.0.lock().unwrap().first(), Some(&GroupEvent::CaughtUp { group: GROUP }));
}

#[tokio::test]
async fn what_a_panic_left_half_changed_is_not_written_down() {
    let mut bench = Bench::new().await;
    let looking = catch_unwind(AssertUnwindSafe(|| {
        bench.replica.read(|machine| assert!(machine.applied().is_none(), "a reader's panic"));
    }));
    assert!(looking.is_err());
    bench.replica.checkpoint().await.expect("whoever only looks changes nothing");
    bench.publish(b"after the checkpoint").await;
    let expected = bench.replica.read(|machine| (machine.applied(), machine.hash()));
    let applying = catch_unwind(AssertUnwindSafe(|| {
        let mut state = bench.replica.lock();
        assert!(state.machine.take_changes().is_empty(), "a panic before the changed rows are put back");
    }));
    assert!(applying.is_err());
    assert!(matches!(bench.replica.checkpoint().await, Err(StorageError::Panicked)));
    bench.disk.crash();
    bench.store.crash();
    let (_storage, _, replica) = recover(&bench.disk, &bench.store).await;
    replay(&replica).await;
    assert_eq!(replica.read(|machine| (machine.applied(), machine.hash())), expected);
}

/// Confirms wait for rows that are written at once; the memory that the store takes for them grows with their number.
#[tokio::test(start_paused = true)]
async fn a_checkpoint_is_due_after_few_rows_and_after_many_when_the_last_one_took_long() {
    let hour = Duration::from_secs(3_600);
    let options =
        ConsensusOptions { checkpoint_interval: hour, checkpoint_rows: 1_024, ..ConsensusOptions::default() };
    let mut bench = Bench::new().await;
    for due in [512, 1_024] {
        // As upkeep looks: when it is woken.
        while bench.replica.woken().now_or_never().is_none() || !bench.replica.checkpoint_due(&options) {
            bench.publish(b"x").await;
        }
        let rows = bench.replica.read(Machine::changed_rows);
        assert!((due..due + 8).contains(&rows), "{rows}");
        bench.store.set_latency(Duration::from_secs(60));
        bench.replica.checkpoint().await.unwrap();
    }
    while bench.replica.read(Machine::changed_rows) < 512 {
        bench.publish(b"x").await;
    }
    assert!(!bench.replica.checkpoint_due(&options));
    tokio::time::advance(Duration::from_secs(30 * 60)).await;
    assert!(bench.replica.checkpoint_due(&options));
}

#[tokio::test]
async fn state_is_current_after_an_earlier_read_was_cancelled() {
    let mut bench = Bench::new().await;
    bench.replica.checkpoint().await.unwrap();
    bench.publish(b"x").await;
    assert!(bench.replica.read_state().now_or_never().is_none(), "it waits for its checkpoint");
    let (meta, _) = bench.replica.read_state().await.unwrap();
    assert_eq!(meta.last_log_id.as_ref().map(log_id), bench.replica.read(Machine::applied));
}

#[tokio::test]
async fn rows_stand_in_for_a_snapshot_that_cannot_be_read() {
    let mut bench = Bench::new().await;
    bench.publish(b"x").await;
    bench.replica.checkpoint().await.unwrap();
    let (meta, rows) = bench.replica.read_state().await.unwrap();
    let last = log_id(meta.last_log_id.as_ref().unwrap());
    let encoded = codec::encode_snapshot_meta(&meta);
    bench.storage.group(GROUP).write_snapshot(encoded, last, rows).await.unwrap();
    bench.storage.group(GROUP).purge(last).await.unwrap();
    bench.disk.crash();
    bench.store.crash();
    let files = bench.disk.files();
    let (path, ..) = files.iter().find(|(path, ..)| path.starts_with("snapshots/")).unwrap();
    bench.disk.flip_bit(path, 40, 1).unwrap();
    let (_storage, _, replica) = recover(&bench.disk, &bench.store).await;
    let (meta, _) = replica.current_snapshot().expect("openraft does not start on a purged log without one");
    assert!(meta.last_log_id.as_ref().map(log_id) >= Some(last));
    let at_once = ConsensusOptions { snapshot_bytes: u64::MAX / 4, ..ConsensusOptions::default() };
    assert!(replica.snapshot_due(&at_once), "a readable one is due");
}

#[tokio::test]
async fn while_a_follower_takes_a_snapshot_the_log_after_it_is_kept_up_to_a_bound() {
    let mut bench = Bench::new().await;
    for _ in 0..20 {
        bench.publish(b"x").await;
    }
    let last = bench.next - 1;
    let options = ConsensusOptions { tail_entries: 2, tail_bytes: 1 << 20, ..ConsensusOptions::default() };
    let point = |options: &ConsensusOptions| purge_point(&bench.replica, options, last);
    assert_eq!(point(&options), last - 2);
    let sent = [5, 7].map(|last| bench.replica.keep_log_after(last));
    assert_eq!(point(&options), 5);
    let little = ConsensusOptions { transfer_log_bytes: 10, ..options.clone() };
    assert_eq!(point(&little), last - 2, "a follower that takes too long must not fill the disk");
    let [first, second] = sent;
    drop(first);
    assert_eq!(point(&options), 7);
    drop(second);
    assert_eq!(point(&options), last - 2);
}

#[tokio::test]
async fn a_snapshot_that_is_built_while_its_group_is_removed_leaves_nothing() {
    let mut bench = Bench::new().await;
    bench.publish(b"x").await;
    bench.replica.checkpoint().await.unwrap();
    let mut builder = StateMachine::new(Arc::clone(&bench.replica)).get_snapshot_builder().await;
    bench.storage.remove_group(GROUP).await.unwrap();
    assert!(builder.build_snapshot().await.is_err());
    assert_eq!(bench.storage.group(GROUP).snapshot().await.unwrap(), None);
}

#[tokio::test]
async fn a_log_that_is_cut_below_what_is_applied_ends_the_replay() {
    let mut bench = Bench::new().await;
    bench.replica.checkpoint().await.unwrap();
    let applied = bench.next - 1;
    bench.publish(b"never committed").await;
    bench.disk.crash();
    bench.store.crash();
    let (_storage, events, replica) = recover(&bench.disk, &bench.store).await;
    assert!(events.0.lock().unwrap().is_empty());
    replica.truncated_after(Some(applied));
    assert_eq!(*events.0.lock().unwrap(), [GroupEvent::CaughtUp { group: GROUP }]);
}

#[tokio::test]
async fn a_block_that_the_log_may_lose_is_not_named_to_the_sender_of_a_snapshot() {
    let mut bench = Bench::new().await;
    let applied = bench.publish(b"applied").await;
    let (op, block) = bench.publication(b"of a leader that may not have been followed");
    let (open, _) = bench.append(op, block).await;
    let indexes = |blocks: Vec<(u64, u32)>| blocks.into_iter().map(|(index, _)| index).collect::<Vec<_>>();
    assert_eq!(indexes(bench.replica.storage().held_blocks(u64::MAX)), [applied, open.index]);
    assert_eq!(indexes(bench.replica.firm_blocks()), [applied]);
    bench.replica.storage().take_block(open, Bytes::from_static(b"received")).unwrap();
    assert_eq!(indexes(bench.replica.firm_blocks()), [applied, open.index]);
}

#[tokio::test]
async fn a_replica_stops_at_the_entry_that_raises_the_version_beyond_what_it_knows() {
    let mut bench = Bench::new().await;
    let raise = |to| Envelope { origin: Origin::Leader, op: Op::RaiseVersion { to } };
    assert_eq!(bench.apply(raise(Machine::VERSION), Bytes::new()).await, Ok(Answer::Done));
    let before = bench.replica.read(|machine| (machine.applied(), machine.hash()));
    let (id, payload) = bench.append(raise(Machine::VERSION + 1), Bytes::new()).await;
    let stopped = bench.replica.apply(Entry { log_id: raft_log_id(id), payload }).err().unwrap();
    assert!(stopped.to_string().contains("run a newer quorate"), "{stopped}");
    assert_eq!(bench.replica.read(|machine| (machine.applied(), machine.hash())), before);
}

/// The longest that anybody had to wait for the state until `work` was done.
async fn longest_stop(replica: &Arc<Replica>, work: impl Future) -> Duration {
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

/// Other programs may interrupt the test at any moment: so the best of some attempts counts.
#[tokio::test]
async fn a_snapshot_stops_the_replica_for_a_time_that_does_not_grow_with_the_state() {
    let mut bench = Bench::new().await;
    let (mut stops, mut published) = (Vec::new(), 0);
    for messages in [50_000, 200_000] {
        while published < messages {
            bench.publish_apart(10_000).await;
            published += 10_000;
        }
        bench.replica.checkpoint().await.unwrap();
        let (mut encoding, mut stop) = (Duration::MAX, Duration::MAX);
        for _ in 0..3 {
            let begun = tokio::time::Instant::now();
            drop(bench.replica.read(Machine::image));
            encoding = encoding.min(begun.elapsed());
            let reading = async { drop(bench.replica.read_state().await.unwrap()) };
            stop = stop.min(longest_stop(&bench.replica, reading).await);
        }
        println!(
            "{messages} messages: encoding the state takes {encoding:?}, a snapshot stops it for {stop:?}"
        );
        stops.push((encoding, stop));
    }
    let [_, (encoding, stop)] = stops[..] else { panic!("{stops:?}") };
    assert!(stop < encoding / 4, "{stops:?}");
}

#[tokio::test]
async fn replicas_of_different_nodes_write_their_first_snapshots_at_different_times() {
    let mut bench = Bench::new().await;
    let options = ConsensusOptions { snapshot_entries: 30, ..ConsensusOptions::default() };
    assert_eq!([1, 2, 3, 4].map(|node| snapshot_delay(NodeId::new(node))), [1, 2, 0, 1]);
    while !bench.replica.snapshot_due(&options) {
        bench.publish(b"x").await;
    }
    assert_eq!(bench.next, 40, "the first one of node 1 comes a third later");
    bench.replica.begin_snapshot();
    while !bench.replica.snapshot_due(&options) {
        bench.publish(b"x").await;
    }
    assert_eq!(bench.next, 70);
}
