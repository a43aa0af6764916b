//! `quorate subscription bind` and `unbind`, and the JSON output of bindings. A binding routes those messages of a topic
//! to a subscription that match a subject filter and, optionally, headers.

use crate::commands::choices::{Choices, one_of, word_for};
use crate::failure::Failure;
use crate::message_text::parse_header;
use crate::output::Output;
use clap::Args;
use quorate_client::{Client, Headers, Start, v1};
use serde_json::{Value, json};

/// The filter that matches every subject.
pub(in crate::commands) const MATCH_ALL: &str = "#";

#[derive(Args, Debug)]
pub(crate) struct Binding {
    /// Name of the subscription.
    subscription: String,
    /// Name of the topic.
    topic: String,
    /// Subject filter.
    #[arg(default_value = MATCH_ALL)]
    filter: String,
    /// Also require this header; may be repeated up to 16 times.
    ///
    /// Header filters add latency, because the leader has to read each message.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Whether all headers must match, or any of them.
    #[arg(long = "match", default_value = "all", value_parser = one_of(RULES), requires = "headers")]
    rule: v1::MatchRule,
}

const RULES: Choices<v1::MatchRule> = &[
    ("all", v1::MatchRule::All, "All headers must match"),
    ("any", v1::MatchRule::Any, "At least one header must match"),
];

impl Binding {
    pub(super) async fn add(&self, client: &Client, start: Start, output: Output) -> Result<(), Failure> {
        let Self { subscription, topic, filter, .. } = self;
        match self.headers() {
            None => client.bind_from(topic, subscription, filter, start).await?,
            Some(headers) => client.bind_headers(topic, subscription, (filter, &headers), start).await?,
        }
        self.report("added", output)
    }

    pub(super) async fn remove(&self, client: &Client, output: Output) -> Result<(), Failure> {
        let Self { subscription, topic, filter, .. } = self;
        match self.headers() {
            None => client.unbind(topic, subscription, filter).await?,
            Some(headers) => client.unbind_headers(topic, subscription, (filter, &headers)).await?,
        }
        self.report("removed", output)
    }

    fn headers(&self) -> Option<Headers> {
        let pairs = self.headers.clone();
        (!pairs.is_empty()).then(|| match self.rule {
            v1::MatchRule::Any => Headers::any(pairs),
            _ => Headers::all(pairs),
        })
    }

    /// Prints the binding. `verb` is "added" or "removed".
    fn report(&self, verb: &str, output: Output) -> Result<(), Failure> {
        let Self { subscription, topic, filter, headers, rule } = self;
        let mut text = format!("{verb} binding {topic} {filter}");
        if !headers.is_empty() {
            let pairs: Vec<String> = headers.iter().map(|(name, value)| format!("{name}={value}")).collect();
            text += &format!(" with {} of {}", word_for(RULES, *rule), pairs.join(" "));
        }
        let document = document((topic, subscription, filter), *rule, headers);
        output.result(format!("{text} -> {subscription}"), &document)
    }
}

/// Returns the bindings of a topic or subscription as a JSON array.
pub(in crate::commands) fn bindings_document(bindings: &[v1::Binding]) -> Value {
    let pair = |h: &v1::Header| (h.name.clone(), String::from_utf8_lossy(&h.value).into_owned());
    let to_document = |b: &v1::Binding| {
        let required = b.headers.clone().unwrap_or_default();
        let headers: Vec<_> = required.headers.iter().map(pair).collect();
        document((&b.topic, &b.subscription, &b.filter), required.rule(), &headers)
    };
    bindings.iter().map(to_document).collect()
}

fn document(names: (&str, &str, &str), rule: v1::MatchRule, headers: &[(String, String)]) -> Value {
    let (topic, subscription, filter) = names;
    let mut document = json!({ "topic": topic, "subscription": subscription, "filter": filter });
    if !headers.is_empty() {
        let headers: Value =
            headers.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
        document["headers"] = json!({ "match": word_for(RULES, rule), "headers": headers });
    }
    document
}
