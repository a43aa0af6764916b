//! `quorate queue bind` and `unbind`, and the JSON output of bindings. A binding routes those messages of a topic
//! to a queue that match a subject filter and, optionally, headers.

use crate::commands::choices::{Choices, one_of, word_for};
use clap::{ArgGroup, Args};
use quorate_amqp::topology::ExchangeKind;
use quorate_cli_core::output::Output;
use quorate_cli_core::output::failure::Failure;
use quorate_cli_core::output::message_text::parse_header;
use quorate_client::syntax::format_binding;
use quorate_client::{Client, Start, v1};
use quorate_types::FilterKind;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The filter that matches every routing key.
pub(in crate::commands) const MATCH_ALL: &str = "#";

// The subject filter of a binding to a queue or to a topic.
#[derive(Args, Debug)]
pub(in crate::commands) struct FilterArgs {
    /// Filter for routing keys.
    #[arg(default_value = MATCH_ALL)]
    pub(in crate::commands) filter: String,
    /// How the filter is compared with a routing key.
    ///
    /// Without this option the filter is a pattern, in which '*' and '#' must be whole words. For an AMQP exchange, its type
    /// decides.
    #[arg(long, value_name = "KIND", value_parser = one_of(FILTER_KINDS))]
    filter_kind: Option<v1::FilterKind>,
}

const FILTER_KINDS: Choices<v1::FilterKind> = &[
    ("pattern", v1::FilterKind::Pattern, "The words '*' and '#' are wildcards"),
    ("exact", v1::FilterKind::Exact, "The routing key must equal the filter"),
    ("all", v1::FilterKind::All, "Every routing key matches"),
];

impl FilterArgs {
    /// The kind that was given, or else the kind that an AMQP client would get for a binding from `topic`.
    pub(in crate::commands) async fn kind(&self, client: &Client, topic: &str) -> v1::FilterKind {
        if let Some(kind) = self.filter_kind {
            return kind;
        }

        // If the topic cannot be described, the binding itself reports why.
        let config =
            client.describe_topic(topic).await.ok().and_then(|description| description.topic?.config);
        let annotations = config.unwrap_or_default().annotations.into_iter().collect();

        match ExchangeKind::of(&annotations).filter_kind() {
            FilterKind::Exact if self.filter != MATCH_ALL => v1::FilterKind::Exact,
            FilterKind::All => v1::FilterKind::All,
            FilterKind::Exact | FilterKind::Pattern => v1::FilterKind::default(),
        }
    }
}

/// The word for a kind of filter in JSON output.
pub(in crate::commands) fn filter_kind_word(kind: v1::FilterKind) -> &'static str {
    word_for(FILTER_KINDS, kind)
}

#[derive(Args, Debug)]
pub(crate) struct Binding {
    /// Name of the queue.
    queue: String,
    /// Name of the topic.
    topic: String,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    headers: HeaderArgs,
}

// The header filter of a binding to a queue or to a topic.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("any_header").multiple(true)))]
pub(in crate::commands) struct HeaderArgs {
    /// Also require this header; may be repeated up to 16 times.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header, group = "any_header")]
    headers: Vec<(String, String)>,
    /// Also require this AMQP header, such as a number.
    #[arg(long = "json-header", value_name = "NAME=JSON", value_parser = parse_header, group = "any_header")]
    json_headers: Vec<(String, String)>,
    /// Whether all headers must match, or any of them.
    #[arg(long = "match", default_value = "all", value_parser = one_of(RULES), requires = "any_header")]
    rule: v1::MatchRule,
    /// The arguments of an AMQP binding, as `describe` shows them.
    #[arg(long, value_name = "JSON")]
    pub(crate) arguments: Option<String>,
}

impl HeaderArgs {
    pub(in crate::commands) fn to_proto(&self) -> Option<v1::HeaderMatch> {
        let is_empty = self.headers.is_empty() && self.json_headers.is_empty();

        (!is_empty).then(|| v1::HeaderMatch {
            rule: self.rule.into(),
            headers: sorted(&self.headers),
            json_headers: sorted(&self.json_headers),
            names: Vec::new(),
        })
    }
}

/// The cluster lists headers in this order too.
fn sorted(headers: &[(String, String)]) -> Vec<v1::Header> {
    let headers = BTreeSet::from_iter(headers).into_iter();
    headers.map(|(name, value)| v1::Header { name: name.clone(), value: value.clone().into() }).collect()
}

const RULES: Choices<v1::MatchRule> = &[
    ("all", v1::MatchRule::All, "All headers must match"),
    ("any", v1::MatchRule::Any, "At least one header must match"),
];

impl Binding {
    pub(super) async fn add(&self, client: &Client, start: Start, output: Output) -> Result<(), Failure> {
        let binding = self.to_proto(client).await;
        // If the queue cannot be described, the binding itself reports why.
        let existing = client.describe_queue(&self.queue).await.unwrap_or_default().bindings;
        let exists = existing
            .iter()
            .any(|other| other.topic == binding.topic && format_binding(other) == format_binding(&binding));

        client.add_binding(binding.clone(), start).await?;

        if exists && start != Start::Latest {
            output.note("--start does not apply to an existing binding; use `quorate queue seek`");
        }
        report(if exists { "kept the existing" } else { "added" }, &binding, output)
    }

    pub(super) async fn remove(&self, client: &Client, output: Output) -> Result<(), Failure> {
        let binding = self.to_proto(client).await;
        client.remove_binding(binding.clone()).await?;
        report("removed", &binding, output)
    }

    async fn to_proto(&self, client: &Client) -> v1::Binding {
        v1::Binding {
            topic: self.topic.clone(),
            queue: self.queue.clone(),
            filter: self.filter.filter.clone(),
            filter_kind: self.filter.kind(client, &self.topic).await.into(),
            headers: self.headers.to_proto(),
            arguments: self.headers.arguments.clone().unwrap_or_default(),
        }
    }
}

/// Prints a binding. `verb` says what happened to it.
fn report(verb: &str, binding: &v1::Binding, output: Output) -> Result<(), Failure> {
    let text = format!("{verb} binding {} {} -> {}", binding.topic, format_binding(binding), binding.queue);
    output.result(text, &document(binding))
}

/// Returns the bindings of a topic or queue as a JSON array.
pub(in crate::commands) fn bindings_document(bindings: &[v1::Binding]) -> Value {
    bindings.iter().map(document).collect()
}

fn document(binding: &v1::Binding) -> Value {
    let document = json!({
        "topic": binding.topic,
        "queue": binding.queue,
        "filter": binding.filter,
        "filter_kind": filter_kind_word(binding.filter_kind()),
    });

    with_headers(document, binding.headers.as_ref())
}

/// Adds a header filter to the JSON form of its binding.
pub(in crate::commands) fn with_headers(mut document: Value, required: Option<&v1::HeaderMatch>) -> Value {
    let Some(required) = required else { return document };

    let strings =
        required.headers.iter().map(|header| (&header.name, String::from_utf8_lossy(&header.value).into()));
    let others = required
        .json_headers
        .iter()
        .map(|header| (&header.name, serde_json::from_slice(&header.value).unwrap_or_default()));
    let names = required.names.iter().map(|name| (name, Value::Null));
    let headers: Value = strings
        .chain(others)
        .chain(names)
        .map(|(name, value)| json!({ "name": name, "value": value }))
        .collect();

    document["headers"] = json!({ "match": word_for(RULES, required.rule()), "headers": headers });
    document
}
