//! Tests the commands that publish, consume, move and redrive messages or change settings, and their effect on
//! messages.

use crate::harness::{Cluster, WAIT_TIMEOUT, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{ConsumerOptions, Message, PublisherOptions, Settings};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// Runs a `quorate` command. Returns its exit status and its JSON lines: the results on success, otherwise the error.
async fn run_json(cluster: &Cluster, arguments: &[&str]) -> Result<(Option<i32>, Vec<Value>)> {
    let nodes = cluster.addresses().join(",");
    let output = run(&[arguments, &["--nodes", &nodes, "--output", "json"]].concat()).await?;
    let text = if output.code == Some(0) { output.stdout } else { output.stderr };
    let documents: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
    Ok((output.code, documents.with_context(|| format!("`quorate {}` printed {text}", arguments.join(" ")))?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_report_the_real_outcome_of_messages() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    message_id_covers_one_message_and_duplicates_are_reported(&cluster).await?;
    mandatory_applies_to_producers(&cluster).await?;
    no_ack_and_count_use_up_no_extra_attempts(&cluster).await?;
    repeated_import_continues_with_the_refused_line(&cluster).await?;
    publish_reports_a_discarded_message(&cluster).await?;
    rejected_message_stays_until_it_is_redriven(&cluster).await?;
    move_acks_only_stored_messages(&cluster).await?;
    move_stops_at_a_message_that_its_topic_would_discard(&cluster).await?;
    discard_removes_only_the_numbered_dead_letter(&cluster).await?;
    configure_keeps_other_settings_and_asks_before_it_deletes(&cluster).await?;
    queue_is_configured_while_a_consumer_is_attached(&cluster).await?;
    unused_queues_are_deleted(&cluster).await?;
    annotations_are_stored_and_changed_one_by_one(&cluster).await?;
    restarted_worker_uses_up_no_attempts_of_prefetched_messages(&cluster).await?;
    cluster.finish().await
}

async fn message_id_covers_one_message_and_duplicates_are_reported(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    let window = Settings::new().deduplication_window(Duration::from_secs(60));
    client.create_topic("payments", window).await?;
    client.create_queue("payments", Default::default(), &[("payments", "#")]).await?;
    let lines = cluster.directory()?.join("lines");
    let path = lines.to_str().context("the path is not UTF-8")?;
    let publish = ["publish", "payments", "--file", path, "--lines", "--message-id", "invoice-7"];
    std::fs::write(&lines, "100\n200\n")?;
    let (code, json) = run_json(cluster, &publish).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(2), &Value::from("INVALID_ARGUMENT")));
    std::fs::write(&lines, "100\n")?;
    for (messages, duplicates) in [(1, 0), (0, 1)] {
        let (_, json) = run_json(cluster, &publish).await?;
        let counts = [&json[0]["messages"], &json[0]["duplicates"], &json[0]["first_offset"]];
        assert_eq!(counts, [&Value::from(messages), &Value::from(duplicates), &Value::from(0)]);
    }
    assert_eq!(cluster.counters("payments").await?.routed, 1);
    Ok(())
}

async fn mandatory_applies_to_producers(cluster: &Cluster) -> Result<()> {
    cluster.client(0)?.create_topic("unheard", Default::default()).await?;
    let publish = ["publish", "unheard", "hello", "--producer", "p", "--mandatory"];
    let (code, json) = run_json(cluster, &publish).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(1), &Value::from("UNROUTABLE")));
    Ok(())
}

async fn no_ack_and_count_use_up_no_extra_attempts(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    client.create_topic("orders", Default::default()).await?;
    let once = Settings::new().delivery_limit(0);
    client.create_queue("orders", once, &[("orders", "#")]).await?;
    let publisher = client.publisher(PublisherOptions::default());
    let payloads = ["a", "b", "c"];
    for payload in payloads {
        publisher.publish("orders", Message::new(payload)).await?;
    }
    for _ in 0..2 {
        let (_, seen) = run_json(cluster, &["consume", "orders", "--no-ack", "--count", "3"]).await?;
        assert_eq!(seen.iter().map(|message| &message["payload"]).collect::<Vec<_>>(), payloads);
    }
    for payload in payloads {
        let (_, consumed) = run_json(cluster, &["consume", "orders", "--count", "1"]).await?;
        let shown = [&consumed[0]["payload"], &consumed[0]["attempt"]];
        assert_eq!((consumed.len(), shown), (1, [&Value::from(payload), &Value::from(1)]));
    }
    Ok(())
}

async fn repeated_import_continues_with_the_refused_line(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    client.create_topic("copies", Default::default()).await?;
    let three = Settings::new().max_length(3);
    client.create_queue("copies", three, &[("copies", "#")]).await?;
    let path = |name: &str| Ok::<_, anyhow::Error>(cluster.directory()?.join(name).display().to_string());
    let lines = path("lines.jsonl")?;
    let line = |payload: &str| format!("{{\"payload\":\"{payload}\"}}\n");
    std::fs::write(&lines, ["a", "b", "c", "d", "e"].map(line).concat())?;
    let import = ["import", "copies", "--file", &lines, "--producer", "monday"];
    let (code, json) = run_json(cluster, &import).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(1), &Value::from("BACKLOG_FULL")));

    // Once the backlog has room, the same import continues with the refused line.
    run_json(cluster, &["consume", "copies", "--count", "3"]).await?;
    let (_, json) = run_json(cluster, &import).await?;
    assert_eq!((&json[0]["messages"], &json[0]["duplicates"]), (&Value::from(2), &Value::from(3)));
    let (_, consumed) = run_json(cluster, &["consume", "copies", "--count", "2"]).await?;
    assert_eq!(consumed.iter().map(|message| &message["payload"]).collect::<Vec<_>>(), ["d", "e"]);
    assert_eq!(cluster.counters("copies").await?.routed, 5);
    Ok(())
}

async fn publish_reports_a_discarded_message(cluster: &Cluster) -> Result<()> {
    cluster.client(0)?.create_topic("nobody", Default::default()).await?;
    let (code, json) = run_json(cluster, &["publish", "nobody", "hello"]).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(1), &Value::from("UNROUTABLE")));
    Ok(())
}

async fn rejected_message_stays_until_it_is_redriven(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    client.create_topic("parcels", Default::default()).await?;
    client.create_queue("parcels", Default::default(), &[("parcels", "#")]).await?;
    run_json(cluster, &["publish", "parcels", "a vase"]).await?;
    run_json(cluster, &["consume", "parcels", "--count", "1", "--reject", "--yes"]).await?;
    let (_, seen) = run_json(cluster, &["queue", "peek", "parcels", "--state", "dead"]).await?;
    assert_eq!((&seen[0]["payload"], &seen[0]["status"]["reason"]), (&"a vase".into(), &"rejected".into()));
    let (exit, _) = run_json(cluster, &["queue", "delete", "parcels"]).await?;
    assert_eq!(exit, Some(2), "the command would delete a dead letter");
    // The dead letter outlives its topic.
    assert_eq!(run_json(cluster, &["topic", "delete", "parcels"]).await?.0, Some(0));
    let (_, listed) = run_json(cluster, &["redrive", "parcels", "--reason", "rejected", "--dry-run"]).await?;
    assert_eq!((listed.len(), &listed[0]["number"]), (1, &Value::from(0)));
    let (_, json) = run_json(cluster, &["redrive", "parcels", "--yes"]).await?;
    assert_eq!(json[0]["messages"], 1);
    let (_, consumed) =
        run_json(cluster, &["consume", "parcels", "--count", "1", "--reject", "--yes"]).await?;
    assert_eq!((&consumed[0]["payload"], &consumed[0]["attempt"]), (&Value::from("a vase"), &Value::from(1)));
    let (_, json) = run_json(cluster, &["discard", "parcels", "--number", "1", "--yes"]).await?;
    assert_eq!(json[0]["messages"], 1);
    Ok(())
}

/// The target topic has already seen the message ID, so it would drop the moved message as a duplicate.
async fn move_acks_only_stored_messages(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    let window = Settings::new().deduplication_window(Duration::from_secs(600));
    client.create_topic("books", window).await?;
    client.create_topic("failed", Default::default()).await?;
    let config = Settings::new().dead_letter_exchange("failed");
    client.create_queue("shipping", config, &[("books", "#")]).await?;
    client.create_queue("failed", Default::default(), &[("failed", "#")]).await?;
    run_json(cluster, &["publish", "books", "a book", "--message-id", "order-1"]).await?;
    run_json(cluster, &["consume", "shipping", "--count", "1", "--reject", "--yes"]).await?;
    wait_until("the dead letter", async || {
        ensure!(cluster.counters("failed").await?.ready == 1);
        Ok(())
    })
    .await?;
    let (_, json) = run_json(cluster, &["redrive", "failed", "--to-origin", "--yes"]).await?;
    assert_eq!(json[0]["messages"], 1);
    let (_, consumed) = run_json(cluster, &["consume", "shipping", "--count", "1"]).await?;
    let shown = [&consumed[0]["payload"], &consumed[0]["topic"], &consumed[0]["headers"]];
    assert_eq!(shown, [&Value::from("a book"), &Value::from("books"), &Value::Null]);

    // Only a dead letter would pass the window.
    run_json(cluster, &["publish", "failed", "a book", "--message-id", "order-1"]).await?;
    let (code, json) = run_json(cluster, &["move", "failed", "--topic", "books", "--yes"]).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(1), &Value::from("ALREADY_PUBLISHED")));
    assert_eq!(cluster.counters("failed").await?.ready, 1);

    Ok(())
}

async fn move_stops_at_a_message_that_its_topic_would_discard(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    for (name, filter) in [("mixed", "#"), ("sorted", "wanted")] {
        client.create_topic(name, Default::default()).await?;
        client.create_queue(name, Default::default(), &[(name, filter)]).await?;
    }
    let publisher = client.publisher(PublisherOptions::default());
    for routing_key in ["wanted", "other", "wanted", "other"] {
        publisher.publish("mixed", Message::new("x").routing_key(routing_key)).await?;
    }
    let (code, json) = run_json(cluster, &["move", "mixed", "--topic", "sorted", "--yes"]).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(1), &Value::from("UNROUTABLE")));
    assert_eq!((cluster.counters("mixed").await?.ready, cluster.counters("sorted").await?.ready), (3, 1));
    Ok(())
}

async fn discard_removes_only_the_numbered_dead_letter(cluster: &Cluster) -> Result<()> {
    succeed(cluster, &["topic", "create", "numbered"]).await?;
    succeed(cluster, &["queue", "create", "numbered", "numbered"]).await?;
    for payload in ["first", "second"] {
        succeed(cluster, &["publish", "numbered", payload]).await?;
        succeed(cluster, &["consume", "numbered", "--count", "1", "--reject", "--yes"]).await?;
    }

    let (_, json) = run_json(cluster, &["discard", "numbered", "--number", "1", "--yes"]).await?;
    assert_eq!(json[0]["messages"], 1);
    let (_, remaining) = run_json(cluster, &["discard", "numbered", "--dry-run"]).await?;
    assert_eq!((remaining.len(), &remaining[0]["number"]), (1, &Value::from(0)));
    Ok(())
}

/// Runs a command that must succeed.
async fn succeed(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    let (code, json) = run_json(cluster, arguments).await?;
    assert_eq!(code, Some(0), "{arguments:?}: {json:?}");
    Ok(())
}

async fn configure_keeps_other_settings_and_asks_before_it_deletes(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    let topic = async || client.describe_topic("prices").await?.topic.context("no topic");
    succeed(cluster, &["topic", "create", "prices", "--compact"]).await?;
    succeed(cluster, &["publish", "prices", "7", "--key", "tea"]).await?;
    succeed(cluster, &["topic", "configure", "prices", "--deduplication-window", "5m"]).await?;
    let (code, json) = run_json(cluster, &["topic", "configure", "prices", "--compact=false"]).await?;
    assert_eq!((code, &json[0]["error"]["code"]), (Some(1), &Value::from("WOULD_DELETE_MESSAGES")));
    let plain = Settings::new();
    let both = plain.clone().compact(true).with("deduplication-window", Duration::from_secs(300));
    assert_eq!((topic().await?.settings().current, topic().await?.messages), (both, 1));
    let (_, json) = run_json(
        cluster,
        &["topic", "configure", "prices", "--compact=false", "--deduplication-window", "none", "--yes"],
    )
    .await?;
    assert_eq!(json[0]["deleted"]["messages"], 1);
    assert_eq!((topic().await?.settings().current, topic().await?.messages), (plain.compact(false), 0));
    Ok(())
}

async fn queue_is_configured_while_a_consumer_is_attached(cluster: &Cluster) -> Result<()> {
    cluster.create_subscribed_topic("jobs").await?;
    let client = cluster.client(0)?;
    let mut consumer = client.consume("jobs", ConsumerOptions::default()).await?;
    let configure = async |options: &str| {
        let command = format!("queue configure jobs {options}");
        succeed(cluster, &command.split(' ').collect::<Vec<_>>()).await
    };
    configure("--delivery-limit 0 --topic jobs --filter urgent").await?;
    let (_, described) = run_json(cluster, &["queue", "describe", "jobs"]).await?;
    assert_eq!(described[0]["settings"]["backoff"], "exponential:100ms:1m");
    configure("--backoff none --consumer-timeout 1m --dead-letter-exchange none --keep-rejected").await?;
    configure("--dead-letter-age 1d --dead-letter-messages-max 5 --dead-letter-bytes-max 1MB").await?;
    configure("--max-length 9 --max-length-bytes 1MB --overflow drop-head").await?;
    let publisher = client.publisher(PublisherOptions::default());
    for routing_key in ["routine", "urgent"] {
        publisher.publish("jobs", Message::new("x").routing_key(routing_key)).await?;
    }
    timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??.nack().await?;
    let counters = cluster.counters("jobs").await?;
    assert_eq!((counters.routed, counters.dead, consumer.attachment().borrow().generation), (1, 1, 1));
    Ok(())
}

async fn unused_queues_are_deleted(cluster: &Cluster) -> Result<()> {
    succeed(cluster, &["topic", "create", "news"]).await?;
    succeed(cluster, &["queue", "create", "screen", "news", "--auto-delete"]).await?;
    succeed(cluster, &["queue", "create", "report", "news", "--expires", "1h"]).await?;

    let (_, screen) = run_json(cluster, &["queue", "describe", "screen"]).await?;
    let (_, report) = run_json(cluster, &["queue", "describe", "report"]).await?;
    assert_eq!(screen[0]["settings"]["auto-delete"], true);
    assert_eq!(report[0]["settings"]["expires"], 3_600_000);

    let client = cluster.client(0)?;
    client.consume("screen", ConsumerOptions::default()).await?.close().await;
    succeed(cluster, &["queue", "configure", "report", "--expires", "100ms"]).await?;

    wait_until("the deletion of the unused queues", async || {
        let remaining = client.describe_topic("news").await?.bindings;
        ensure!(remaining.is_empty(), "{remaining:?}");
        Ok(())
    })
    .await
}

async fn annotations_are_stored_and_changed_one_by_one(cluster: &Cluster) -> Result<()> {
    for kind in ["topic", "queue"] {
        succeed(cluster, &[kind, "create", "noted", "--annotation", "owner=shop", "--annotation", "tier=1"])
            .await?;
        succeed(cluster, &[kind, "create", "noted", "--annotation", "owner=other"]).await?;
        succeed(cluster, &[kind, "configure", "noted", "--annotation", "tier=", "--annotation", "a.b=c"])
            .await?;

        let (_, described) = run_json(cluster, &[kind, "describe", "noted"]).await?;
        assert_eq!(described[0]["annotations"], json!({ "a.b": "c", "owner": "shop" }), "{kind}");
    }
    Ok(())
}

async fn restarted_worker_uses_up_no_attempts_of_prefetched_messages(cluster: &Cluster) -> Result<()> {
    cluster.create_subscribed_topic("letters").await?;
    let client = cluster.client(0)?;
    let batch = (0..100).map(|_| Message::new("x"));
    client.publisher(PublisherOptions::default()).publish_batch("letters", batch).await?;
    for offset in 0..5 {
        let mut consumer = client.consume("letters", ConsumerOptions::default()).await?;
        let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
        assert_eq!((delivery.offset, delivery.attempt), (offset, 1));
        delivery.ack().await?;
        consumer.close().await;
    }
    Ok(())
}
