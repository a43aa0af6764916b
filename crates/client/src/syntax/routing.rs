//! Formats the conditions under which a binding routes a message to a queue: its filter for routing keys, and its headers.

use quorate_types::Filter;
use quorate_types::mqtt::{self, TopicFilter, TopicPath};
use quorate_wire::v1;

/// Formats a filter, followed by its kind unless it is a pattern: `orders.*`, `eu (exact)` or `all messages`.
pub fn format_filter(filter: &str, kind: v1::FilterKind) -> String {
    let text = if filter.is_empty() { "\"\"" } else { filter };

    match kind {
        v1::FilterKind::Unspecified if filter.is_empty() => "#".to_owned(),
        v1::FilterKind::Unspecified | v1::FilterKind::Pattern => text.to_owned(),
        v1::FilterKind::Exact => format!("{text} (exact)"),
        v1::FilterKind::All if filter.is_empty() => "all messages".to_owned(),
        v1::FilterKind::All => format!("{text} (all)"),
    }
}

/// Formats the filter and the required headers of a binding, such as `*.paid with all of tier=gold`. The binding of a headers
/// exchange has no filter: `format=pdf and size=a4`.
pub fn format_binding(binding: &v1::Binding) -> String {
    let condition = with_headers(&binding.filter, binding.filter_kind(), binding.headers.as_ref());

    with_arguments(condition, &binding.arguments)
}

/// Like [`format_binding`], for a binding between topics.
pub fn format_topic_binding(binding: &v1::TopicBinding) -> String {
    format_binding(&binding.condition())
}

fn with_arguments(condition: String, arguments: &str) -> String {
    if matches!(arguments, "" | "{}") { condition } else { format!("{condition} (arguments {arguments})") }
}

fn with_headers(filter: &str, kind: v1::FilterKind, required: Option<&v1::HeaderMatch>) -> String {
    let Some(required) = required else { return format_filter(filter, kind) };

    let is_any = required.rule() == v1::MatchRule::Any;
    let strings =
        required.headers.iter().map(|header| format!("{}={}", header.name, header.value.escape_ascii()));
    let others = required
        .json_headers
        .iter()
        .map(|header| format!("{}:={}", header.name, header.value.escape_ascii()));

    let headers: Vec<String> = strings.chain(others).chain(required.names.iter().cloned()).collect();
    if headers.is_empty() {
        return if is_any { "no message".to_owned() } else { format_filter(filter, kind) };
    }
    if filter.is_empty() && kind == v1::FilterKind::All {
        return headers.join(if is_any { " or " } else { " and " });
    }

    let rule = if is_any { "any" } else { "all" };
    format!("{} with {rule} of {}", format_filter(filter, kind), headers.join(" "))
}

/// Where a client publishes to: `TOPIC`, `TOPIC:ROUTING_KEY`, or the name of the queue for the default exchange. For an MQTT client, it is the
/// topic name.
pub fn format_address(address: &v1::PublishAddress, protocol: &str) -> String {
    if protocol == "mqtt"
        && let Some(name) = TopicPath::of_routing_key(&address.routing_key)
    {
        return name.to_string();
    }

    match (address.topic.as_str(), address.routing_key.as_str()) {
        (name, "") | (quorate_types::DEFAULT_EXCHANGE, name) => name.to_owned(),
        (topic, routing_key) => format!("{topic}:{routing_key}"),
    }
}

/// A routing key in quotes. In the topic of MQTT, its topic name follows if that differs.
pub fn format_routing_key(topic: &str, routing_key: &str) -> String {
    match TopicPath::of_routing_key(routing_key)
        .filter(|name| topic == mqtt::TOPIC && name.as_str() != routing_key)
    {
        Some(name) => format!("{routing_key:?} ({name} in MQTT)"),
        None => format!("{routing_key:?}"),
    }
}

/// The routing key that a person means. In the topic of MQTT, a text with `/` is a topic name.
pub fn parse_routing_key(topic: &str, text: &str) -> String {
    match TopicPath::parse(text) {
        Ok(name) if topic == mqtt::TOPIC && text.contains('/') => name.routing_key().to_string(),
        _ => text.to_owned(),
    }
}

/// The pattern for routing keys that a person means. In the topic of MQTT, a text with `/` or `+` is a topic filter.
///
/// # Errors
/// An explanation, if the text is invalid or has the wildcards of another system.
pub fn parse_key_filter(topic: &str, text: &str) -> Result<String, String> {
    let filter = if topic == mqtt::TOPIC && text.contains(['/', '+']) {
        TopicFilter::parse(text).map_err(|error| format!("invalid MQTT filter {text:?}: {error}"))?.binding()
    } else {
        Filter::parse(text).map_err(|error| error.to_string())?
    };

    Ok(filter.as_str().to_owned())
}
