//! Removes the names of topics and queues for which the caller has no permission from responses.
//!
//! A list omits these objects. Where a permitted object refers to one, the name becomes [`HIDDEN_NAME`] instead. Omitting a
//! binding or a route would tell the caller that messages go nowhere.

use quorate_auth::{Caller, VisibleNames};
use quorate_topology::{Arguments, ValueKind, exchange_name, table};
use quorate_types::{DEFAULT_EXCHANGE, HIDDEN_NAME, Refusal};
use quorate_wire::v1;
use serde_json::Value as Json;

/// A part of a response that can name other topics or queues.
pub trait HideNames {
    /// Replaces each name that is not visible.
    fn hide_names(&mut self, visible: &VisibleNames);
}

/// Returns the response as the caller may see it.
///
/// # Errors
/// `UNAUTHENTICATED` if the caller's credentials are no longer valid.
pub(crate) fn as_seen_by<T: HideNames>(mut response: T, caller: &Caller, vhost: &str) -> Result<T, Refusal> {
    response.hide_names(&VisibleNames::new(caller, caller.grants()?, vhost));
    Ok(response)
}

/// Replaces a name that is not visible, and returns whether it did.
fn hide(name: &mut String, visible: &VisibleNames) -> bool {
    // The default exchange has the same name in every virtual host.
    let is_hidden = !name.is_empty() && name != DEFAULT_EXCHANGE && !visible.contains(name);
    if is_hidden {
        HIDDEN_NAME.clone_into(name);
    }

    is_hidden
}

impl HideNames for String {
    fn hide_names(&mut self, visible: &VisibleNames) {
        hide(self, visible);
    }
}

impl<T: HideNames> HideNames for Vec<T> {
    fn hide_names(&mut self, visible: &VisibleNames) {
        self.iter_mut().for_each(|item| item.hide_names(visible));
    }
}

impl<T: HideNames> HideNames for Option<T> {
    fn hide_names(&mut self, visible: &VisibleNames) {
        if let Some(item) = self {
            item.hide_names(visible);
        }
    }
}

impl HideNames for v1::DescribeTopicResponse {
    fn hide_names(&mut self, visible: &VisibleNames) {
        self.topic.hide_names(visible);
        self.bindings.hide_names(visible);

        for binding in &mut self.topic_bindings {
            if hide(&mut binding.from, visible) || hide(&mut binding.to, visible) {
                HIDDEN_NAME.clone_into(&mut binding.filter);
                binding.headers = None;
            }
        }
    }
}

impl HideNames for v1::Queue {
    fn hide_names(&mut self, visible: &VisibleNames) {
        self.declaration.hide_names(visible);
        self.bindings.hide_names(visible);

        for backfill in &mut self.backfills {
            backfill.topic.hide_names(visible);
        }
    }
}

impl HideNames for v1::Binding {
    fn hide_names(&mut self, visible: &VisibleNames) {
        self.topic.hide_names(visible);

        // A filter belongs to its queue, and often repeats that name.
        if hide(&mut self.queue, visible) {
            HIDDEN_NAME.clone_into(&mut self.filter);
            self.headers = None;
        }
    }
}

impl HideNames for v1::Topic {
    fn hide_names(&mut self, visible: &VisibleNames) {
        self.declaration.hide_names(visible);
    }
}

impl HideNames for v1::Declaration {
    fn hide_names(&mut self, visible: &VisibleNames) {
        let exchanges =
            [&self.settings, &self.policy_settings].map(|map| map.get(table::DEAD_LETTER_EXCHANGE.key));
        let routes_by_name = exchanges == [None; 2]
            || exchanges.into_iter().flatten().any(|name| exchange_name(name).is_empty());

        for (key, value) in self.settings.iter_mut().chain(&mut self.policy_settings) {
            if holds_name(key, routes_by_name) {
                value.hide_names(visible);
            }
        }
    }
}

/// Whether the value of a setting names an object. The default exchange routes by the name of a queue.
fn holds_name(key: &str, routes_by_name: bool) -> bool {
    table::ALL.iter().any(|setting| {
        setting.key == key
            && (setting.kind == ValueKind::Topic || (setting.kind == ValueKind::RoutingKey && routes_by_name))
    })
}

/// JSON that contains the arguments or the policy of an AMQP queue or exchange.
impl HideNames for Json {
    fn hide_names(&mut self, visible: &VisibleNames) {
        if let Self::Object(fields) = self {
            fields.hide_names(visible);
        }
    }
}

impl HideNames for Arguments {
    fn hide_names(&mut self, visible: &VisibleNames) {
        let exchange = self.get("x-dead-letter-exchange").or(self.get("dead-letter-exchange"));
        let routes_by_name =
            exchange.and_then(Json::as_str).is_none_or(|name| exchange_name(name).is_empty());

        for (key, value) in self {
            match value {
                Json::String(name) if holds_name(key.trim_start_matches("x-"), routes_by_name) => {
                    name.hide_names(visible)
                }
                nested => nested.hide_names(visible),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_topology::Declaration;
    use quorate_topology::Family;
    use quorate_topology::Settings;
    use serde_json::json;

    #[test]
    fn settings_and_policies_name_no_hidden_object() {
        let mut declaration = Declaration::new(
            &Settings::new().dead_letter_exchange("").dead_letter_routing_key("secret").max_length(7),
        );
        declaration.policies.definition =
            Settings::new().alternate_exchange("secret").dead_letter_exchange("secret");
        let mut proto = v1::Declaration::from(&declaration);
        let mut json = json!({ "arguments": declaration.arguments(Family::Queue), "policy": declaration.policies.definition.to_json() });

        proto.hide_names(&VisibleNames::new(&Caller::Unrestricted, Vec::new(), "/"));
        json.hide_names(&VisibleNames::new(&Caller::Unrestricted, Vec::new(), "/"));

        for shown in [format!("{proto:?}"), json.to_string()] {
            assert!(!shown.contains("secret") && shown.contains('7'), "{shown}");
        }
    }
}
