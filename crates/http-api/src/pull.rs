//! Leases messages to a client.

use crate::lease::Lease;
use crate::message::Received;
use crate::parameters::Parameters;
use crate::problem::ok;
use axum::response::Response;
use quorate_broker::{PullRequest, ReadLimits, VhostClient, spawn_for_client};
use quorate_types::{Entropy, QueueName, Refusal};
use serde_json::{Map, Value as Json};
use std::sync::Arc;
use std::time::Duration;

/// Each message of a pull is one operation in the log.
const MESSAGES_MAX: u64 = 100;

/// A pull takes no further message once it has this many bytes.
const BYTES_MAX: usize = 4 << 20;

/// Load balancers usually close a connection that is silent for a minute.
const WAIT_MS_MAX: u64 = 60_000;

/// A client that has crashed delays its messages for this long, unless it has asked for another time.
const LEASE_MS_DEFAULT: u64 = 60_000;

/// Twelve hours, as in Amazon SQS.
const LEASE_MS_MAX: u64 = 43_200_000;

pub(crate) async fn pull(
    vhost: &Arc<VhostClient>,
    queue: QueueName,
    query: Option<&str>,
    entropy: &dyn Entropy,
) -> Result<Response, Refusal> {
    let mut parameters = Parameters::of_query(query)?;
    let messages_max = parameters.number("max", 1..=MESSAGES_MAX)?.unwrap_or(1);
    let wait_ms = parameters.number("wait_ms", 0..=WAIT_MS_MAX)?.unwrap_or(0);
    let lease_ms = parameters.number("lease_ms", 1..=LEASE_MS_MAX)?.unwrap_or(LEASE_MS_DEFAULT);
    parameters.finish()?;

    let token = (u128::from(entropy.next_u64()) << 64 | u128::from(entropy.next_u64())).to_be_bytes();
    let limits = ReadLimits { messages_max, bytes_max: BYTES_MAX };
    let request = PullRequest { queue, token, limits, wait: Duration::from_millis(wait_ms) };

    let mut messages = Vec::new();
    if let Some(pulled) = vhost.pull(request).await? {
        for run in &pulled.runs {
            for message in Received::from_run(run)? {
                let lease = Lease { token, position: message.position, attempt: message.attempt };
                messages.push(message.to_json(&lease.to_string()));
            }
        }
        spawn_for_client(Arc::clone(&vhost.client().admission), pulled.hold(Duration::from_millis(lease_ms)));
    }

    Ok(ok(&Json::Object(Map::from_iter([("messages".to_owned(), Json::Array(messages))]))))
}
