//! `quorate queue bind` and `unbind`. A binding routes those messages of a topic to a queue that match a routing key
//! filter and, optionally, headers.

use super::stream::or_stream;
use crate::commands::choices::{Choices, one_of};
use crate::commands::topology::topic::{add_forwarding, remove_forwarding};
use crate::output::Output;
use crate::output::failure::Failure;
use crate::output::message_text::parse_header;
use clap::{ArgGroup, Args};
use quorate_client::syntax::format_binding;
use quorate_client::{Client, Start, v1};
use quorate_node::{exchange_kind, typed_binding};
use quorate_topology::ExchangeKind;
use std::collections::BTreeSet;

// The condition of a binding to a queue or to a topic.
#[derive(Args, Debug)]
pub(in crate::commands::topology) struct ConditionArgs {
    /// Filter for routing keys [default: '#', or the empty key of an exchange without patterns].
    filter: Option<String>,
    /// How the filter is compared with a routing key.
    ///
    /// Without this option, the type of the topic decides.
    #[arg(long, value_name = "KIND", value_parser = one_of(FILTER_KINDS))]
    filter_kind: Option<v1::FilterKind>,
    #[command(flatten)]
    headers: HeaderArgs,
}

const FILTER_KINDS: Choices<v1::FilterKind> = &[
    ("pattern", v1::FilterKind::Pattern, "The words '*' and '#' are wildcards"),
    ("exact", v1::FilterKind::Exact, "The routing key must equal the filter"),
    ("all", v1::FilterKind::All, "Every routing key matches"),
];

impl ConditionArgs {
    /// The binding that an AMQP client would get, with the kind of filter and the headers that were given.
    pub(in crate::commands::topology) async fn binding(
        &self,
        client: &Client,
        topic: &str,
        queue: &str,
    ) -> Result<v1::Binding, Failure> {
        let kind = match self.filter_kind {
            Some(_) => ExchangeKind::Topic,
            None => exchange_kind(client.find_topic(topic).await?.as_ref()),
        };
        let arguments = self.headers.arguments.clone().unwrap_or_default();
        let mut binding = typed_binding(kind, topic, queue, self.filter.as_deref(), &arguments)
            .map_err(Failure::Refused)?;

        if let Some(kind) = self.filter_kind {
            binding.set_filter_kind(kind);
            binding.arguments.clone_from(&arguments);
        }
        if let Some(headers) = self.headers.to_proto() {
            binding.headers = Some(headers);
            binding.arguments = arguments;
        }
        Ok(binding)
    }
}

#[derive(Args, Debug)]
pub(crate) struct Binding {
    /// Name of the queue or stream.
    queue: String,
    /// Name of the topic.
    topic: String,
    #[command(flatten)]
    condition: ConditionArgs,
}

// The header filter of a binding to a queue or to a topic.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("any_header").multiple(true)))]
struct HeaderArgs {
    /// Also require this header; may be repeated up to 16 times.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header, group = "any_header")]
    headers: Vec<(String, String)>,
    /// Also require this AMQP header, such as a number.
    #[arg(long = "json-header", value_name = "NAME=JSON", value_parser = parse_header, group = "any_header")]
    json_headers: Vec<(String, String)>,
    /// Whether all headers must match, or any of them.
    #[arg(long = "match", default_value = "all", value_parser = one_of(RULES), requires = "any_header")]
    rule: v1::MatchRule,
    /// The arguments of an AMQP binding, as a JSON object.
    #[arg(long, value_name = "JSON")]
    arguments: Option<String>,
}

impl HeaderArgs {
    fn to_proto(&self) -> Option<v1::HeaderMatch> {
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
        let binding = self.condition.binding(client, &self.topic, &self.queue).await?;
        let result = add(client, &binding, start, output).await;

        let to_stream =
            async |topic: String| add_forwarding(client, binding.into_topic_binding(&topic), output).await;
        or_stream(client, &self.queue, result, to_stream).await
    }

    pub(super) async fn remove(&self, client: &Client, output: Output) -> Result<(), Failure> {
        let binding = self.condition.binding(client, &self.topic, &self.queue).await?;
        let removed = client.remove_binding(binding.clone()).await;
        let result = removed.map_err(Failure::from).and_then(|()| report("removed", &binding, output));

        let from_stream =
            async |topic: String| remove_forwarding(client, binding.into_topic_binding(&topic), output).await;
        or_stream(client, &self.queue, result, from_stream).await
    }
}

async fn add(client: &Client, binding: &v1::Binding, start: Start, output: Output) -> Result<(), Failure> {
    // If the queue cannot be described, the binding itself reports why.
    let existing = client.describe_queue(&binding.queue).await.unwrap_or_default().bindings;
    let exists = existing
        .iter()
        .any(|other| other.topic == binding.topic && format_binding(other) == format_binding(binding));

    client.add_binding(binding.clone(), start).await?;

    if exists && start != Start::Latest {
        output.note("--start does not apply to an existing binding; use `quorate queue seek`");
    }
    report(if exists { "kept the existing" } else { "added" }, binding, output)
}

/// Prints a binding. `verb` says what happened to it.
fn report(verb: &str, binding: &v1::Binding, output: Output) -> Result<(), Failure> {
    let text = format!("{verb} binding {} {} -> {}", binding.topic, format_binding(binding), binding.queue);
    output.result(text, binding)
}
