//! Finds the delay queues whose messages bring their own time to live. A move would start that time again.
//!
//! Such a queue has the same settings as a work queue with a dead-letter exchange, so only its messages reveal it. RabbitMQ expires
//! messages only at the head of a queue. So the queue is left alone while its first message expires, and is drained otherwise.

use super::address::encode;
use super::api::Api;
use super::delivery_limits;
use super::snapshot::SourceQueue;
use crate::output::failure::Failure;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The queues of one virtual host whose first message was found to expire.
#[derive(Default)]
pub(super) struct Delays(BTreeMap<String, ExpiringHead>);

/// A look counts as a delivery, so it is repeated only when another message may be the first.
struct ExpiringHead {
    /// The length of the queue at the time of the look.
    messages: Option<u64>,
    seen_at: Instant,
    time_to_live: Duration,
}

impl Delays {
    /// Whether the first message of a queue will expire into an exchange. Its delivery limit must be lifted, and no link may be
    /// taking its messages, which would overtake the first one.
    pub(super) async fn head_expires(
        &mut self,
        api: &Api,
        virtual_host: &str,
        queue: &SourceQueue,
    ) -> Result<bool, Failure> {
        let is_current = |head: &ExpiringHead| {
            head.messages == queue.messages && head.seen_at.elapsed() < head.time_to_live
        };
        if self.0.get(&queue.name).is_some_and(is_current) {
            return Ok(true);
        }

        let Some(time_to_live) = fetch_time_to_live(api, virtual_host, &queue.name).await? else {
            self.0.remove(&queue.name);
            return Ok(false);
        };
        let head = ExpiringHead { messages: queue.messages, seen_at: Instant::now(), time_to_live };
        self.0.insert(queue.name.clone(), head);

        Ok(true)
    }
}

/// Whether the messages of a queue could be delayed ones. That holds also if it looks empty, because the statistics lag.
pub(super) fn may_delay(queue: &SourceQueue) -> bool {
    queue.has("dead-letter-exchange")
}

/// A look requeues the first message. A quorum queue without a delivery limit moves it to the end, and a delayed retry holds it back.
pub(super) fn look_changes_order(queue: &SourceQueue) -> bool {
    let retry_types = [queue.argument("delayed-retry-type"), queue.policy_value("delayed-retry-type")];
    let delays_retries = retry_types.iter().any(|kind| kind.as_str().is_some_and(|kind| kind != "disabled"));

    queue.is_quorum() && (delivery_limits::is_switched_off(queue) || delays_retries)
}

/// Reads the `expiration` of the first message. The message returns to the head of its queue, and keeps its deadline.
async fn fetch_time_to_live(api: &Api, virtual_host: &str, queue: &str) -> Result<Option<Duration>, Failure> {
    let path = format!("queues/{}/{}/get", encode(virtual_host), encode(queue));
    let request = json!({ "count": 1, "ackmode": "ack_requeue_true", "encoding": "base64", "truncate": 1 });

    let messages = match api.post(&path, &request).await {
        // The queue was just deleted, or the user may not read it. Its link then reports the problem, or moves it without a loss.
        Err(Failure::SourceRefused(_)) => Json::Null,
        messages => messages?,
    };

    let expiration = messages[0]["properties"]["expiration"].as_str();
    Ok(expiration.and_then(|text| text.parse().ok()).map(Duration::from_millis))
}
