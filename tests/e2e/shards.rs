//! Tests a virtual host with four shards: per-key order, merged statistics and commits across shards.

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::v1::{self};
use quorate_client::{
    Client, Commit, Consumer, ConsumerOptions, Message, PublishError, PublisherOptions, ReadOptions, Reason,
    Settings,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

const SHARDS: u32 = 4;
const KEYS: u64 = 24;
const PER_KEY: u64 = 100;

/// The message numbers of first attempts in order of delivery, by queue and key.
type FirstDeliveries = Arc<Mutex<BTreeMap<String, BTreeMap<String, Vec<u64>>>>>;

async fn prepare(client: &Client) -> Result<()> {
    client.create_vhost("shop", SHARDS).await?;
    let spread = Settings::new().spread(true).retention_age(Duration::from_secs(3_600));
    client.create_topic("clicks", spread).await?;
    let keyed = Settings::new().key_ordered(true);
    client.create_queue("keyed", keyed, &[("clicks", "#")]).await?;
    client.create_queue("shared", Settings::new(), &[("clicks", "#")]).await?;
    Ok(())
}

async fn record_deliveries(
    mut consumer: Consumer,
    name: &'static str,
    delivered: FirstDeliveries,
) -> Result<()> {
    while let Some(delivery) = consumer.next().await {
        let delivery = delivery?;
        let key = String::from_utf8(delivery.message.key.to_vec())?;
        let number = u64::from_le_bytes(delivery.message.payload[..].try_into()?);
        // Later attempts may repeat a message that was delivered through the killed node.
        if delivery.attempt == 1 {
            let mut delivered = delivered.lock().expect("the mutex is not poisoned");
            delivered.entry(name.to_owned()).or_default().entry(key).or_default().push(number);
        }
        // Not awaited: one ack at a time would take minutes. The test waits until all messages are acked.
        drop(delivery.ack());
    }
    Ok(())
}

/// Returns the leader of each of the given groups.
async fn leaders(cluster: &Cluster, groups: &[u64]) -> Result<Vec<u64>> {
    let status = cluster.status().await?;
    let leader = |id: &u64| {
        let group = status.groups.iter().find(|group| group.id == *id);
        group
            .map(|group| group.leader)
            .filter(|leader| *leader > 0)
            .with_context(|| format!("group {id} has no leader"))
    };
    groups.iter().map(leader).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn rule_5_key_order_holds_across_shards_after_leader_crash() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client(0)?.vhost("shop");
    prepare(&client).await?;
    let groups = client.vhosts().await?.into_iter().find(|n| n.name == "shop").context("shop")?.groups;
    wait_until("leaders on all nodes", async || {
        let leaders = leaders(&cluster, &groups).await?;
        ensure!(leaders.iter().collect::<BTreeSet<_>>().len() == 3, "{leaders:?}");
        Ok(())
    })
    .await?;

    let delivered = FirstDeliveries::default();
    let mut tasks = JoinSet::new();
    for (node, name) in [(0, "keyed"), (1, "keyed"), (1, "shared"), (2, "shared")] {
        let consumer = cluster.client(node)?.vhost("shop").consume(name, ConsumerOptions::default()).await?;
        tasks.spawn(record_deliveries(consumer, name, Arc::clone(&delivered)));
    }
    let publisher = cluster.client(1)?.vhost("shop").publisher(PublisherOptions::default());
    let mut confirmed = Vec::new();
    for number in 0..PER_KEY {
        if number == PER_KEY / 2 {
            cluster.nodes[2].kill().await?;
        }
        for key in 0..KEYS {
            let message = Message::new(number.to_le_bytes().to_vec()).key(format!("k{key}"));
            confirmed.push(publisher.send("clicks", message).await?);
        }
    }
    for confirmation in confirmed {
        confirmation.await?;
    }
    // Once all messages are acked, there are no further deliveries.
    for name in ["keyed", "shared"] {
        wait_until("everything to be acked", async || {
            let described = cluster.client(0)?.vhost("shop").describe_queue(name).await?;
            let counters = described.queue.and_then(|s| s.counters).context("the queue has no counters")?;
            ensure!(counters.acked == KEYS * PER_KEY, "{name}: {counters:?}");
            Ok(())
        })
        .await?;
    }
    let delivered = delivered.lock().expect("the mutex is not poisoned").clone();
    for (key, numbers) in &delivered["keyed"] {
        assert!(numbers.is_sorted(), "key {key} was delivered in the order {numbers:?}");
    }
    for (name, keys) in &delivered {
        for (key, numbers) in keys {
            let distinct: BTreeSet<&u64> = numbers.iter().collect();
            assert_eq!(
                distinct.len(),
                numbers.len(),
                "{name}: a first attempt of key {key} was delivered twice"
            );
        }
    }
    tasks.abort_all();
    check_stored_once(&client).await?;
    cluster.finish().await
}

/// Checks that each message is stored exactly once and in the order of its key, despite retries through other nodes.
async fn check_stored_once(client: &Client) -> Result<()> {
    let mut stored: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
    let mut shards = BTreeSet::new();
    let mut reader = client.read("clicks", ReadOptions { linearizable: true, ..ReadOptions::default() });
    while let Some(message) = reader.next().await {
        let message = message?;
        shards.insert(message.shard);
        let number = u64::from_le_bytes(message.message.payload[..].try_into()?);
        stored.entry(message.message.key.to_vec()).or_default().push(number);
    }
    assert_eq!(shards.len(), SHARDS as usize, "every shard must have keys");
    assert_eq!(stored.len() as u64, KEYS);
    for numbers in stored.values() {
        assert_eq!(*numbers, (0..PER_KEY).collect::<Vec<u64>>());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn queue_spans_all_shards_and_sums_their_counters() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?.vhost("shop");
    prepare(&client).await?;
    // With four shards, the home shards of these topics are 1 and 2.
    client.create_topic("orders", Settings::new()).await?;
    client.create_topic("invoices", Settings::new()).await?;
    client.bind("orders", "shared", "#").await?;
    client.mark_queue("shared", "begin").await?;
    let publisher = client.publisher(PublisherOptions::default());
    for key in 0..KEYS {
        let message = Message::new(key.to_le_bytes().to_vec()).key(format!("k{key}"));
        publisher.publish("clicks", message.clone()).await?;
        publisher.publish("orders", message).await?;
    }
    let described = client.describe_queue("shared").await?;
    let total = described.queue.context("the queue is missing")?;
    assert_eq!(total.counters.unwrap_or_default().ready, 2 * KEYS);
    let per_shard: Vec<u64> = total.shards.iter().map(|s| s.counters.unwrap_or_default().ready).collect();
    assert_eq!((per_shard.len(), per_shard.iter().sum::<u64>()), (4, 2 * KEYS));
    assert!(per_shard[1] >= KEYS, "the home shard of orders must be 1: {per_shard:?}");
    assert_eq!(described.bindings.len(), 2);
    let topics = client.topics().await?;
    let clicks = topics.iter().find(|topic| topic.name == "clicks").context("the topic is not listed")?;
    assert_eq!((topics.len(), clicks.next_offset, clicks.shards.len()), (3, KEYS, 4));

    assert_eq!(client.purge_queue("shared").await?, 2 * KEYS);
    let to = quorate_client::SeekTo::Mark("begin".to_owned());
    client.seek_queue("shared", to).await?;
    let mut consumer = client.consume("shared", ConsumerOptions::default()).await?;
    let mut delivered = 0;
    while delivered < KEYS {
        let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
        delivered += u64::from(&*delivery.topic == "clicks");
        delivery.ack().await?;
    }
    consumer.close().await;

    // If one shard refuses the delete, the other shards must stay unchanged.
    let refused = client.delete_vhost("shop").await.map_err(|e| e.refusal().reason);
    assert_eq!(refused, Err(Reason::VhostNotEmpty));
    client.create_topic("dead", Settings::new()).await?;
    for queue in ["keyed", "shared"] {
        client.delete_queue(queue).await?;
    }
    for topic in ["clicks", "orders", "invoices", "dead"] {
        client.delete_topic(topic).await?;
    }
    wait_until("the deletions to complete", async || Ok(client.delete_vhost("shop").await?)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cross_shard_commit_is_refused_by_client_and_node() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?.vhost("shop");
    prepare(&client).await?;
    client.create_topic("orders", Settings::new()).await?;
    client.create_topic("invoices", Settings::new()).await?;
    client.create_queue("packing", Settings::new(), &[("orders", "#")]).await?;
    let publisher = client.publisher(PublisherOptions::default());
    publisher.publish("orders", Message::new("a book")).await?;
    let mut consumer = client.consume("packing", ConsumerOptions::default()).await?;
    let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
    assert_eq!(delivery.shard(), 1);
    let reason = |refused: Result<_, PublishError>| match refused {
        Err(PublishError::Refused(refusal)) => Some(refusal.reason),
        _ => None,
    };
    let across = || Commit::new().ack(&delivery).publish("invoices", Message::new("an invoice"));
    assert_eq!(reason(publisher.commit(across()).await), Some(Reason::CrossShard));
    // A client that is pinned to a shard skips its own check, so the shard refuses the commit.
    let pinned = client.on_shard(1).publisher(PublisherOptions::default());
    assert_eq!(reason(pinned.commit(across()).await), Some(Reason::CrossShard));
    let misrouted = pinned.publish("clicks", Message::new("x").key("k0")).await.map(|_| Vec::new());
    assert_eq!(reason(misrouted), Some(Reason::WrongShard), "with four shards, `k0` maps to shard 3");
    let counters = client.describe_queue("packing").await?.queue.and_then(|s| s.counters);
    assert_eq!(counters.map(|counters| (counters.leased, counters.acked)), Some((1, 0)));
    // A commit within one shard succeeds.
    let same_shard = Commit::new().ack(&delivery).publish("orders", Message::new("another book"));
    publisher.commit(same_shard).await?;
    let dead = Settings::new().dead_letter_exchange("orders");
    let refused = client.create_queue("careful", dead, &[]).await.map_err(|e| e.refusal().reason);
    assert_eq!(refused, Err(Reason::CrossShard));
    let queues: Vec<v1::Queue> = client.queues().await?;
    assert!(queues.iter().all(|queue| queue.name != "careful"));
    consumer.close().await;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn topic_determines_the_shard_although_no_node_has_all_shards() -> Result<()> {
    let cluster = Cluster::start(5).await?;
    let client = cluster.client(0)?.vhost("shop");
    prepare(&client).await?;
    client.create_topic("orders", Settings::new()).await?;

    for address in cluster.addresses() {
        let mut publisher = PublisherClient::connect(format!("http://{address}")).await?;

        for (topic, key) in [("orders", "k0"), ("clicks", ""), ("clicks", "k0"), ("clicks", "k1")] {
            // The encoding of a message that has only a key.
            let message = [&[0x12, u8::try_from(key.len())?], key.as_bytes()].concat();
            let request = v1::PublishRequest {
                vhost: "shop".to_owned(),
                topic: topic.to_owned(),
                messages: vec![message.into()],
                ..Default::default()
            };
            wait_until("the publish to be confirmed", async || {
                Ok(publisher.publish(request.clone()).await?)
            })
            .await?;
        }
    }

    cluster.finish().await
}
