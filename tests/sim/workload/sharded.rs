//! The workload of a virtual host with several shards, which only some seeds have.
//!
//! It has a topic that is spread over the shards by key and one that is not. One queue is key-ordered. The
//! consumers of the other are *workers*, which publish a result in the same commit as each ack.
//!
//! Offsets, positions and order are per shard, so the oracle sees a separate topic or queue for each shard,
//! named `name@shard`. All of its usual checks then apply.

use super::admin::{retry_until_ok, topic_config};
use super::publisher::{TIMEOUT, report_outcome};
use super::{Phase, Shared, now};
use crate::oracle::{MessageUid, ObservedDelivery, Outcome, SentMessage, Verdict, payload};
use crate::plan::GUEST;
use crate::rng::Rng;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{
    Client, Commit, Consumer, ConsumerOptions, Delivery, Message, PublishError, Publisher, PublisherOptions,
    ReadOptions, Reason, Settings, Shards,
};
use quorate_wire::v1;
use std::rc::Rc;
use std::time::Duration;

pub(super) const VHOST: &str = "sharded";
/// The topic that is spread over the shards by key.
const SPREAD: &str = "many";
/// The topic that is stored entirely on its home shard.
const SINGLE_SHARD: &str = "hmany";
/// The topic to which workers publish their results, with the key of the input message.
const RESULTS: &str = "rmany";
/// The key-ordered queue.
const KEY_ORDERED: &str = "kmany";
/// The queue of the workers.
const WORK: &str = "wmany";
const LEASE: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const KEYS: u64 = 12;

/// The Raft groups of the virtual host, and the oracle's numbers for its topics and queues. Each vector is indexed
/// by shard.
#[derive(Clone)]
pub(crate) struct ShardedVhost {
    shards: Shards,
    groups: Vec<u64>,
    spread: Vec<u64>,
    single_shard: (u32, u64),
    results: Vec<u64>,
    keyed: Vec<u64>,
    work: Vec<u64>,
}

impl ShardedVhost {
    fn for_shard(numbers: &[u64], shard: u32) -> u64 {
        numbers.get(shard as usize).copied().unwrap_or_default()
    }
}

/// The oracle's name for the part of a topic or queue on one shard.
fn oracle_name(name: &str, shard: u32) -> String {
    format!("{name}@{shard}")
}

/// Runs one host's clients of the sharded virtual host.
pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    let mut rng = Rng::new(shared.seed, &format!("sharded {host} {}", now().as_millis()));
    let Some(client) = shared.client(&mut rng, None) else { return };
    let client = client.vhost(VHOST);
    if host == 0 && shared.sharded.borrow().is_none() {
        let layout = set_up(&shared, &client).await;
        *shared.sharded.borrow_mut() = Some(layout);
    }
    let layout = loop {
        let known = shared.sharded.borrow().clone();
        match known {
            Some(layout) => break Rc::new(layout),
            None => shared.pause(POLL_INTERVAL).await,
        }
    };
    for (name, workers) in [(KEY_ORDERED, false), (KEY_ORDERED, false), (WORK, true)] {
        let (shared, layout) = (Rc::clone(&shared), Rc::clone(&layout));
        let mut consumer_rng = Rng::new(rng.next(), name);
        let Some(client) = shared.client(&mut consumer_rng, None) else { return };
        tokio::task::spawn_local(consume(
            shared,
            layout,
            client.vhost(VHOST),
            (name, workers),
            host,
            consumer_rng,
        ));
    }
    tokio::task::spawn_local(read(Rc::clone(&shared), Rc::clone(&layout), client.clone()));
    publish(&shared, &layout, &client, host, &mut rng).await;
}

/// Creates the virtual host with its topics and queues. Safe to repeat after a crash of this host.
async fn set_up(shared: &Shared, client: &Client) -> ShardedVhost {
    let count = shared.workload.shards;
    retry_until_ok(async || client.create_vhost(VHOST, count).await.map(drop)).await;
    if shared.workload.users {
        let [configure, write, read] = [".*"; 3].map(str::to_owned);
        let permissions = v1::Permissions { vhost: VHOST.to_owned(), configure, write, read };
        retry_until_ok(async || client.set_permissions(GUEST, permissions.clone()).await).await;
    }

    let groups = loop {
        match client.vhosts().await {
            Ok(all) if all.iter().any(|vhost| vhost.name == VHOST) => {
                break all.into_iter().find(|n| n.name == VHOST).map(|n| n.groups).unwrap_or_default();
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let spread = topic_config().spread(true);
    for (topic, config) in [(SPREAD, &spread), (RESULTS, &spread), (SINGLE_SHARD, &topic_config())] {
        retry_until_ok(async || client.create_topic(topic, config.clone()).await).await;
    }
    let keyed = Settings::new().key_ordered(true);
    let bindings = [(SPREAD, "#"), (SINGLE_SHARD, "#")];
    retry_until_ok(async || client.create_queue(KEY_ORDERED, keyed.clone(), &bindings).await).await;
    let work = Settings::new();
    retry_until_ok(async || client.create_queue(WORK, work.clone(), &[(SPREAD, "#")]).await).await;
    let shards = Shards::new(count).unwrap_or(Shards::ONE);
    let history = &mut shared.oracle.borrow_mut().history;
    let mut topics =
        |name: &str| shards.numbers().map(|s| history.add_topic(&oracle_name(name, s))).collect::<Vec<u64>>();
    let (spread, results) = (topics(SPREAD), topics(RESULTS));
    let home = shards.home_shard(SINGLE_SHARD);
    let single_shard = (home, history.add_topic(&oracle_name(SINGLE_SHARD, home)));
    let mut queues = |name: &str, is_keyed: bool| {
        let of_shard = |shard: u32| {
            let also = (is_keyed && shard == home).then_some(single_shard.1);
            let bound = [ShardedVhost::for_shard(&spread, shard)].into_iter().chain(also);
            let bindings = bound.map(|topic| (topic, "#".to_owned())).collect();
            let number = history.add_queue(&oracle_name(name, shard), bindings);
            if let Some(queue) = history.queues.get_mut(&number) {
                (queue.bound_at, queue.lease_timeout) = (Some(now()), LEASE);
                (queue.key_ordered, queue.in_order) = (is_keyed, !is_keyed);
                queue.results = (!is_keyed).then(|| ShardedVhost::for_shard(&results, shard));
            }
            number
        };
        shards.numbers().map(of_shard).collect::<Vec<u64>>()
    };
    let (keyed, work) = (queues(KEY_ORDERED, true), queues(WORK, false));
    ShardedVhost { shards, groups, spread, single_shard, results, keyed, work }
}

/// Publishes to the spread topic and to the single-shard topic.
async fn publish(shared: &Shared, layout: &ShardedVhost, client: &Client, host: u64, rng: &mut Rng) {
    let publisher = client.publisher(PublisherOptions { timeout: TIMEOUT, ..Default::default() });
    let number = rng.next();
    shared.publishers.borrow_mut().push((host, number));
    let mut waiting = FuturesUnordered::new();
    loop {
        let can_send = waiting.len() < 16 && shared.phase.get() < Phase::Draining;
        if can_send {
            let key = rng.below(KEYS);
            let (name, topic) = if rng.percent(25) {
                (SINGLE_SHARD, layout.single_shard.1)
            } else {
                (SPREAD, ShardedVhost::for_shard(&layout.spread, shard_of(layout, key)))
            };
            let uid = shared.oracle.borrow_mut().record_publish(sent(topic, number, key));
            let message = Message::new(payload(uid, 8)).key(key_text(key));
            match publisher.send(name, message).await {
                Ok(confirmation) => waiting.push(async move { (uid, confirmation.await) }),
                Err(error) => report_outcome(shared, uid, Err(error)),
            }
        }
        let pause = tokio::time::sleep(rng.ms(5, 60));
        tokio::pin!(pause);
        loop {
            tokio::select! {
                biased;
                Some((uid, answer)) = waiting.next(), if !waiting.is_empty() => report_outcome(shared, uid, answer),
                () = &mut pause => break,
            }
        }
    }
}

fn sent(topic: u64, publisher: u64, key: u64) -> SentMessage {
    let (routing_key, scheduled, marked) = (String::new(), false, false);
    SentMessage { topic, publisher, routing_key, key: Some(key), scheduled, marked, at: now() }
}

fn key_text(key: u64) -> String {
    format!("k{key}")
}

fn shard_of(layout: &ShardedVhost, key: u64) -> u32 {
    layout.shards.shard_for_key(key_text(key).as_bytes()).unwrap_or_default()
}

/// Attaches a consumer, and attaches a new one whenever it fails or leaves.
async fn consume(
    shared: Rc<Shared>,
    layout: Rc<ShardedVhost>,
    client: Client,
    (name, workers): (&'static str, bool),
    host: u64,
    mut rng: Rng,
) {
    let options = PublisherOptions { timeout: TIMEOUT, ..Default::default() };
    let number = rng.next();
    shared.publishers.borrow_mut().push((host, number));
    let worker = workers.then(|| (client.publisher(options), number));
    let numbers = if workers { &layout.work } else { &layout.keyed };
    loop {
        numbers.iter().for_each(|number| shared.oracle.borrow_mut().record_consumer(*number));
        let credit = rng.pick(&[3, 20, 100]).unwrap_or(20);
        let options = ConsumerOptions { credit, ..ConsumerOptions::default() };
        if let Ok(consumer) = client.consume(name, options).await {
            process_deliveries(&shared, &layout, consumer, worker.as_ref(), &mut rng).await;
        }
        let pause = rng.ms(10, 300);
        shared.pause(pause).await;
    }
}

async fn process_deliveries(
    shared: &Shared,
    layout: &ShardedVhost,
    mut consumer: Consumer,
    worker: Option<&(Publisher, u64)>,
    rng: &mut Rng,
) {
    let attachments: Vec<_> = consumer.attachments().collect();
    let numbers = if worker.is_some() { &layout.work } else { &layout.keyed };
    let mut settling: FuturesUnordered<LocalBoxFuture<'_, ()>> = FuturesUnordered::new();
    loop {
        let delivery = tokio::select! {
            biased;
            Some(()) = settling.next(), if !settling.is_empty() => continue,
            delivery = consumer.next() => match delivery {
                Some(Ok(delivery)) => delivery,
                Some(Err(_)) | None => return,
            },
        };
        let shard = delivery.shard();
        let consumer_id =
            attachments.get(shard as usize).map(|a| a.borrow().consumer.clone()).unwrap_or_default();
        let queue = ShardedVhost::for_shard(numbers, shard);
        let group = ShardedVhost::for_shard(&layout.groups, shard);
        shared.oracle.borrow_mut().record_delivery(&ObservedDelivery {
            queue,
            consumer: format!("{group}:{consumer_id}"),
            position: delivery.position,
            attempt: delivery.attempt,
            topic: oracle_name(&delivery.topic, shard),
            offset: delivery.offset,
            payload: delivery.message.payload.to_vec(),
            headers: Vec::new(),
        });
        let in_fault_phase = shared.phase.get() == Phase::Faults;
        match worker {
            Some((publisher, number)) => {
                settling.push(commit(shared, layout, (publisher, *number), delivery).await);
            }
            None => {
                let verdict = if in_fault_phase && rng.percent(8) { Verdict::Nack } else { Verdict::Ack };
                settling.push(Box::pin(settle(shared, queue, delivery, verdict)));
            }
        }
        if in_fault_phase && rng.percent(1) {
            // Dropping the consumer requeues its unsettled messages.
            return;
        }
    }
}

async fn settle(shared: &Shared, queue: u64, delivery: Delivery, verdict: Verdict) {
    let settling = if verdict == Verdict::Ack { delivery.ack() } else { delivery.nack() };
    if settling.await.is_ok() {
        let (position, attempt) = (delivery.position, delivery.attempt);
        shared.oracle.borrow_mut().record_settlement(queue, position, attempt, verdict);
    }
}

/// Commits the ack together with a result. The result has the same key and therefore the same shard. For some messages,
/// first tries a result for another shard, which must be refused.
async fn commit<'a>(
    shared: &'a Shared,
    layout: &'a ShardedVhost,
    (publisher, number): (&Publisher, u64),
    delivery: Delivery,
) -> LocalBoxFuture<'a, ()> {
    let shard = delivery.shard();
    let input_key = delivery.message.key.clone();
    let key = (0..KEYS).find(|key| key_text(*key).as_bytes() == input_key).unwrap_or_default();
    let uid = shared.oracle.borrow_mut().record_publish(sent(
        ShardedVhost::for_shard(&layout.results, shard),
        number,
        key,
    ));
    let pending = PendingCommit(shared, uid);
    if delivery.position.is_multiple_of(16)
        && let Some(other) = (0..KEYS).find(|key| shard_of(layout, *key) != shard)
    {
        let cross_shard = Message::new("elsewhere").key(key_text(other));
        let refused = publisher.send_commit(Commit::new().ack(&delivery).publish(RESULTS, cross_shard)).await;
        let is_wrong = match &refused {
            Err(PublishError::Refused(refusal)) => refusal.reason != Reason::CrossShard,
            // The client did not learn in time which topics are spread.
            Err(PublishError::NotSent { .. }) => false,
            Err(_) | Ok(_) => true,
        };
        if is_wrong {
            let detail = format!("a cross-shard commit returned {refused:?}");
            shared.oracle.borrow_mut().report(crate::oracle::Violation::new("cross_shard", detail));
        }
    }
    let message = Message::new(payload(uid, 8)).key(input_key);
    let committed = publisher.send_commit(Commit::new().ack(&delivery).publish(RESULTS, message)).await;
    Box::pin(async move {
        let answer = match committed {
            Ok(confirmation) => confirmation.await,
            Err(error) => Err(error),
        };
        let (position, attempt) = (delivery.position, delivery.attempt);
        let queue = ShardedVhost::for_shard(&layout.work, shard);
        match answer {
            Ok(receipts) => {
                report_outcome(shared, pending.1, receipts.first().copied().ok_or(PublishError::Closed));
                shared.oracle.borrow_mut().record_settlement(queue, position, attempt, Verdict::Ack);
            }
            Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => {
                shared.oracle.borrow_mut().record_outcome(pending.1, Outcome::Failed);
            }
            Err(error) => {
                report_outcome(shared, pending.1, Err(error));
                if delivery.nack().await.is_ok() {
                    shared.oracle.borrow_mut().record_settlement(queue, position, attempt, Verdict::Nack);
                }
            }
        }
    })
}

/// Marks the outcome of a commit as unknown if its consumer leaves before the response arrives.
struct PendingCommit<'a>(&'a Shared, MessageUid);

impl Drop for PendingCommit<'_> {
    fn drop(&mut self) {
        self.0.oracle.borrow_mut().history.mark_unknown(self.1);
    }
}

/// Periodically reads the spread topic on all shards.
async fn read(shared: Rc<Shared>, layout: Rc<ShardedVhost>, client: Client) {
    loop {
        shared.pause(Duration::from_millis(1_500)).await;
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut reader = client.read(SPREAD, ReadOptions::default());
        while let Some(Ok(stored)) = reader.next().await {
            let topic = ShardedVhost::for_shard(&layout.spread, stored.shard);
            shared.oracle.borrow_mut().record_read(topic, stored.offset, &stored.message.payload);
        }
    }
}
