//! Formats the conditions under which a binding routes a message to a subscription: its subject filter and its headers.

use quorate_wire::v1;

/// Formats the subject filter and the required headers of a binding, such as `*.paid with all of tier=gold`.
pub fn format_binding(binding: &v1::Binding) -> String {
    let Some(required) = &binding.headers else { return binding.filter.clone() };
    let rule = if required.rule() == v1::MatchRule::Any { "any" } else { "all" };
    let header = |header: &v1::Header| format!("{}={}", header.name, header.value.escape_ascii());
    let headers: Vec<String> = required.headers.iter().map(header).collect();
    format!("{} with {rule} of {}", binding.filter, headers.join(" "))
}
