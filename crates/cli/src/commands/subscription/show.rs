//! `quorate subscription list` and `describe`: format subscriptions as text and JSON.

use super::backlog;
use super::binding::{binding_text, bindings_document};
use crate::commands::{backoff, time};
use crate::failure::Failure;
use crate::output::Output;
use quorate_client::{Client, v1};
use serde_json::{Value, json};
use std::time::Duration;

pub(super) async fn list(client: &Client, output: Output) -> Result<(), Failure> {
    let subscriptions = client.subscriptions().await?;
    let header = ["SUBSCRIPTION", "READY", "LEASED", "DEAD", "ACKED", "REDELIVERED", "CONSUMERS", "GROUP"];
    output.table(
        &header,
        subscriptions.iter().map(row).collect(),
        &subscriptions.iter().map(document).collect::<Vec<_>>(),
    )
}

pub(super) async fn describe(client: &Client, name: &str, output: Output) -> Result<(), Failure> {
    let description = client.describe_subscription(name).await?;
    let subscription = description.subscription.clone().unwrap_or_default();
    let counters = subscription.counters.unwrap_or_default();
    let config = subscription.config.clone().unwrap_or_default();
    let since = subscription.oldest_stored_ms.map(|ms| format!(", stored at {}", time::format_millis(ms)));
    let oldest = match (subscription.oldest_unsettled, &since) {
        (Some(position), _) => format!("from position {position}{}", since.unwrap_or_default()),
        // With several shards there is no single position, because each shard counts its own.
        (None, Some(since)) => format!("some messages{since}"),
        (None, None) => "none".to_owned(),
    };
    let mut text = format!(
        "subscription   {}\nkind           {}\nconsumers      {}\nlease timeout  {}\nunsettled      {oldest}\ngroup          {}",
        subscription.name,
        kind_name(&subscription),
        subscription.consumers,
        humantime::format_duration(Duration::from_millis(config.lease_timeout_ms)),
        subscription.group,
    );
    text += &format!(
        "\nmax attempts   {}\nbackoff        {}\ndead letters   {}",
        config.max_attempts.map_or("unlimited".to_owned(), |n| n.to_string()),
        backoff::format_backoff(config.backoff.as_ref()),
        dead_letters_text(&config, &subscription.dead_letters.unwrap_or_default()),
    );
    text +=
        if config.dead_letter_expired { "\nexpired        dead letters" } else { "\nexpired        dropped" };
    text += &format!(
        "\nbacklog        {}",
        backlog::format_limit(config.backlog.as_ref(), subscription.backlog_bytes)
    );
    text += if config.priorities { "\npriorities     yes" } else { "\npriorities     no" };
    for (label, count) in named_counters(&counters) {
        text += &format!("\n{label:<15}{count}");
    }
    for binding in &description.bindings {
        text += &format!("\nbinding        {} {}", binding.topic, binding_text(binding));
    }
    let shard_suffix = shard_suffix_formatter(&subscription);
    text += &positions_text(&description, &subscription, &shard_suffix);
    for consumer in &description.consumers {
        let active = if consumer.active { ", active" } else { "" };
        text += &format!(
            "\nconsumer       {}{} on node {}: holds {} of {}, priority {}{active}",
            consumer.consumer,
            shard_suffix(consumer.shard),
            consumer.node,
            consumer.outstanding,
            consumer.credit,
            consumer.priority
        );
    }
    let mut document = document(&subscription);
    document["catching_up"] = description.backfills.iter().map(backfill_document).collect();
    document["marks"] = description.marks.iter().map(mark_document).collect();
    document["attached"] = description.consumers.iter().map(consumer_document).collect();
    document["bindings"] = bindings_document(&description.bindings);
    output.result(text, &document)
}

/// Describes where dead letters are stored and how long they are retained.
fn dead_letters_text(config: &v1::SubscriptionConfig, dead_letters: &v1::DeadLetterStats) -> String {
    let limits = config.dead_letters.unwrap_or_default();
    let age = humantime::format_duration(Duration::from_millis(limits.age_ms()));
    let (messages_max, bytes_max) = (limits.messages_max(), limits.bytes_max());
    let local_policy = match messages_max {
        0 => "dropped".to_owned(),
        _ => format!("retained for {age}, at most {messages_max} messages and {bytes_max} bytes"),
    };
    let mut text = match config.dead_letter_topic.as_str() {
        "" => local_policy,
        topic => format!("sent to topic {topic}; if it does not store them, they are {local_policy}"),
    };
    if let Some(expires_ms) = dead_letters.oldest_expires_at_ms {
        text += &format!("; the oldest expires at {}", time::format_millis(expires_ms));
    }
    if dead_letters.full {
        text += "; FULL: failed messages are requeued";
    }
    text
}

/// Returns a function that formats " on shard N", or an empty string if the subscription has a single shard.
fn shard_suffix_formatter(subscription: &v1::Subscription) -> impl Fn(u32) -> String + use<> {
    let is_sharded = !subscription.shards.is_empty();
    move |shard| if is_sharded { format!(" on shard {shard}") } else { String::new() }
}

/// Formats the counters of each shard, the progress of backfills (the routing of retained messages after a bind or
/// seek), and the marks (saved positions).
fn positions_text(
    description: &v1::DescribeSubscriptionResponse,
    subscription: &v1::Subscription,
    shard_suffix: &impl Fn(u32) -> String,
) -> String {
    let mut text = String::new();
    for shard in &subscription.shards {
        let counters = shard.counters.unwrap_or_default();
        let oldest =
            shard.oldest_unsettled.map_or("none".to_owned(), |position| format!("from position {position}"));
        text += &format!(
            "\nshard {:<9}routed {}, ready {}, leased {}, acked {}; unsettled {oldest}; group {}",
            shard.shard, counters.routed, counters.ready, counters.leased, counters.acked, shard.group
        );
    }
    for backfill in &description.backfills {
        let (topic, shard_suffix) = (&backfill.topic, shard_suffix(backfill.shard));
        text += &format!(
            "\ncatching up    {topic}{shard_suffix} from {} to {}",
            backfill.offset, backfill.next_offset
        );
    }
    for mark in &description.marks {
        let offsets = mark
            .topics
            .iter()
            .map(|t| format!("{}{} {}", t.topic, shard_suffix(t.shard), t.offset))
            .collect::<Vec<_>>();
        text += &format!("\nmark           {}: {}", mark.name, offsets.join(", "));
    }
    text
}

fn kind_name(subscription: &v1::Subscription) -> &'static str {
    match subscription.config.as_ref().map(v1::SubscriptionConfig::kind).unwrap_or_default() {
        v1::SubscriptionKind::Exclusive => "exclusive",
        v1::SubscriptionKind::Failover => "failover",
        v1::SubscriptionKind::KeyShared => "key-shared",
        v1::SubscriptionKind::Shared | v1::SubscriptionKind::Unspecified => "shared",
    }
}

fn backfill_document(backfill: &v1::Backfill) -> Value {
    json!({ "topic": backfill.topic, "shard": backfill.shard, "offset": backfill.offset, "next_offset": backfill.next_offset })
}

fn mark_document(mark: &v1::Mark) -> Value {
    let topic = |t: &v1::MarkedTopic| json!({ "topic": t.topic, "shard": t.shard, "offset": t.offset });
    json!({ "mark": mark.name, "at_ms": mark.at_ms, "topics": mark.topics.iter().map(topic).collect::<Vec<_>>() })
}

fn consumer_document(consumer: &v1::AttachedConsumer) -> Value {
    json!({
        "consumer": consumer.consumer,
        "node": consumer.node,
        "credit": consumer.credit,
        "outstanding": consumer.outstanding,
        "priority": consumer.priority,
        "active": consumer.active,
        "shard": consumer.shard,
    })
}

/// Returns the name and value of each counter, in the order of a message's life cycle.
fn named_counters(counters: &v1::SubscriptionCounters) -> [(&'static str, u64); 11] {
    [
        ("routed", counters.routed),
        ("ready", counters.ready),
        ("leased", counters.leased),
        ("delayed", counters.delayed),
        ("dead", counters.dead),
        ("acked", counters.acked),
        ("expired", counters.expired),
        ("dead_lettered", counters.dead_lettered),
        ("dropped", counters.dropped),
        ("purged", counters.purged),
        ("redelivered", counters.redelivered),
    ]
}

fn row(subscription: &v1::Subscription) -> Vec<String> {
    let counters = subscription.counters.unwrap_or_default();
    vec![
        subscription.name.clone(),
        counters.ready.to_string(),
        counters.leased.to_string(),
        counters.dead.to_string(),
        counters.acked.to_string(),
        counters.redelivered.to_string(),
        subscription.consumers.to_string(),
        subscription.group.to_string(),
    ]
}

fn document(subscription: &v1::Subscription) -> Value {
    let config = subscription.config.clone().unwrap_or_default();
    let mut document = json!({
        "subscription": subscription.name,
        "consumers": subscription.consumers,
        "kind": kind_name(subscription),
        "lease_timeout_ms": config.lease_timeout_ms,
        "max_attempts": config.max_attempts,
        "backoff": config.backoff.as_ref().map(|backoff| backoff::format_backoff(Some(backoff))),
        "dead_letter_expired": config.dead_letter_expired,
        "backlog": backlog::document(config.backlog.as_ref()),
        "backlog_bytes": subscription.backlog_bytes,
        "priorities": config.priorities,
        "dead_letters": dead_letters_document(subscription, config.dead_letters.unwrap_or_default()),
        "dead_letter_topic": Some(config.dead_letter_topic).filter(|topic| !topic.is_empty()),
        "oldest_unsettled": subscription.oldest_unsettled,
        "oldest_stored_ms": subscription.oldest_stored_ms,
        "group": subscription.group,
    });
    for (name, count) in named_counters(&subscription.counters.unwrap_or_default()) {
        document[name] = count.into();
    }
    document["shards"] = subscription.shards.iter().map(shard_document).collect();
    document
}

fn dead_letters_document(subscription: &v1::Subscription, limits: v1::DeadLetterLimits) -> Value {
    let dead_letters = subscription.dead_letters.unwrap_or_default();
    json!({
        "age_ms": limits.age_ms,
        "messages_max": limits.messages_max,
        "bytes_max": limits.bytes_max,
        "bytes": dead_letters.bytes,
        "first_ends_ms": dead_letters.oldest_expires_at_ms,
        "full": dead_letters.full,
    })
}

fn shard_document(shard: &v1::SubscriptionShard) -> Value {
    let mut document = json!({
        "shard": shard.shard,
        "group": shard.group,
        "consumers": shard.consumers,
        "oldest_unsettled": shard.oldest_unsettled,
        "oldest_stored_ms": shard.oldest_stored_ms,
    });
    for (name, count) in named_counters(&shard.counters.unwrap_or_default()) {
        document[name] = count.into();
    }
    document
}
