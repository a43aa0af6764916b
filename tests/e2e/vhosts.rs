//! Tests several virtual hosts in one cluster: their leaders, per-key order across a crash, forwarding and deletion.

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::{
    Client, Consumer, ConsumerOptions, Message, PublisherOptions, ReadOptions, Reason, Settings, Start, v1,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Enough that each of three nodes leads one, and that none of five nodes has a replica of each.
const VHOSTS: [&str; 4] = ["shop", "billing", "mail", "logs"];
const KEYS: u64 = 6;
const PER_KEY: u64 = 100;

/// The message numbers of first attempts in order of delivery, by queue and key.
type FirstDeliveries = Arc<Mutex<BTreeMap<String, BTreeMap<String, Vec<u64>>>>>;

/// Creates a virtual host with a topic and two queues, and returns its group.
async fn prepare(client: &Client, vhost: &str) -> Result<u64> {
    let group = client.create_vhost(vhost).await?.group;
    let client = client.vhost(vhost);

    client.create_topic("clicks", Settings::new().retention_age(Duration::from_secs(3_600))).await?;
    let keyed = Settings::new().key_ordered(true);
    client.create_queue("keyed", keyed, &[("clicks", "#")]).await?;
    client.create_queue("shared", Settings::new(), &[("clicks", "#")]).await?;
    Ok(group)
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
async fn rule_5_key_order_holds_in_every_vhost_after_leader_crash() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let client = cluster.client(0)?;
    let mut groups = Vec::new();
    for vhost in VHOSTS {
        groups.push(prepare(&client, vhost).await?);
    }
    wait_until("leaders on all nodes", async || {
        let leaders = leaders(&cluster, &groups).await?;
        ensure!(leaders.iter().collect::<BTreeSet<_>>().len() == 3, "{leaders:?}");
        Ok(())
    })
    .await?;

    let deliveries = VHOSTS.map(|vhost| (vhost, FirstDeliveries::default()));
    let mut tasks = JoinSet::new();
    for (vhost, delivered) in &deliveries {
        for (node, name) in [(0, "keyed"), (1, "keyed"), (1, "shared"), (2, "shared")] {
            let consumer =
                cluster.client(node)?.vhost(vhost).consume(name, ConsumerOptions::default()).await?;
            tasks.spawn(record_deliveries(consumer, name, Arc::clone(delivered)));
        }
    }
    publish_across_a_crash(&mut cluster).await?;

    for (vhost, delivered) in &deliveries {
        let client = client.vhost(vhost);
        // Once all messages are acked, there are no further deliveries.
        wait_until_acked(&client).await?;
        check_first_deliveries(delivered);
        check_stored_once(&client).await?;
    }
    tasks.abort_all();
    cluster.finish().await
}

/// Publishes the numbers `0..PER_KEY` for each key of each virtual host, and kills the third node halfway.
async fn publish_across_a_crash(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.client(1)?;
    let publishers = VHOSTS.map(|vhost| client.vhost(vhost).publisher(PublisherOptions::default()));
    let mut confirmed = Vec::new();

    for number in 0..PER_KEY {
        if number == PER_KEY / 2 {
            cluster.nodes[2].kill().await?;
        }
        for publisher in &publishers {
            for key in 0..KEYS {
                let message = Message::new(number.to_le_bytes().to_vec()).key(format!("k{key}"));
                confirmed.push(publisher.send("clicks", message).await?);
            }
        }
    }

    for confirmation in confirmed {
        confirmation.await?;
    }
    Ok(())
}

async fn wait_until_acked(client: &Client) -> Result<()> {
    for name in ["keyed", "shared"] {
        wait_until("everything to be acked", async || {
            let described = client.describe_queue(name).await?;
            let counters = described.stats().counters.context("the queue has no counters")?;
            ensure!(counters.acked == KEYS * PER_KEY, "{name}: {counters:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Checks that the key-ordered queue kept the order of each key, and that no queue repeated a first attempt.
fn check_first_deliveries(delivered: &FirstDeliveries) {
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
}

/// Checks that each message is stored exactly once and in the order of its key, despite retries through other nodes.
async fn check_stored_once(client: &Client) -> Result<()> {
    let mut stored: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
    let mut reader = client.read("clicks", ReadOptions { linearizable: true, ..ReadOptions::default() });
    while let Some(message) = reader.next().await {
        let message = message?;
        let number = u64::from_le_bytes(message.message.payload[..].try_into()?);
        stored.entry(message.message.key.to_vec()).or_default().push(number);
    }
    assert_eq!(stored.len() as u64, KEYS);
    for numbers in stored.values() {
        assert_eq!(*numbers, (0..PER_KEY).collect::<Vec<u64>>());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn used_vhost_is_deleted_only_after_its_topics_and_queues() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?.vhost("shop");
    prepare(&client, "shop").await?;

    let publisher = client.publisher(PublisherOptions::default());
    for key in 0..KEYS {
        publisher.publish("clicks", Message::new("a click").key(format!("k{key}"))).await?;
    }
    assert_eq!(client.purge_queue("shared").await?, KEYS);

    client.seek_queue("shared", Start::Earliest).await?;
    let mut consumer = client.consume("shared", ConsumerOptions::default()).await?;
    for _ in 0..KEYS {
        let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
        delivery.ack().await?;
    }
    consumer.close().await;

    let refused = client.delete_vhost("shop").await.map_err(|e| e.refusal().reason);
    assert_eq!(refused, Err(Reason::VhostNotEmpty));
    client.create_topic("orders", Settings::new()).await.context("the virtual host must be open")?;

    for queue in ["keyed", "shared"] {
        client.delete_queue(queue).await?;
    }
    for topic in ["clicks", "orders"] {
        client.delete_topic(topic).await?;
    }
    wait_until("the deletions to complete", async || Ok(client.delete_vhost("shop").await?)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn each_of_five_nodes_accepts_publishes_for_every_vhost() -> Result<()> {
    let cluster = Cluster::start(5).await?;
    for vhost in VHOSTS {
        prepare(&cluster.client(0)?, vhost).await?;
    }

    for address in cluster.addresses() {
        let mut publisher = PublisherClient::connect(format!("http://{address}")).await?;

        for vhost in VHOSTS {
            let request = v1::PublishRequest {
                vhost: vhost.to_owned(),
                topic: "clicks".to_owned(),
                // The encoding of a message that has only a key.
                messages: vec![b"\x12\x02k0".to_vec().into()],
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

/// Cancels the creation of a virtual host as soon as its name is listed. Fails if the creation has finished before.
async fn interrupt_creation(client: &Client, name: &str) -> Result<Client> {
    let vhost = client.vhost(name);
    let listed = async {
        while client.vhosts().await?.iter().all(|listed| listed.name != name) {}
        Ok(client.vhost(name))
    };

    tokio::select! {
        biased;
        created = vhost.put_vhost(Some("Orders"), None) => bail!("the creation was not interrupted: {created:?}"),
        listed = listed => listed,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_creation_leaves_a_complete_vhost() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let client = cluster.client_of(0)?;

    let mut attempt = 0;
    let vhost = wait_until("an interrupted creation", async || {
        attempt += 1;
        interrupt_creation(&client, &format!("shop-{attempt}")).await
    })
    .await?;

    wait_until("the description to be stored", async || {
        ensure!(vhost.get_vhost_settings().await?.description == "Orders");
        Ok(())
    })
    .await?;
    cluster.finish().await
}
