//! The arguments and output of bindings. A binding routes those messages of a topic to a subscription that match a
//! subject filter and, optionally, headers.

use crate::message_text::parse_header;
use clap::{Args, ValueEnum};
use quorate_client::{Headers, v1};
use serde_json::{Value, json};
use std::borrow::Cow;

/// The filter that matches every subject.
pub(in crate::commands) const MATCH_ALL: &str = "#";

#[derive(Args, Debug)]
pub(crate) struct Binding {
    /// Name of the subscription.
    pub(super) subscription: String,
    /// Name of the topic.
    pub(super) topic: String,
    /// Subject filter.
    #[arg(default_value = MATCH_ALL)]
    pub(super) filter: String,
    /// Also require this header; may be repeated up to 16 times.
    ///
    /// Header filters add latency, because the leader has to read each message.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Whether all headers must match, or any of them.
    #[arg(long = "match", value_enum, default_value_t = Rule::All, requires = "headers")]
    rule: Rule,
}

/// Whether a message must have all or any of the binding's headers.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Rule {
    /// All headers must match.
    All,
    /// At least one header must match.
    Any,
}

impl Binding {
    pub(super) fn headers(&self) -> Option<Headers> {
        let pairs = self.headers.clone();
        (!pairs.is_empty()).then(|| match self.rule {
            Rule::All => Headers::all(pairs),
            Rule::Any => Headers::any(pairs),
        })
    }

    /// Formats the subject filter and the required headers.
    pub(super) fn text(&self) -> String {
        let headers: Vec<String> =
            self.headers.iter().map(|(name, value)| format!("{name}={value}")).collect();
        match headers.as_slice() {
            [] => self.filter.clone(),
            _ => format!("{} with {} of {}", self.filter, rule_name(self.rule), headers.join(" ")),
        }
    }

    pub(super) fn document(&self) -> Value {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), Cow::from(value)));
        document((&self.topic, &self.subscription, &self.filter), self.rule, headers)
    }
}

fn rule_name(rule: Rule) -> &'static str {
    match rule {
        Rule::All => "all",
        Rule::Any => "any",
    }
}

fn document<'a>(
    (topic, subscription, filter): (&str, &str, &str),
    rule: Rule,
    headers: impl Iterator<Item = (&'a str, Cow<'a, str>)>,
) -> Value {
    let headers: Vec<Value> = headers.map(|(name, value)| json!({ "name": name, "value": value })).collect();
    let mut document = json!({ "topic": topic, "subscription": subscription, "filter": filter });
    if !headers.is_empty() {
        document["headers"] = json!({ "match": rule_name(rule), "headers": headers });
    }
    document
}

fn rule_of(binding: &v1::Binding) -> Rule {
    match binding.headers.as_ref().map(v1::HeaderMatch::rule) {
        Some(v1::MatchRule::Any) => Rule::Any,
        Some(v1::MatchRule::All | v1::MatchRule::Unspecified) | None => Rule::All,
    }
}

fn headers_of(binding: &v1::Binding) -> impl Iterator<Item = &v1::Header> {
    binding.headers.iter().flat_map(|header_match| &header_match.headers)
}

/// Returns the bindings as a JSON array.
pub(in crate::commands) fn bindings_document(bindings: &[v1::Binding]) -> Value {
    let to_document = |b: &v1::Binding| {
        let headers = headers_of(b).map(|h| (h.name.as_str(), String::from_utf8_lossy(&h.value)));
        document((&b.topic, &b.subscription, &b.filter), rule_of(b), headers)
    };
    bindings.iter().map(to_document).collect()
}
