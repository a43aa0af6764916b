//! Checks that the cluster works while its nodes run different versions, and after all have been upgraded.

use super::cluster::{MixedCluster, NODES};
use super::fixture::VHOST;
use super::harness::{Cluster, DEFAULT_GROUP, Run, repeat_if_too_slow};
use super::progress::say;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quorate_client::v1::quota::Scope;
use quorate_client::v1::{Grant, Quota};
use quorate_client::{
    BackupReader, BackupSource, BackupWriter, Client, ClientOptions, Commit, Consumer, ConsumerOptions,
    Message, Publisher, PublisherOptions, ReadFrom, ReadOptions, Reason, RestoreError, Settings,
};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const MESSAGES: u64 = 20;
const PASSWORD: &str = "correct horse battery";
const RESTORED: &str = "shop-again";

/// Creates, publishes, consumes, commits, reads and deletes through each node. `stage` makes the names unique.
pub(crate) async fn check_each_node(mixed: &MixedCluster, stage: &str) -> Result<()> {
    let through_each = mixed.versions().iter().enumerate().map(async |(index, version)| {
        let client = mixed.cluster.client_of(index)?;
        let mut round = 0;

        let result = repeat_if_too_slow(async || {
            round += 1;
            exercise(&client, &format!("{stage}-{}-{round}", index + 1)).await
        })
        .await;
        result.with_context(|| format!("through node {} ({version:?})", index + 1))
    });

    try_join_all(through_each).await.map(drop)
}

async fn exercise(client: &Client, name: &str) -> Result<Run> {
    let retained = Settings::new().retention_age(Duration::from_secs(86_400));
    let out = format!("{name}-out");
    for topic in [name, &out] {
        client.create_topic(topic, retained.clone()).await?;
    }
    client.create_queue(name, Default::default(), &[(name, "#")]).await?;
    let publisher = client.publisher(PublisherOptions::default());
    for number in 0..MESSAGES {
        publisher.publish(name, Message::new(number.to_string())).await?;
    }

    let started_at = Instant::now();
    let mut consumer = client.consume(name, ConsumerOptions::default()).await?;
    let may_have_retried = started_at.elapsed() >= ClientOptions::default().ping_timeout;
    let settled = settle_all(&mut consumer, &publisher, &out).await;

    // An overloaded host makes the consumer attach again, and its messages are then rightly redelivered.
    let attachment = consumer.attachment().borrow().clone();
    if settled.is_err() && (may_have_retried || !attachment.attached || attachment.generation > 1) {
        return Ok(Run::TooSlow);
    }
    settled?;
    consumer.close().await;

    let all = ReadOptions { from: ReadFrom::Oldest, limit: None, linearizable: true, key: None };
    let (mut reader, mut read) = (client.read(&out, all), 0);
    while let Some(stored) = reader.next().await {
        stored?;
        read += 1;
    }
    ensure!(read == MESSAGES / 2, "{read} messages were moved");
    client.delete_queue(name).await?;
    for topic in [name, &out] {
        client.delete_topic(topic).await?;
    }
    client.create_vhost(name).await?;
    client.delete_vhost(name).await?;
    Ok(Run::Checked)
}

/// Acks half of the messages, and moves the others to the topic `out`.
async fn settle_all(consumer: &mut Consumer, publisher: &Publisher, out: &str) -> Result<()> {
    for number in 0..MESSAGES {
        let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
        ensure!(
            delivery.offset == number && delivery.attempt == 1,
            "unexpected delivery of offset {}",
            delivery.offset
        );
        if number % 2 == 0 {
            delivery.ack().await?;
        } else {
            publisher.commit(Commit::new().ack(&delivery).publish(out, delivery.message.clone())).await?;
        }
    }
    Ok(())
}

fn quota() -> Quota {
    let scope = Some(Scope::Vhost(VHOST.to_owned()));
    Quota { scope, messages_per_second: Some(1_000_000), ..Quota::default() }
}

fn grant() -> Grant {
    Grant {
        permissions: vec!["publish".to_owned()],
        vhost: VHOST.to_owned(),
        name_filter: "#".to_owned(),
        name_regex: None,
    }
}

/// Takes a backup of the fixture's virtual host in memory.
async fn take_backup(client: &Client) -> Result<Vec<u8>> {
    let mut backup = BackupWriter::begin(Vec::new(), "upgrade", 0).await?;
    client.back_up(VHOST, BackupSource::Majority, &mut backup, |_| {}).await?;
    Ok(backup.end().await?.1)
}

/// Restores the backup under a new name, and returns the number of restored virtual hosts.
async fn restore(client: &Client, backup: &[u8]) -> Result<usize, RestoreError> {
    let names = BTreeMap::from([(VHOST.to_owned(), RESTORED.to_owned())]);
    let mut reader = BackupReader::begin(backup).await?;
    Ok(client.restore(&mut reader, &names, |_| {}).await?.len())
}

/// Checks quotas, users, roles and drains through each node, then leader transfer, restore and zones.
pub(crate) async fn check_administration(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    for index in 0..usize::from(NODES) {
        let node_client = cluster.client_of(index)?;
        node_client.put_quota(quota()).await?;
        node_client.create_user(&format!("ann-{index}"), Some(PASSWORD), &[]).await?;
        node_client.put_role("clerk", vec![grant()]).await?;
        node_client
            .drain(index as u64 + 1, WAIT_TIMEOUT, WAIT_TIMEOUT)
            .await
            .with_context(|| format!("drain {}", index + 1))?;
        node_client.undrain(index as u64 + 1).await?;
        let refused =
            node_client.remove_node(u64::from(NODES)).await.err().map(|error| error.refusal().reason);
        ensure!(
            refused == Some(Reason::QuorumAtRisk),
            "removing one of three nodes must be refused: {refused:?}"
        );
    }
    ensure!(
        client.quotas().await?.len() == 1 && client.users().await?.len() == usize::from(NODES),
        "the quota and the users must be listed"
    );
    client.transfer_leader(DEFAULT_GROUP, Some(2)).await?;
    client.rebalance().await?;
    let restored = restore(&client, &take_backup(&client).await?).await?;
    ensure!(restored == 1, "{restored} virtual hosts were restored");
    let zones: Vec<String> = cluster.status().await?.nodes.iter().map(|node| node.zone.clone()).collect();
    ensure!(zones == ["zone-1", "zone-2", "zone-3"], "unexpected zones: {zones:?}");
    say!("quotas, users, roles, drains, transfers, zones and a restore work");
    Ok(())
}
