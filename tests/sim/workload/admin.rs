//! The administrator client.
//!
//! On the first host it creates the permanent topics and queues, some of them while the run is under way. On the
//! second host it purges queues, and creates and deletes short-lived topics and queues.

use super::{Phase, Shared, now, routes};
use crate::rng::Rng;
use quorate_client::{CallError, Client, Settings, Start};
use quorate_topology::{Declaration, QueueKind};
use std::rc::Rc;
use std::time::Duration;

/// Far more than a run publishes, so topics retain every message for the readers.
const RETENTION_BYTES: u64 = 1 << 40;
/// One year: longer than any run or clock jump.
const MESSAGE_ID_WINDOW_MS: u64 = 365 * 24 * 3_600_000;
const FILTERS: [&str; 4] = ["#", "a.#", "*.a", "b.*.d"];
/// The dead-letter topic. It also retains every message, because the oracle inspects it at the end of the run.
const DEAD_LETTER_TOPIC: &str = "d0";
/// The cluster's default consumer timeout.
pub(super) const DEFAULT_LEASE: Duration = Duration::from_secs(30 * 60);
const KINDS: [QueueKind; 5] = [
    QueueKind::Shared,
    QueueKind::KeyOrdered,
    QueueKind::KeyOrdered,
    QueueKind::Failover,
    QueueKind::Failover,
];
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(shared: Rc<Shared>, host: u64) {
    let mut rng = shared.rng("admin");
    let Some(client) = shared.client(&mut rng, None) else { return };
    if host == 0 {
        set_up(&shared, &client, &mut rng).await;
        add_late_queues(&shared, &client, &mut rng).await;
    } else {
        purge_and_churn(&shared, &client, &mut rng).await;
    }
}

/// Creates the initial topics and queues. If the host crashes, the next call continues where this one stopped.
async fn set_up(shared: &Shared, client: &Client, rng: &mut Rng) {
    while (shared.topics.borrow().len() as u64) < shared.workload.topics {
        let name = format!("t{}", shared.topics.borrow().len());
        retry_until_ok(async || client.create_topic(&name, topic_config()).await).await;
        // Bind the first topic before publishers learn about it.
        let first = shared.topics.borrow().is_empty();
        if first && shared.workload.forwarding {
            routes::set_up_forwarding(shared, client, &name).await;
        }
        if first && shared.workload.headers {
            routes::set_up_header_binding(shared, client, &name).await;
        }
        let number = shared.oracle.borrow_mut().history.add_topic(&name);
        shared.topics.borrow_mut().push((number, name));
    }
    if shared.workload.dead_letters {
        create_dead_letter_topic(shared, client).await;
    }
    while shared.random_queue_count() < shared.workload.queues {
        subscribe(shared, client, rng).await;
    }
}

/// Creates the dead-letter topic and a queue that receives all of its messages, before any queue uses the
/// topic.
async fn create_dead_letter_topic(shared: &Shared, client: &Client) {
    let known = shared.oracle.borrow().history.dead_letter_topic.is_some();
    if known {
        return;
    }
    retry_until_ok(async || client.create_topic(DEAD_LETTER_TOPIC, topic_config()).await).await;
    let name = "graves";
    let config = Settings::new();
    let bindings = [(DEAD_LETTER_TOPIC, "#")];
    retry_until_ok(async || client.create_queue(name, config.clone(), &bindings).await).await;
    let mut oracle = shared.oracle.borrow_mut();
    let topic = oracle.history.add_topic(DEAD_LETTER_TOPIC);
    oracle.history.dead_letter_topic = Some(topic);
    let number = oracle.history.add_queue(name, vec![(topic, "#".to_owned())]);
    if let Some(queue) = oracle.history.queues.get_mut(&number) {
        (queue.bound_at, queue.consumer_timeout) = (Some(now()), DEFAULT_LEASE);
    }
    shared.queues.borrow_mut().push((number, name.to_owned()));
}

async fn add_late_queues(shared: &Shared, client: &Client, rng: &mut Rng) {
    let all = shared.workload.queues + shared.workload.late_queues;
    while shared.random_queue_count() < all && shared.phase.get() == Phase::Faults {
        let pause = rng.ms(500, 4_000);
        shared.pause(pause).await;
        subscribe(shared, client, rng).await;
    }
}

/// Creates the next queue, bound to one or all topics. It must receive every matching message published from
/// then on.
async fn subscribe(shared: &Shared, client: &Client, rng: &mut Rng) {
    let topics = shared.topics.borrow().clone();
    let name = format!("s{}", shared.random_queue_count());
    // Derive the settings from the name, so that a restarted administrator creates the same queue.
    let mut settings_rng = Rng::new(shared.seed, &name);
    let filter = settings_rng.pick(&FILTERS).unwrap_or("#");
    let all_topics = settings_rng.percent(40);
    let first = settings_rng.index(topics.len());
    let bound: Vec<&(u64, String)> = topics
        .iter()
        .enumerate()
        .filter(|(at, _)| *at == first || all_topics)
        .map(|(_, topic)| topic)
        .collect();
    let consumer_timeout_ms = settings_rng.pick(&[1_000, 2_500, 60_000, 60_000]).unwrap_or(2_500);
    let kind = settings_rng.pick(&KINDS).filter(|_| shared.workload.queue_kinds).unwrap_or_default();
    let has_priorities =
        shared.workload.delays_and_priorities && kind != QueueKind::KeyOrdered && settings_rng.percent(40);
    let settings = choose_redelivery(shared.workload.dead_letters, consumer_timeout_ms, &mut settings_rng)
        .key_ordered(kind == QueueKind::KeyOrdered)
        .single_active_consumer(kind == QueueKind::Failover)
        .max_priority(if has_priorities { 9 } else { 0 })
        .changed_by(&choose_backlog_limit(shared, &name));
    let config = Declaration::new(&settings).queue_config();
    if config.dead_letter_topic.is_some() {
        shared.oracle.borrow_mut().history.dead_letter_sources.insert(name.clone());
    }
    // If there is a results topic, consumers publish a result to it in the same commit as each ack.
    let results = settings_rng.percent(30).then(|| format!("r{name}"));
    if let Some(results) = &results {
        retry_until_ok(async || client.create_topic(results, topic_config()).await).await;
    }
    let from_earliest = shared.workload.earliest_starts && settings_rng.percent(60);
    let start = if from_earliest { Start::Earliest } else { Start::Latest };
    // A second filter on the same topic must not duplicate messages that match both filters.
    let second = settings_rng
        .pick(&FILTERS)
        .filter(|second| *second != filter && shared.workload.earliest_starts && settings_rng.percent(50));
    let filters: Vec<&str> = [filter].into_iter().chain(second).collect();
    let all = || bound.iter().flat_map(|topic| filters.iter().map(move |filter| (topic, *filter)));
    let bindings: Vec<(&str, &str)> = all().map(|((_, topic), filter)| (topic.as_str(), filter)).collect();
    retry_until_ok(async || client.create_queue_from(&name, settings.clone(), &bindings, start).await).await;
    let numbered = all().map(|((topic, _), filter)| (*topic, filter.to_owned())).collect();
    let mut oracle = shared.oracle.borrow_mut();
    let number = oracle.history.add_queue(&name, numbered);
    let results = results.map(|results| oracle.history.add_topic(&results));
    if let Some(queue) = oracle.history.queues.get_mut(&number) {
        // Topics retain everything, so a queue that starts at the earliest message must get earlier ones too.
        queue.bound_at = Some(if from_earliest { Duration::ZERO } else { now() });
        queue.consumer_timeout = Duration::from_millis(consumer_timeout_ms);
        queue.results = results;
        queue.limits_attempts = config.max_attempts.is_some();
        queue.has_dead_letter_topic = config.dead_letter_topic.is_some();
        let evicts = config.backlog.evicts_oldest();
        queue.evicts = evicts;
        // A backfill is never refused, so it can exceed the limit.
        queue.has_strict_limit = config.backlog.is_set() && (evicts || !from_earliest);
        queue.key_ordered = kind == QueueKind::KeyOrdered;
        queue.in_order = !shared.workload.delays_and_priorities && kind != QueueKind::KeyOrdered;
    }
    crate::trace::line(format_args!("{name} ({kind:?}) is bound to {bindings:?} from {start:?}"));
    shared.queues.borrow_mut().push((number, name));
    rng.next();
}

/// Chooses a backlog limit. In runs with limits, about two thirds of the queues have one.
fn choose_backlog_limit(shared: &Shared, name: &str) -> Settings {
    // A separate random stream, so that limits do not shift the other choices.
    let mut rng = Rng::new(shared.seed, &format!("backlog {name}"));
    if !shared.workload.backlog_limits || rng.percent(35) {
        return Settings::new();
    }
    let overflow = if rng.below(4) < 2 { "reject-publish" } else { "drop-head" };
    let (messages, bytes) = (rng.between(3, 90), rng.between(1_500, 20_000));
    let by_bytes = rng.percent(40);
    Settings::new()
        .with("max-length", (!by_bytes || rng.percent(30)).then_some(messages))
        .with("max-length-bytes", by_bytes.then_some(bytes))
        .overflow(overflow)
}

/// Chooses the redelivery settings of a queue. Backoffs are short because the end of a run waits for them.
fn choose_redelivery(dead_letters: bool, consumer_timeout_ms: u64, settings_rng: &mut Rng) -> Settings {
    let backoff = ["none", "fixed:200ms", "linear:100ms:500ms", "exponential:50ms:2s"][settings_rng.index(4)];
    let has_dead_letter_topic = settings_rng.percent(70) && dead_letters;
    let delivery_limit: Option<i64> = settings_rng.pick(&[None, Some(0), Some(1), Some(3)]).flatten();

    Settings::new()
        .consumer_timeout(Duration::from_millis(consumer_timeout_ms))
        .with("delivery-limit", delivery_limit.filter(|_| has_dead_letter_topic))
        .with("backoff", backoff)
        .with("dead-letter-exchange", has_dead_letter_topic.then_some(DEAD_LETTER_TOPIC))
}

/// Purges queues and creates short-lived topics until the fault phase ends.
async fn purge_and_churn(shared: &Shared, client: &Client, rng: &mut Rng) {
    let mut round = 0_u64;
    while shared.phase.get() == Phase::Faults {
        let pause = rng.ms(200, 2_000);
        shared.pause(pause).await;
        round += 1;
        if shared.workload.purges && rng.percent(30) {
            purge(shared, client, rng).await;
        }
        if shared.workload.churn {
            churn(shared, client, round, rng).await;
        }
    }
}

async fn purge(shared: &Shared, client: &Client, rng: &mut Rng) {
    let queues = shared.queues.borrow().clone();
    let Some((number, name)) = queues.get(rng.index(queues.len())) else { return };
    let purged_until = |until: Duration| {
        let mut oracle = shared.oracle.borrow_mut();
        if let Some(queue) = oracle.history.queues.get_mut(number) {
            queue.purged = true;
            queue.purged_until = until;
        }
    };
    // Until the purge is answered, assume that it can happen at any later time: this host may crash, and an earlier
    // purge may still be pending.
    let before = shared.oracle.borrow().history.queues.get(number).map(|s| s.purged_until);
    purged_until(Duration::MAX);
    let answered = client.purge_queue(name).await;
    let no_pending_purge = before.is_some_and(|before| before < Duration::MAX);
    if no_pending_purge && !matches!(answered, Err(CallError::TimedOut { .. })) {
        purged_until(now());
    }
}

/// Creates a topic and a queue, publishes a few messages, and usually deletes both. Ignores the responses, which
/// other tests cover. The purpose is to check that the permanent topics are not affected.
async fn churn(shared: &Shared, client: &Client, round: u64, rng: &mut Rng) {
    let (topic, queue) = (format!("x{round}"), format!("y{round}"));
    drop(client.create_topic(&topic, Settings::new()).await);
    drop(client.create_queue(&queue, Settings::new(), &[(&topic, "#")]).await);
    let publisher = client.publisher(quorate_client::PublisherOptions {
        timeout: Duration::from_secs(1),
        ..Default::default()
    });
    for _ in 0..rng.below(20) {
        let message = quorate_client::Message::new("x");
        let message =
            if shared.workload.delays_and_priorities { message.ttl(rng.ms(1, 800)) } else { message };
        drop(publisher.send(&topic, message).await);
    }
    if shared.workload.delays_and_priorities {
        let later = quorate_client::Message::new("later").delay(Duration::from_secs(60));
        if let Ok(receipt) = publisher.publish(&topic, later).await {
            drop(client.cancel_scheduled(&topic, receipt.offset).await);
        }
    }
    if rng.percent(50) {
        publisher.flush().await;
    }
    if rng.percent(70) {
        drop(client.delete_topic(&topic).await);
    }
    if rng.percent(70) {
        drop(client.delete_queue(&queue).await);
    }
}

pub(super) fn topic_config() -> Settings {
    Settings::new()
        .retention_bytes(RETENTION_BYTES)
        .deduplication_window(Duration::from_millis(MESSAGE_ID_WINDOW_MS))
}

/// Retries a call until it succeeds. Creating an object that already exists with the same settings counts as success.
pub(super) async fn retry_until_ok<F: Future<Output = Result<(), CallError>>>(call: impl Fn() -> F) {
    while call().await.is_err() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
