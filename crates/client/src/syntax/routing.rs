//! Formats the conditions under which a binding routes a message to a subscription: its subject filter and its headers.

use quorate_wire::v1;

/// Formats a subject filter, followed by its kind unless it is a pattern: `orders.*`, `eu (exact)` or `"" (all)`.
pub fn format_filter(filter: &str, kind: v1::FilterKind) -> String {
    let text = if filter.is_empty() { "\"\"" } else { filter };

    match kind {
        v1::FilterKind::Unspecified if filter.is_empty() => "#".to_owned(),
        v1::FilterKind::Unspecified | v1::FilterKind::Pattern => text.to_owned(),
        v1::FilterKind::Exact => format!("{text} (exact)"),
        v1::FilterKind::All => format!("{text} (all)"),
    }
}

/// Formats the subject filter and the required headers of a binding, such as `*.paid with all of tier=gold`.
pub fn format_binding(binding: &v1::Binding) -> String {
    let condition =
        with_headers(format_filter(&binding.filter, binding.filter_kind()), binding.headers.as_ref());

    with_arguments(condition, &binding.arguments)
}

/// Like [`format_binding`], for a binding between topics.
pub fn format_topic_binding(binding: &v1::TopicBinding) -> String {
    let condition =
        with_headers(format_filter(&binding.filter, binding.filter_kind()), binding.headers.as_ref());

    with_arguments(condition, &binding.arguments)
}

fn with_arguments(condition: String, arguments: &str) -> String {
    if arguments.is_empty() { condition } else { format!("{condition} (arguments {arguments})") }
}

fn with_headers(filter: String, required: Option<&v1::HeaderMatch>) -> String {
    let Some(required) = required else { return filter };

    let rule = if required.rule() == v1::MatchRule::Any { "any" } else { "all" };
    let strings =
        required.headers.iter().map(|header| format!("{}={}", header.name, header.value.escape_ascii()));
    let others = required
        .json_headers
        .iter()
        .map(|header| format!("{}:={}", header.name, header.value.escape_ascii()));

    let headers: Vec<String> = strings.chain(others).chain(required.names.iter().cloned()).collect();
    format!("{filter} with {rule} of {}", headers.join(" "))
}
