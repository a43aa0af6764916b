//! The workload of the virtual hosts other than `/`, which only some seeds have. It keeps several Raft groups busy at once.
//!
//! Each virtual host has two queues. One is key-ordered and bound to two topics. The consumers of the other are
//! [`Worker`]s.
//!
//! The oracle identifies topics and queues by name alone, so each name ends with the index of its virtual host.

use super::admin::{DEFAULT_LEASE, retry_until_ok, topic_config};
use super::consumer::{Settle, report_delivery, settle};
use super::publisher::{TIMEOUT, report_outcome};
use super::worker::Worker;
use super::{Phase, Shared, now};
use crate::oracle::{SentMessage, payload};
use crate::plan::GUEST;
use crate::rng::Rng;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Client, Consumer, ConsumerOptions, Message, PublisherOptions, ReadOptions, Settings};
use quorate_wire::v1;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Few enough that a key often has several unsettled messages.
const KEYS: u64 = 5;

/// A virtual host whose topics and queues exist.
pub(super) struct Vhost {
    group: u64,
    /// The topic that is bound to both queues.
    main_topic: Object,
    /// The topic that is bound only to the key-ordered queue.
    side_topic: Object,
    /// The topic to which the workers publish.
    results: Object,
    keyed_queue: Object,
    work_queue: Object,
}

/// A topic or queue.
struct Object {
    name: String,
    /// The oracle's number for it.
    number: u64,
}

/// The way in which a consumer handles its deliveries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    KeyOrdered,
    Worker,
}

/// Starts one host's clients. The virtual hosts share their connections.
pub(super) fn start(shared: &Rc<Shared>, host: u64) {
    let mut rng = shared.rng("vhosts");
    let Some(client) = shared.client(&mut rng, None) else { return };
    let roles = [Role::KeyOrdered, Role::KeyOrdered, Role::Worker];
    let consumers =
        Vec::from_iter(roles.into_iter().filter_map(|role| Some((role, shared.client(&mut rng, None)?))));

    for index in 0..shared.workload.other_vhosts {
        spawn_local(run(Rc::clone(shared), host, index, client.clone(), consumers.clone()));
    }
}

/// Runs one host's clients of the virtual host with this index.
async fn run(shared: Rc<Shared>, host: u64, index: u32, client: Client, consumers: Vec<(Role, Client)>) {
    let name = format!("v{index}");
    let client = client.vhost(&name);
    let mut rng = shared.rng(&name);

    if host == 0 && !shared.vhosts.borrow().contains_key(&index) {
        let group = create_vhost(&shared, &client, &name).await;
        let vhost = set_up(&shared, &client, index, group).await;
        shared.vhosts.borrow_mut().insert(index, Rc::new(vhost));
    }
    let vhost = loop {
        let known = shared.vhosts.borrow().get(&index).cloned();
        match known {
            Some(vhost) => break vhost,
            None => shared.pause(POLL_INTERVAL).await,
        }
    };

    for (role, client) in consumers {
        let rng = Rng::new(rng.next(), "consumer");
        spawn_local(consume(Rc::clone(&shared), Rc::clone(&vhost), client.vhost(&name), role, host, rng));
    }
    spawn_local(read(Rc::clone(&shared), Rc::clone(&vhost), client.clone()));
    publish(&shared, &vhost, &client, host, &mut rng).await;
}

/// Creates a virtual host that the clients may use, and returns its group. Safe to repeat after a crash of this host.
async fn create_vhost(shared: &Shared, client: &Client, name: &str) -> u64 {
    let group = loop {
        match client.create_vhost(name).await {
            Ok(vhost) => break vhost.group,
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };

    if shared.workload.users {
        let [configure, write, read] = [".*"; 3].map(str::to_owned);
        let permissions = v1::Permissions { vhost: name.to_owned(), configure, write, read };
        retry_until_ok(async || client.set_permissions(GUEST, permissions.clone()).await).await;
    }
    group
}

/// Creates the topics and queues, and then adds them to the history. Safe to repeat after a crash of this host.
async fn set_up(shared: &Shared, client: &Client, index: u32, group: u64) -> Vhost {
    let topics = ["main", "side", "results"].map(|name| format!("{name}-{index}"));
    let [keyed, work] = ["keyed", "work"].map(|name| format!("{name}-{index}"));

    for topic in &topics {
        retry_until_ok(async || client.create_topic(topic, topic_config()).await).await;
    }
    let [main, side, _] = topics.each_ref().map(|topic| (topic.as_str(), "#"));
    let key_ordered = Settings::new().key_ordered(true);
    retry_until_ok(async || client.create_queue(&keyed, key_ordered.clone(), &[main, side]).await).await;
    retry_until_ok(async || client.create_queue(&work, Settings::new(), &[main]).await).await;

    let [main_topic, side_topic, results] =
        topics.map(|name| Object { number: shared.oracle.borrow_mut().history.add_topic(&name), name });
    let keyed_queue = record_queue(shared, keyed, &[&main_topic, &side_topic], None);
    let work_queue = record_queue(shared, work, &[&main_topic], Some(&results));

    Vhost { group, main_topic, side_topic, results, keyed_queue, work_queue }
}

/// Adds a queue to the history. The queue without `results` is the key-ordered one.
fn record_queue(shared: &Shared, name: String, topics: &[&Object], results: Option<&Object>) -> Object {
    let history = &mut shared.oracle.borrow_mut().history;
    let bindings = topics.iter().map(|topic| (topic.number, "#".to_owned())).collect();
    let number = history.add_queue(&name, bindings);

    if let Some(queue) = history.queues.get_mut(&number) {
        queue.bound_at = Some(now());
        queue.consumer_timeout = DEFAULT_LEASE;
        queue.key_ordered = results.is_none();
        queue.in_order = results.is_some();
        queue.results = results.map(|topic| topic.number);
    }
    Object { name, number }
}

/// Publishes messages with keys to the main topic and to the side topic.
async fn publish(shared: &Shared, vhost: &Vhost, client: &Client, host: u64, rng: &mut Rng) {
    let publisher = client.publisher(PublisherOptions { timeout: TIMEOUT, ..Default::default() });
    let number = rng.next();
    shared.publishers.borrow_mut().push((host, number));
    let mut waiting = FuturesUnordered::new();

    loop {
        if waiting.len() < 8 && shared.phase.get() < Phase::Draining {
            let key = rng.below(KEYS);
            let topic = if rng.percent(25) { &vhost.side_topic } else { &vhost.main_topic };
            let uid = shared.oracle.borrow_mut().record_publish(SentMessage {
                topic: topic.number,
                publisher: number,
                routing_key: String::new(),
                key: Some(key),
                scheduled: false,
                marked: false,
                at: now(),
            });

            let message = Message::new(payload(uid, 8)).key(format!("k{key}"));
            match publisher.send(&topic.name, message).await {
                Ok(confirmation) => waiting.push(async move { (uid, confirmation.await) }),
                Err(error) => report_outcome(shared, uid, Err(error)),
            }
        }

        // The total rate does not depend on the number of virtual hosts.
        let pause = sleep(rng.ms(5, 60) * shared.workload.other_vhosts);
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

/// Attaches a consumer, and attaches a new one whenever it fails or leaves.
async fn consume(shared: Rc<Shared>, vhost: Rc<Vhost>, client: Client, role: Role, host: u64, mut rng: Rng) {
    let queue = if role == Role::Worker { &vhost.work_queue } else { &vhost.keyed_queue };
    let results = (vhost.results.number, vhost.results.name.clone());
    let worker = (role == Role::Worker).then(|| Worker::new(&shared, &client, host, results, &mut rng));

    loop {
        shared.oracle.borrow_mut().record_consumer(queue.number);
        let credit = rng.pick(&[3, 20, 100]).unwrap_or(20);
        let options = ConsumerOptions { credit, ..ConsumerOptions::default() };
        if let Ok(consumer) = client.consume(&queue.name, options).await {
            process_deliveries(&shared, vhost.group, queue.number, consumer, worker.as_ref(), &mut rng).await;
        }

        let pause = rng.ms(10, 300);
        shared.pause(pause).await;
    }
}

async fn process_deliveries(
    shared: &Shared,
    group: u64,
    queue: u64,
    mut consumer: Consumer,
    worker: Option<&Worker>,
    rng: &mut Rng,
) {
    let attachment = consumer.attachment();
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
        let consumer_id = format!("{group}:{}", attachment.borrow().consumer);
        report_delivery(shared, queue, consumer_id, &delivery);

        let in_fault_phase = shared.phase.get() == Phase::Faults;
        if let Some(worker) = worker {
            settling.push(worker.commit(shared, queue, delivery).await);
        } else {
            let how = if in_fault_phase && rng.percent(8) { Settle::Nack } else { Settle::Ack };
            settling.push(Box::pin(settle(shared, queue, &delivery, how)));
        }

        if in_fault_phase && rng.percent(1) {
            // Dropping the consumer requeues its unsettled messages.
            return;
        }
    }
}

/// Periodically reads the main topic.
async fn read(shared: Rc<Shared>, vhost: Rc<Vhost>, client: Client) {
    let topic = &vhost.main_topic;

    loop {
        shared.pause(Duration::from_millis(1_500)).await;
        sleep(POLL_INTERVAL).await;

        let mut reader = client.read(&topic.name, ReadOptions::default());
        while let Some(Ok(stored)) = reader.next().await {
            shared.oracle.borrow_mut().record_read(topic.number, stored.offset, &stored.message.payload);
        }
    }
}
