//! Lifts the delivery limits of RabbitMQ's quorum queues, and restores them.
//!
//! A quorum queue counts each connection that ends while it holds a message, and drops the message at the limit. A link that
//! waits for a full destination holds the same messages through any number of failovers.
//!
//! The user's policies are never edited. An *override* is a copy of a policy with a higher priority and another limit, whose
//! pattern lists queues by name. Deleting the overrides restores the limits, so the command needs no memory of its own.

use super::address::encode;
use super::api::Api;
use super::snapshot::{SourceQueue, text};
use super::{NAME_PREFIX, fingerprint};
use crate::output::failure::Failure;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

const KEY: &str = "delivery-limit";

/// A limit that no message reaches. RabbitMQ 3 does not accept -1, which means no limit in RabbitMQ 4.
const LIFTED: u64 = 1_000_000_000;

/// The most queues in one pattern. Erlang limits a compiled pattern to 64 KiB, and a name has up to 255 bytes.
const PATTERN_QUEUES_MAX: usize = 50;

/// The two kinds of policy. One of each applies to a queue, and the lower of their limits wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layer {
    User,
    Operator,
}

impl Layer {
    const ALL: [Self; 2] = [Self::User, Self::Operator];

    fn path(self, virtual_host: &str) -> String {
        let list = if self == Self::User { "policies" } else { "operator-policies" };
        format!("{list}/{}", encode(virtual_host))
    }

    fn policy_of(self, queue: &SourceQueue) -> Option<&str> {
        queue.policy(if self == Self::User { "policy" } else { "operator_policy" })
    }
}

/// Whether the queue has a limit as an argument, which no policy can raise.
pub(super) fn is_fixed(queue: &SourceQueue) -> bool {
    queue.is_quorum() && queue.argument(KEY).is_u64() && !is_unlimited(queue.argument(KEY))
}

/// Whether a policy, or RabbitMQ's default of 20, limits the deliveries of the queue.
pub(super) fn needs_lifting(queue: &SourceQueue) -> bool {
    let from_policy = queue.policy_value(KEY);

    // An argument replaces the default.
    let is_limited =
        if from_policy.is_null() { !queue.argument(KEY).is_i64() } else { !is_unlimited(from_policy) };

    queue.is_quorum() && is_limited
}

/// Whether an argument or a policy sets a negative limit. Unlike a lifted limit, that changes where a requeued message goes.
pub(super) fn is_switched_off(queue: &SourceQueue) -> bool {
    [queue.argument(KEY), queue.policy_value(KEY)]
        .iter()
        .any(|limit| limit.as_i64().is_some_and(i64::is_negative))
}

pub(super) fn is_override(name: &str) -> bool {
    name.starts_with(NAME_PREFIX)
}

/// Creates the overrides that the queues lack. RabbitMQ's statistics show their effect some seconds later.
///
/// An override that fails does not stop the others. Returns the first such error.
pub(super) async fn lift(api: &Api, virtual_host: &str, queues: &[&SourceQueue]) -> Result<(), Failure> {
    let mut result = Ok(());

    for layer in Layer::ALL {
        let path = layer.path(virtual_host);

        for (name, policy) in missing_overrides(layer, &api.list(&path).await?, queues) {
            result = result.and(api.put(&format!("{path}/{name}"), &policy).await);
        }
    }

    result
}

/// Deletes all overrides.
pub(super) async fn restore(api: &Api, virtual_host: &str) -> Result<(), Failure> {
    for layer in Layer::ALL {
        let path = layer.path(virtual_host);
        let policies = api.list(&path).await?;

        for name in policies.iter().map(|policy| text(&policy["name"])).filter(|name| is_override(name)) {
            api.delete(&format!("{path}/{}", encode(&name))).await?;
        }
    }

    Ok(())
}

/// Returns the overrides by name. `policies` are the existing ones of the layer.
pub(super) fn missing_overrides(
    layer: Layer,
    policies: &[Json],
    queues: &[&SourceQueue],
) -> BTreeMap<String, Json> {
    let by_name: BTreeMap<String, &Json> =
        policies.iter().map(|policy| (text(&policy["name"]), policy)).collect();
    let originals = by_name.iter().filter(|(name, _)| !is_override(name));
    let highest = originals.filter_map(|(_, policy)| policy["priority"].as_i64()).max().unwrap_or(0);

    let mut groups: BTreeMap<Option<&str>, Vec<String>> = BTreeMap::new();
    for queue in queues {
        groups.entry(layer.policy_of(queue)).or_default().push(escape(&queue.name));
    }

    let mut overrides = BTreeMap::new();
    for (original, names) in groups {
        let mut definition = match original.map(|name| (name, by_name.get(name))) {
            None => serde_json::Map::new(),
            Some((name, Some(policy))) if !is_override(name) => {
                policy["definition"].as_object().cloned().unwrap_or_default()
            }
            // The queues have an override, or their statistics name a policy that has just been deleted.
            Some(_) => continue,
        };
        // The override in the other layer replaces the default limit.
        if layer == Layer::Operator && !definition.contains_key(KEY) {
            continue;
        }
        definition.insert(KEY.to_owned(), LIFTED.into());

        for names in names.chunks(PATTERN_QUEUES_MAX) {
            let policy = json!({
                "pattern": format!("^({})$", names.join("|")),
                "apply-to": "queues",
                "priority": highest.saturating_add(1),
                "definition": definition,
            });
            overrides.insert(format!("{NAME_PREFIX}{}", fingerprint(&policy.to_string())), policy);
        }
    }

    overrides.retain(|name, _| !by_name.contains_key(name));
    overrides
}

fn is_unlimited(limit: &Json) -> bool {
    limit.is_i64() && limit.as_u64().is_none_or(|limit| limit >= LIFTED)
}

/// Returns a regular expression that matches only the name.
fn escape(name: &str) -> String {
    let mut pattern = String::new();
    for character in name.chars() {
        pattern.extend(r"\^$.|?*+()[]{}".contains(character).then_some('\\'));
        pattern.push(character);
    }

    pattern
}
