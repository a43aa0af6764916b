//! Publishes one message, and encodes and submits the messages of a settle.

use crate::message::Outgoing;
use crate::problem::{Problem, Reply, ok};
use axum::http::request::Parts as Head;
use bytes::Bytes;
use quorate_broker::{EncodedPublish, VhostClient};
use quorate_machine::{
    Appended, OpError, PublishView, Publishes, PublishesBuilder, RunView, Runs, VhostOp, VhostState, block,
};
use quorate_topology::{PublishRules, TopicConfig};
use quorate_types::Reason;
use quorate_types::{DEFAULT_EXCHANGE, Parts, Refusal, Rope, TopicName};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Answers after the confirm, so a stored message is on the disks of a majority.
pub(crate) async fn publish(
    vhost: &Arc<VhostClient>,
    topic: TopicName,
    head: &Head,
    payload: Bytes,
) -> Reply {
    let mut may_be_discarded = false;
    let request = async {
        let mut message = Outgoing::from_request(topic, head.uri.query(), &head.headers, payload)?;
        may_be_discarded = message.mandatory == Some(false);
        // A topic may retain the message without a queue, so the receipt decides. A commit could not be undone then.
        message.mandatory.get_or_insert(false);
        let (publishes, payloads) = encode(vhost, vec![message]).await?;

        Ok(EncodedPublish { op: VhostOp::Publish(publishes), payloads, refused: BTreeMap::new() })
    };

    let receipt = submit(vhost, request.await).await?.pop().unwrap_or_default();

    if receipt["discarded"] == true && !may_be_discarded {
        let text = "the message was not stored, because no queue matches it and the topic has no retention: check the routing key, or allow this with mandatory=false";
        return Err(Refusal::new(Reason::Unroutable, text).into());
    }
    Ok(ok(&receipt))
}

/// Returns one publish for each message, and their fragments.
pub(crate) async fn encode(
    vhost: &VhostClient,
    messages: Vec<Outgoing>,
) -> Result<(Publishes, Rope), Refusal> {
    let mut publishes = PublishesBuilder::default();
    let mut fragments = Parts::default();

    for message in messages {
        let topic = message.topic.as_str();
        vhost.check_publish(topic)?;

        let stored = message.encode(find_rules(vhost, &message).await?)?;
        let bodies = std::slice::from_ref(&stored.bytes);
        vhost.check_user_ids(topic, bodies)?;

        block::append_fragment_in_parts(&mut fragments, bodies);
        publishes.push(&PublishView {
            topic,
            runs: Runs::Listed(&[RunView {
                routing_key: message.routing_key.as_str(),
                count: 1,
                options: stored.options,
            }]),
            fragment_bytes: u32::try_from(block::fragment_bytes(1, stored.bytes.len())).unwrap_or(u32::MAX),
            message_bytes_max: u32::try_from(stored.bytes.len()).unwrap_or(u32::MAX),
            create_topic: vhost.limits().auto_create_topics,
            mandatory: message.mandatory.unwrap_or(true),
            allow_partial: false,
        });
    }
    Ok((publishes.build(), fragments.into()))
}

/// Submits a publish or a commit, and returns the receipt of each message. The broker reports all refusals.
pub(crate) async fn submit(
    vhost: &Arc<VhostClient>,
    request: Result<EncodedPublish, Refusal>,
) -> Result<Vec<Json>, Problem> {
    let pending = vhost.publish(request, None).await;
    let retry_after = pending.retry_after();

    let published = pending.outcome().await.map_err(|refusal| Problem::Refused { refusal, retry_after })?;
    published.outcomes.into_iter().map(|outcome| Ok(receipt(&outcome?))).collect()
}

fn receipt(appended: &Appended) -> Json {
    json!({
        "offset": appended.first_offset,
        "duplicate": appended.duplicate_of.is_some(),
        "discarded": !appended.discarded.is_empty(),
    })
}

/// The local replica can lag, so an error is reported only after it has caught up.
async fn find_rules(vhost: &VhostClient, message: &Outgoing) -> Result<PublishRules, Refusal> {
    let may_create = vhost.limits().auto_create_topics;
    if let Ok(rules) = vhost.read(|state| rules_in(state, message, may_create))? {
        return Ok(rules);
    }

    vhost.catch_up().await?;
    vhost.read(|state| rules_in(state, message, may_create))?
}

fn rules_in(vhost: &VhostState, message: &Outgoing, may_create: bool) -> Result<PublishRules, Refusal> {
    let topic = message.topic.as_str();
    let is_default = topic == DEFAULT_EXCHANGE;
    let config = vhost.topic_config(topic);
    if config.is_none() && !is_default && !may_create {
        return Err(OpError::TopicNotFound(topic.to_owned()).into());
    }

    // A key that is silently ignored would make the client's retries unsafe.
    let queue = vhost.config_of_queue(message.routing_key.as_str()).filter(|_| is_default);
    let has_window = config.is_some_and(|config| config.message_id_window.is_some())
        || queue.is_some_and(|queue| queue.message_id_window.is_some());
    if message.idempotency_key.is_some() && !has_window {
        let (kind, name) =
            if is_default { ("queue", message.routing_key.as_str()) } else { ("topic", topic) };
        return Err(Refusal::invalid(format_args!(
            "{kind} {name} does not remember idempotency keys: run `quorate {kind} configure {name} --deduplication-window 10m`"
        )));
    }

    Ok(config.map(TopicConfig::publish_rules).unwrap_or_default())
}
