//! `quorate link describe`, and the text forms of a link that other commands also use.

use crate::commands::time;
use crate::output::failure::Failure;
use crate::output::{Column, Output, terminal};
use quorate_client::syntax::format_arguments;
use quorate_client::{Client, v1};

pub(super) const COLUMNS: &[Column<v1::Link>] = &[
    ("LINK", |link| link.name().to_owned()),
    ("KIND", |link| link.kind.clone()),
    ("SOURCE", |link| link.source.clone()),
    ("DESTINATION", |link| link.destination.clone()),
    ("MOVED", |link| link.moved.to_string()),
    ("STATE", state_text),
];

pub(super) async fn describe(client: &Client, key: &v1::LinkKey, output: Output) -> Result<(), Failure> {
    let link = client.describe_link(key).await?.link.unwrap_or_default();
    let unless_zero = |number: u64| (number > 0).then(|| number.to_string());

    let fields = [
        ("link", Some(link.name().to_owned())),
        ("kind", Some(link.kind.clone())),
        ("source", Some(link.source.clone())),
        ("destination", Some(link.destination.clone())),
        ("owner", Some(link.owner.clone())),
        ("state", Some(link.state().label().to_owned())),
        ("since", (link.state_since_ms > 0).then(|| time::format_seconds(link.state_since_ms))),
        ("reason", reason(&link)),
        ("node", unless_zero(link.node)),
        ("moved", Some(link.moved.to_string())),
        ("pending", Some(link.pending.to_string())),
        ("collected", unless_zero(link.collected)),
        ("discarded", unless_zero(link.discarded)),
        ("remaining", link.remaining.map(|count| count.to_string())),
    ];
    let mut lines: Vec<String> = fields
        .into_iter()
        .filter_map(|(label, value)| Some(format!("{label:<13}{}", value.filter(|text| !text.is_empty())?)))
        .collect();

    lines.push("\ndefinition".to_owned());
    lines.extend(format_arguments(&link.definition).iter().map(|item| format!("  {item}")));

    output.result(lines.join("\n"), &link)
}

/// Describes a link on the page of the queue that it consumes.
pub(crate) fn summary(link: &v1::Link) -> String {
    format!("{} {} to {}: {}", link.kind, link.name(), link.destination, state_text(link))
}

/// The state, with its reason if it has one.
fn state_text(link: &v1::Link) -> String {
    let state = link.state();

    match reason(link) {
        Some(reason) => format!("{}: {reason}", state.label()),
        None if link.discarded > 0 => {
            format!("{}: {} message(s) discarded, because no binding matched", state.label(), link.discarded)
        }
        None if link.collected > 0 => format!("{}: {} message(s) wait", state.label(), link.collected),
        None if state == v1::LinkState::Unspecified => "-".to_owned(),
        None => state.label().to_owned(),
    }
}

/// Why the link is blocked or paused. The text can come from a remote server, so it must not start a line of its own.
fn reason(link: &v1::Link) -> Option<String> {
    let text = link.error.as_ref().map_or(&link.pause_reason, |error| &error.message);

    (!text.is_empty()).then(|| terminal::escape_line(text))
}
