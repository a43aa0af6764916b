//! Tests taking backups of a running cluster and restoring them.

use crate::harness::{Cluster, WAIT_TIMEOUT, consume, numbered_payloads, publish, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{
    BackupReader, Client, ConsumerOptions, Message, ProducerOptions, PublishError, PublisherOptions,
    ReadOptions, Settings,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

const MESSAGES: u64 = 300;
const ACKED: usize = 100;
const LEASED: usize = 20;

/// Runs a `quorate` command that must succeed, and returns its JSON output.
async fn run_json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let nodes = cluster.nodes.iter().map(|n| n.address()).collect::<Vec<_>>().join(",");
    let output = run(&[arguments, &["--nodes", &nodes, "--output", "json"]].concat()).await?;
    ensure!(
        output.code == Some(0),
        "quorate {} exited with {:?}: {}",
        arguments.join(" "),
        output.code,
        output.stderr
    );
    Ok(serde_json::from_str(&output.stdout)?)
}

/// Runs a `quorate` command that is expected to fail, and returns its exit status and error code.
async fn run_failing(cluster: &Cluster, arguments: &[&str]) -> Result<(Option<i32>, String)> {
    let nodes = cluster.nodes.iter().map(|n| n.address()).collect::<Vec<_>>().join(",");
    let output = run(&[arguments, &["--nodes", &nodes, "--output", "json"]].concat()).await?;
    let error: Value = serde_json::from_str(output.stderr.lines().last().context("no error was printed")?)?;
    Ok((output.code, error["error"]["code"].as_str().context("the error has no code")?.to_owned()))
}

/// The content hash of each virtual host in the output of `backup` or `restore`.
fn hashes(document: &Value) -> BTreeMap<&str, &str> {
    let vhosts = document.get("vhosts").unwrap_or(document).as_array().into_iter().flatten();
    let hashes = vhosts.filter_map(|vhost| {
        let summary = vhost.get("source").unwrap_or(vhost);
        Some((vhost["vhost"].as_str()?, summary["content_hash"].as_str()?))
    });

    hashes.collect()
}

fn payload(number: u64) -> Vec<u8> {
    // Every 50th payload is too large to share a frame with others.
    format!("{number:06}{}", " ".repeat(if number % 50 == 49 { 200_000 } else { 0 })).into_bytes()
}

fn number(payload: &[u8]) -> Result<u64> {
    Ok(std::str::from_utf8(payload)?.trim_end().parse()?)
}

/// Creates a virtual host with a topic whose messages are partly acked, partly leased and partly ready, a topic
/// with retention, and a producer. Returns the numbers of the acked messages.
async fn prepare(client: &Client) -> Result<BTreeSet<u64>> {
    client.create_vhost("shop").await?;
    let shop = client.vhost("shop");
    shop.create_topic("clicks", Settings::new()).await?;
    shop.create_queue("packing", Settings::new(), &[("clicks", "#")]).await?;
    let publisher = shop.publisher(PublisherOptions::default());
    for n in 0..MESSAGES {
        let message = Message::new(payload(n)).key(format!("k{}", n % 24)).header("n", n.to_string());
        publisher.publish("clicks", message).await?;
    }
    let mut consumer = shop.consume("packing", ConsumerOptions::default()).await?;
    let mut settled = BTreeSet::new();
    let mut leased = Vec::new();
    while leased.len() < LEASED {
        let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
        if settled.len() < ACKED {
            settled.insert(number(&delivery.message.payload)?);
            delivery.ack().await?;
        } else {
            leased.push(delivery);
        }
    }
    // Leak the consumer and its deliveries, so that the messages stay leased until the cluster stops.
    std::mem::forget((consumer, leased));
    let retained = Settings::new().retention_age(Duration::from_secs(3_600));
    shop.create_topic("ledger", retained).await?;
    let producer = shop.producer("ingest", ProducerOptions::default()).await?;
    for n in 1..=5_u64 {
        producer.publish_at(n, "ledger", [Message::new(n.to_string())]).await?;
    }
    Ok(settled)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn backup_under_load_restores_unsettled_messages_in_another_cluster() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("all.backup");
    let file = file.to_str().context("the path is not UTF-8")?;
    let cluster = Cluster::start(3).await?;
    let settled = prepare(&cluster.client(0)?).await?;
    cluster.create_subscribed_topic("load").await?;
    let (confirmed, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let load = {
        let (client, confirmed, stop) = (cluster.client(1)?, Arc::clone(&confirmed), Arc::clone(&stop));
        tokio::spawn(async move {
            let mut published = BTreeMap::new();
            for round in 0.. {
                let payloads = numbered_payloads(&format!("loader{round:04}-"), 1_000);
                published.append(&mut publish(&client, "load", payloads, &confirmed).await?);
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            anyhow::Ok(published)
        })
    };
    wait_until("some load", async || {
        ensure!(confirmed.load(Ordering::Relaxed) > 500);
        Ok(())
    })
    .await?;
    let before = confirmed.load(Ordering::Relaxed);
    let backup = run_json(&cluster, &["backup", "--all", "--file", file]).await?;
    stop.store(true, Ordering::Relaxed);
    let published = load.await??;
    cluster.finish().await?;

    let cluster = Cluster::start(3).await?;
    let restored = run_json(&cluster, &["restore", "--file", file]).await?;
    assert_eq!(hashes(&restored), hashes(&backup));
    assert_eq!(hashes(&backup).len(), 2, "{backup}");

    // A second restore is refused, because the virtual hosts exist and are not empty.
    assert_eq!(
        run_failing(&cluster, &["restore", "--file", file]).await?,
        (Some(1), "VHOST_NOT_EMPTY".to_owned())
    );

    // The backup of the loaded topic is a prefix that includes every message confirmed before the backup started.
    let counters = cluster.counters("load").await?;
    ensure!(
        counters.ready >= before && counters.ready <= published.len() as u64,
        "{before} were confirmed before the backup: {counters:?}"
    );
    let count = usize::try_from(counters.ready)?;
    let consumed = consume(&cluster.client(2)?, "load", count).await?;
    let expected: Vec<String> = published.into_keys().take(count).collect();
    ensure!(consumed.payloads == expected, "confirmed messages are missing or out of order");
    check_clients_resume(&cluster.client(0)?.vhost("shop"), &settled).await?;
    cluster.finish().await
}

/// Checks that a consumer receives exactly the unsettled messages, and that the producer resumes at its last sequence
/// number.
async fn check_clients_resume(shop: &Client, settled: &BTreeSet<u64>) -> Result<()> {
    let mut consumer = shop.consume("packing", ConsumerOptions::default()).await?;
    let (mut got, mut second_attempts) = (BTreeSet::new(), 0);
    while got.len() + settled.len() < usize::try_from(MESSAGES)? {
        let delivery = timeout(WAIT_TIMEOUT, consumer.next())
            .await
            .context("too few messages were delivered")?
            .context("the consumer ended")??;
        let n = number(&delivery.message.payload)?;
        ensure!(
            !settled.contains(&n) && got.insert(n),
            "message {n} was already settled, or was delivered twice"
        );
        ensure!(delivery.message.payload == payload(n) && delivery.message.headers[0].1 == n.to_string());
        second_attempts += usize::from(delivery.attempt == 2);
        delivery.ack().await?;
    }
    // The old consumer may also have had leases on messages that were still in transit, so there can be more.
    ensure!(
        second_attempts >= LEASED,
        "only {second_attempts} leased messages were redelivered as a second attempt"
    );
    consumer.close().await;
    let producer = shop.producer("ingest", ProducerOptions::default()).await?;
    ensure!(producer.last_sequence() == 5, "{}", producer.last_sequence());
    match producer.publish_at(5, "ledger", [Message::new("5")]).await {
        Ok(_) | Err(PublishError::Duplicate) => {}
        Err(error) => return Err(error.into()),
    }
    producer.publish_at(6, "ledger", [Message::new("6")]).await?;
    let mut reader = shop.read("ledger", ReadOptions { linearizable: true, ..ReadOptions::default() });
    let mut numbers = Vec::new();
    while let Some(stored) = reader.next().await {
        numbers.push(number(&stored?.message.payload)?);
    }
    ensure!(numbers == [1, 2, 3, 4, 5, 6], "{numbers:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_or_damaged_backup_is_refused_without_side_effects() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path =
        |name: &str| directory.path().join(name).to_str().map(str::to_owned).context("the path is not UTF-8");
    let (intact, broken) = (path("whole")?, path("broken")?);
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    prepare(&client).await?;
    let backup = run_json(&cluster, &["backup", "shop", "--file", &intact]).await?;
    ensure!(!Path::new(&path("whole.partial")?).exists());
    let bytes = std::fs::read(&intact)?;
    let middle = bytes.len() / 2;
    let flipped = [&bytes[..middle], &[bytes[middle] ^ 16], &bytes[middle + 1..]].concat();
    let names =
        async || -> Result<Vec<String>> { Ok(client.vhosts().await?.into_iter().map(|n| n.name).collect()) };
    for damaged in [&bytes[..middle], &bytes[..bytes.len() - 1], &flipped, b"something else"] {
        std::fs::write(&broken, damaged)?;
        let arguments = ["restore", "shop=copy", "--file", &broken];
        assert_eq!(run_failing(&cluster, &arguments).await?, (Some(6), "BACKUP_UNREADABLE".to_owned()));
        assert_eq!(names().await?, ["/", "shop"]);
    }
    // Restore refuses a virtual host that is not in the backup, and does not overwrite existing data.
    let missing = run_failing(&cluster, &["restore", "other", "--file", &intact]).await?;
    assert_eq!(missing, (Some(2), "INVALID_ARGUMENT".to_owned()));
    let existing = run_failing(&cluster, &["restore", "--file", &intact]).await?;
    assert_eq!(existing, (Some(1), "VHOST_NOT_EMPTY".to_owned()));
    // Restoring under another name gives the same content.
    let restored = run_json(&cluster, &["restore", "shop=copy", "--file", &intact]).await?;
    assert_eq!(hashes(&restored)["copy"], hashes(&backup)["shop"]);
    assert_eq!(names().await?, ["/", "copy", "shop"]);
    assert_eq!(client.vhost("copy").topics().await?.len(), client.vhost("shop").topics().await?.len());
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_restore_is_reported_until_a_restore_of_any_backup_has_ended() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    let settled = prepare(&client).await?;
    let directory = cluster.directory()?.display();
    let [first, second] = ["first", "second"].map(|name| format!("{directory}/{name}"));
    for file in [&first, &second] {
        run_json(&cluster, &["backup", "shop", "--file", file]).await?;
    }
    let bytes = std::fs::read(&first)?;

    for (target, file) in [("same", &first), ("other", &second)] {
        let (mut pipe, input) = tokio::io::duplex(bytes.len());
        pipe.write_all(&bytes[..bytes.len() / 2]).await?;
        let mut half = BackupReader::begin(input).await?;
        let names = BTreeMap::from([("shop".to_owned(), target.to_owned())]);

        let reported = wait_until("the status to report the restore", async || {
            ensure!(client.status().await?.problems.iter().any(|problem| problem.code == "VHOST_RESTORING"));
            Ok(())
        });
        tokio::select! {
            biased;
            result = client.restore(&mut half, &names, drop) => anyhow::bail!("the restore has ended: {result:?}"),
            result = reported => result?,
        }

        run_json(&cluster, &["restore", &format!("shop={target}"), "--file", file]).await?;
        assert_eq!(client.status().await?.problems, []);
        check_clients_resume(&client.vhost(target), &settled).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_restore_leaves_the_existing_vhost_usable() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("shop.backup");
    let file = file.to_str().context("the path is not UTF-8")?;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_vhost("shop").await?;
    run_json(&cluster, &["backup", "shop", "--file", file]).await?;
    let shop = client.vhost("shop");

    shop.create_topic("orders", Settings::new()).await?;
    run_json(&cluster, &["queue", "create", "s", "orders", "--vhost", "shop"]).await?;
    run_json(&cluster, &["publish", "orders", "kept", "--vhost", "shop"]).await?;
    let (_, reason) = run_failing(&cluster, &["restore", "--file", file]).await?;
    assert_eq!(reason, "VHOST_NOT_EMPTY");

    shop.create_topic("invoices", Settings::new()).await.context("the virtual host must be open")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_counts_the_messages_and_names_the_newer_policies_that_it_drops() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let file = format!("--file={}/backup", cluster.directory()?.display());
    run_json(&cluster, &["queue", "create", "mails"]).await?;
    for payload in ["first", "second"] {
        run_json(&cluster, &["publish", "--queue", "mails", payload]).await?;
    }
    run_json(&cluster, &["backup", &file]).await?;
    run_json(&cluster, &["queue", "purge", "mails", "--yes"]).await?;
    run_json(&cluster, &["policy", "set", "short", "mails", "max-length=1", "overflow=drop-head"]).await?;

    let report = run_json(&cluster, &["restore", &file]).await?;

    let (source, policy) = (&report["vhosts"][0]["source"], &report["objects"][0]);
    assert_eq!([&source["queues"], &source["queued_messages"]], [1, 2]);
    assert_eq!([&policy["action"], &policy["kind"], &policy["name"]], ["skip", "policy", "short"]);
    ensure!(cluster.nodes[0].log().contains(r#"act="edit_policy" on="/short""#));
    cluster.finish().await
}
