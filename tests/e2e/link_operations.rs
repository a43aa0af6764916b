//! Tests the operation of links: backups, and moves that outlive their command and their node.

use crate::harness::{Cluster, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::{LinkAction, LinkKey, LinkState};
use quorate_client::{
    Client, ConfigureMode, Destination, Message, MoveOptions, PeekOptions, PublisherOptions, Settings,
};
use serde_json::json;

async fn create_queue_with(client: &Client, name: &str, messages: u64) -> Result<()> {
    client.create_topic(name, Default::default()).await?;
    client.create_queue(name, Default::default(), &[(name, "#")]).await?;

    if messages > 0 {
        let numbers = (0..messages).map(|number| Message::new(number.to_string()).key("k"));
        client.publisher(PublisherOptions::default()).publish_batch(name, numbers).await?;
    }
    Ok(())
}

async fn limit_length(client: &Client, queue: &str, messages: Option<u64>) -> Result<()> {
    let settings = Settings::new().with("max-length", messages);

    client.configure_queue(queue, &settings, ConfigureMode::KeepMessages).await?;
    Ok(())
}

async fn run_with_file(cluster: &Cluster, command: &str, file: &str) -> Result<()> {
    let output = run(&[command, "--file", file, "--nodes", &cluster.addresses().join(",")]).await?;
    ensure!(output.code == Some(0), "`quorate {command}` failed: {}", output.stderr);
    Ok(())
}

async fn wait_for_messages(cluster: &Cluster, queue: &str, count: u64) -> Result<()> {
    wait_until(&format!("{count} messages in {queue}"), async || {
        let ready = cluster.counters(queue).await?.ready;
        ensure!(ready >= count, "it has {ready}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_contains_the_links_that_are_not_deleted_and_restore_pauses_them() -> Result<()> {
    let original = Cluster::start(1).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("links.backup");
    let file = file.to_str().context("the path is not UTF-8")?;
    let client = original.client(0)?;
    create_queue_with(&client, "from", 3).await?;
    create_queue_with(&client, "to", 0).await?;

    // The link runs, but its source keeps the messages for the backup.
    client.pause_queue("from").await?;
    let key = LinkKey::shovel("relay");
    let definition =
        json!({ "src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to" });
    client.put_link(&key, &definition.to_string(), None).await?;

    // The row of this link remains for some seconds, while the leader tries to delete its queue. The copy must not try that too.
    let deleted = LinkKey::shovel("deleted");
    let unreachable = json!({ "src-uri": "amqp://192.0.2.1", "src-exchange": "x", "dest-uri": "amqp://", "dest-queue": "to" });
    client.put_link(&deleted, &unreachable.to_string(), Some(true)).await?;
    client.delete_link(&deleted).await?;

    run_with_file(&original, "backup", file).await?;
    assert_ne!(client.links().await?.links[0].state(), LinkState::Paused);
    original.finish().await?;

    let copy = Cluster::start(1).await?;
    run_with_file(&copy, "restore", file).await?;
    let restored = copy.client(0)?;
    restored.resume_queue("from").await?;

    assert_eq!(restored.link_definition(&key).await?, definition.to_string());
    wait_until("the restored link to be paused", async || {
        let links = restored.links().await?.links;
        ensure!(matches!(&links[..], [link] if link.state() == LinkState::Paused), "{links:?}");
        Ok(())
    })
    .await?;
    assert_eq!(copy.counters("from").await?.ready, 3);

    restored.control_link(&key, LinkAction::Resume).await?;
    wait_for_messages(&copy, "to", 3).await?;
    assert!(!copy.nodes[0].log().contains("cannot remove a queue or binding of a link"));

    copy.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_continues_after_a_restart_and_takes_exactly_its_count() -> Result<()> {
    const COUNT: u64 = 600;

    let mut cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    create_queue_with(&client, "from", COUNT + 50).await?;
    create_queue_with(&client, "to", 0).await?;

    // The last message does not fit, so the move cannot finish before the restart.
    limit_length(&client, "to", Some(COUNT - 1)).await?;
    let options = MoveOptions { count: Some(COUNT), credit: 1 };
    let mut moving = client.start_move("from", &Destination::Queue("to".to_owned()), options).await?;
    wait_for_messages(&cluster, "to", 1).await?;
    cluster.nodes[0].kill().await?;

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    limit_length(&client, "to", None).await?;
    wait_until("the move to finish", async || {
        let link = client.describe_link(moving.key()).await?.link.unwrap_or_default();
        ensure!(link.state() == LinkState::Finished, "{link:?}");
        Ok(())
    })
    .await?;

    assert_eq!(moving.progress().await?, None);
    let outcome = moving.finish().await?;

    assert_eq!((outcome.moved, outcome.unknown, outcome.refusal), (COUNT, 0, None));
    assert_eq!(cluster.counters("from").await?.ready, 50);

    let options = PeekOptions { limit: 1_000, linearizable: true, ..PeekOptions::default() };
    let page = client.peek("to", options).await?;
    let payloads: Vec<_> = page.messages.iter().map(|peeked| peeked.stored.message.payload.clone()).collect();
    assert_eq!(payloads, (0..COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
    assert!(page.messages.iter().all(|peeked| peeked.stored.message.key == "k"));

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_ends_when_its_source_is_deleted() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    create_queue_with(&client, "from", 20_000).await?;
    create_queue_with(&client, "to", 0).await?;

    let options = MoveOptions { count: None, credit: 1 };
    let mut moving = client.start_move("from", &Destination::Queue("to".to_owned()), options).await?;
    moving.progress().await?.context("the move was too fast for this test")?;
    let deleted =
        run(&["queue", "delete", "from", "--yes", "--nodes", &cluster.addresses().join(",")]).await?;
    ensure!(deleted.code == Some(0), "{}", deleted.stderr);

    wait_until("the move to finish", async || {
        let links = client.links().await?.links;
        ensure!(links.iter().all(|link| link.state() == LinkState::Finished), "{links:?}");
        Ok(())
    })
    .await?;
    let finished = client.links().await?.links.remove(0);
    assert_eq!((finished.source.as_str(), finished.destination.as_str()), ("queue from", "queue to"));

    let outcome = moving.finish().await?;
    assert_eq!((outcome.moved, outcome.refusal), (cluster.counters("to").await?.ready, None));

    cluster.finish().await
}
