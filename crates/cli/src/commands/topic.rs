//! `quorate topic`: creates, describes, configures, binds and deletes topics, and cancels scheduled messages.

use super::annotations::{AnnotationArgs, format_annotations, policies_cell};
use super::choices::{Choices, one_of, word_for};
use super::configure::{Confirmation, nothing_to_change, suggest_yes};
use super::declaration::{ExchangeDeclarationArgs, mixed_with_settings};
use super::inspect::{self, TraceArgs};
use super::queue::binding::{ConditionArgs, bindings_document, filter_kind_word, with_headers};
use super::setting_args::SettingArgs;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted};
use clap::{Args, Subcommand};
use quorate_client::syntax::{self, format_rounded_size};
use quorate_client::{Client, TopicContents, TopicSettings, v1};
use serde_json::{Value, json};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  quorate exchange create events --type fanout                an exchange, as AMQP declares it
  quorate topic create orders
  quorate topic create audit --retention-age 7d --retention-bytes 10GB
  quorate topic create prices --compact                       keep the newest price of each key
  quorate topic create payments --message-id-window 2m        store each message id only once
  quorate topic list --output json
  quorate topic configure audit --retention-age 30d --retention-bytes none
  quorate topic trace orders 1000
  quorate topic create clicks --vhost shop --spread       on all shards of the virtual host, by key
  quorate topic create incoming --alternate-topic audit       send unmatched messages to audit
  quorate topic bind orders audit '*.paid'                    also send paid orders to audit
  quorate topic unbind orders audit '*.paid'";

/// `describe` waits this long to learn which queues are paused. That is enough for an election.
const PAUSED_LIST_TIMEOUT: Duration = Duration::from_secs(3);

const ROUTINGS: Choices<v1::Routing> = &[
    ("filters", v1::Routing::Filters, "To each queue that has a matching binding"),
    ("name", v1::Routing::Name, "To the queue whose name equals the routing key"),
    ("hash", v1::Routing::Hash, "To one binding, which a hash of the routing key selects"),
];

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum TopicCommand {
    /// Create a topic.
    ///
    /// Does nothing if the topic already exists with the same settings. For an AMQP exchange, give --type.
    #[command(alias = "declare")]
    Create {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        settings: Settings,
        /// Spread the topic over all shards of its virtual host, by key.
        #[arg(long)]
        spread: bool,
        /// Where the topic sends a message; cannot be changed later.
        #[arg(long, default_value = "filters", value_parser = one_of(ROUTINGS))]
        routing: v1::Routing,
        /// The part of a message that --routing hash uses.
        ///
        /// One of routing key (the default), header:NAME, message_id, correlation_id and timestamp.
        #[arg(long, value_name = "PART")]
        hash_input: Option<String>,
        #[command(flatten)]
        declaration: ExchangeDeclarationArgs,
    },
    /// List the topics of the virtual host.
    List {
        /// List only topics whose name contains this text.
        #[arg(long, value_name = "TEXT")]
        contains: Option<String>,
    },
    /// Show a topic and its bindings.
    Describe {
        /// Name of the topic.
        topic: String,
    },
    /// Change the given settings of a topic, and keep all others.
    Configure {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Show the state of one message in each queue.
    Trace(TraceArgs),
    /// Forward matching messages to another topic.
    ///
    /// Applies to messages that are published from now on. Payloads are not copied.
    Bind(TopicBinding),
    /// Remove a binding between topics; forwarded messages stay.
    Unbind(TopicBinding),
    /// Delete a topic with its bindings and retained messages.
    ///
    /// Messages that already wait in queues stay there.
    Delete {
        /// Name of the topic.
        topic: String,
        /// Delete the topic only if it has no bindings.
        #[arg(long)]
        if_unused: bool,
        /// Delete the topic even if it has retained or delayed messages.
        #[arg(long)]
        yes: bool,
    },
    /// Cancel a scheduled message that has not been delivered yet.
    Cancel {
        /// Name of the topic.
        topic: String,
        /// Offset of the message, as printed by `publish`.
        ///
        /// Requires --shard if the topic is spread over several shards.
        offset: u64,
    },
}

/// The settings that can be changed after creation.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct Settings {
    #[command(flatten)]
    values: SettingArgs<TopicSettings>,
    #[command(flatten)]
    annotations: AnnotationArgs,
}

impl From<Settings> for TopicSettings {
    fn from(args: Settings) -> Self {
        let SettingArgs(mut settings) = args.values;
        args.annotations.apply(&mut settings, Self::annotation);
        settings
    }
}

#[derive(Args, Debug)]
pub(crate) struct TopicBinding {
    /// Topic that forwards the messages.
    from: String,
    /// Topic that receives the messages.
    to: String,
    #[command(flatten)]
    condition: ConditionArgs,
}

impl TopicBinding {
    async fn to_proto(&self, client: &Client) -> Result<v1::TopicBinding, Failure> {
        Ok(self.condition.binding(client, &self.from, "").await?.into_topic_binding(&self.to))
    }
}

pub(super) async fn add_forwarding(
    client: &Client,
    binding: v1::TopicBinding,
    output: Output,
) -> Result<(), Failure> {
    let existing = client.describe_topic(&binding.from).await.unwrap_or_default().topic_bindings;
    let exists = existing.iter().any(|other| format_forwarding(other) == format_forwarding(&binding));

    client.add_topic_binding(binding.clone()).await?;
    report_forwarding(if exists { "kept the existing" } else { "added" }, &binding, output)
}

pub(super) async fn remove_forwarding(
    client: &Client,
    binding: v1::TopicBinding,
    output: Output,
) -> Result<(), Failure> {
    client.remove_topic_binding(binding.clone()).await?;
    report_forwarding("removed", &binding, output)
}

pub(super) fn forwarding_document(binding: &v1::TopicBinding) -> Value {
    let document = json!({
        "from": binding.from,
        "to": binding.to,
        "filter": binding.filter,
        "filter_kind": filter_kind_word(binding.filter_kind()),
    });
    with_headers(document, binding.headers.as_ref())
}

/// Formats the filter and the destination of a binding between topics.
fn format_forwarding(binding: &v1::TopicBinding) -> String {
    format!("{} -> topic {}", syntax::format_topic_binding(binding), binding.to)
}

/// Prints a binding between topics. `verb` says what happened to it.
fn report_forwarding(verb: &str, binding: &v1::TopicBinding, output: Output) -> Result<(), Failure> {
    let text = format!("{verb} binding {} {}", binding.from, format_forwarding(binding));
    output.result(text, &forwarding_document(binding))
}

pub(crate) async fn run(command: TopicCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    // Wrong usage is reported even if no node is reachable.
    if matches!(&command, TopicCommand::Configure { settings, .. } if *settings == Settings::default()) {
        return Err(nothing_to_change("topic"));
    }
    let client = args.connect().await?;
    match command {
        TopicCommand::Create { topic, settings, spread, routing, hash_input, declaration }
            if declaration.is_given() =>
        {
            if settings != Settings::default()
                || spread
                || routing != v1::Routing::Filters
                || hash_input.is_some()
            {
                return Err(mixed_with_settings());
            }
            declaration.declare(&client, &topic, output).await
        }
        TopicCommand::Create { topic, settings, spread, routing, hash_input, .. } => {
            let config = v1::TopicConfig {
                spread_by_key: spread,
                routing: routing.into(),
                hash_input: hash_input.unwrap_or_default(),
                ..TopicSettings::from(settings).into()
            };
            client.create_topic(&topic, config).await?;
            output.result(format!("topic {topic} is ready"), &json!({ "topic": topic }))
        }
        TopicCommand::List { contains } => {
            output.list(&client.topics_containing(&contains.unwrap_or_default()).await?, COLUMNS, document)
        }
        TopicCommand::Describe { topic } => describe(&client, &topic, output).await,
        TopicCommand::Configure { topic, settings, confirmation } => {
            let deleted = client.configure_topic(&topic, &settings.into(), confirmation.mode()).await;
            confirmation.report(("topic", &topic), deleted.map_err(suggest_yes)?, output)
        }
        TopicCommand::Trace(trace) => inspect::trace(&client, trace, output).await,
        TopicCommand::Bind(binding) => {
            add_forwarding(&client, binding.to_proto(&client).await?, output).await
        }
        TopicCommand::Unbind(binding) => {
            remove_forwarding(&client, binding.to_proto(&client).await?, output).await
        }
        TopicCommand::Delete { topic, if_unused, yes } => {
            if !yes {
                check_empty(&client, &topic).await?;
            }
            if if_unused {
                client.delete_topic_if_unused(&topic).await?;
            } else {
                client.delete_topic(&topic).await?;
            }
            output.result(format!("deleted topic {topic}"), &json!({ "topic": topic }))
        }
        TopicCommand::Cancel { topic, offset } => {
            let queues = client.cancel_scheduled(&topic, offset).await?;
            let text = format!("cancelled message {topic}@{offset} in {}", counted(queues, "queue"));
            output.result(text, &json!({ "topic": topic, "offset": offset, "queues": queues }))
        }
    }
}

/// Refuses to delete a topic that has messages of its own.
pub(super) async fn check_empty(client: &Client, name: &str) -> Result<(), Failure> {
    let contents = match TopicContents::of(&client.describe_topic(name).await?) {
        TopicContents { retained: 0, delayed: 0 } => return Ok(()),
        TopicContents { retained, delayed: 0 } => counted(retained, "retained message"),
        // A topic with delays has no retention.
        TopicContents { delayed, .. } => counted(delayed, "delayed message"),
    };

    Err(Failure::Usage(format!(
        "topic {name} has {contents}, which would be deleted with it: add --yes to delete them"
    )))
}

/// The names of up to 1,000 paused queues. A failure is ignored, because the list needs all shards of the virtual host,
/// and the description of a topic needs only its own.
async fn paused_queues(client: &Client) -> Vec<String> {
    let request = v1::ListQueuesRequest { state: v1::QueueState::Paused.into(), ..Default::default() };
    let list = tokio::time::timeout(PAUSED_LIST_TIMEOUT, client.list_queues(request)).await;
    let Ok(Ok(list)) = list else { return Vec::new() };

    list.queues.into_iter().map(|queue| queue.name).collect()
}

pub(super) async fn describe(client: &Client, name: &str, output: Output) -> Result<(), Failure> {
    let description = client.describe_topic(name).await?;
    let topic = description.topic.unwrap_or_default();
    let bindings = &description.bindings;
    let config = topic.config.clone().unwrap_or_default();
    let v1::Topic { messages, bytes, first_offset, .. } = topic;
    let mut text = format!("topic        {}", topic.name);
    text += &format!("\npublished    {}", topic.next_offset);
    text += &format!(
        "\nretained     {messages} messages, {}, from offset {first_offset}",
        format_rounded_size(bytes)
    );
    text += &format!("\nunrouted     {}", topic.unrouted);
    text += &format!("\nretention    {}", format_retention(&topic));
    text +=
        &format!("\ntime to live {}", config.ttl_ms.map_or("none".to_owned(), syntax::format_duration_ms));
    text += &format!("\ngroup        {}", format_groups(&topic));
    let paused = paused_queues(client).await;
    for binding in bindings {
        text += &format!("\nbinding      {} -> {}", syntax::format_binding(binding), binding.queue);
        if paused.contains(&binding.queue) {
            text += " (paused)";
        }
    }
    for binding in &description.topic_bindings {
        text += &format!("\nbinding      {}", format_forwarding(binding));
    }
    text += &format_routing(&topic.name, &config);
    if config.delete_when_unused {
        text += "\nlifetime     until its last binding is removed";
    }
    if config.compacted {
        text +=
            &format!("\ncompacted    {} keys, about {}", topic.keys, format_rounded_size(topic.live_bytes));
    }
    if let Some(window) = config.message_id_window_ms.map(syntax::format_duration_ms) {
        text += &format!("\nmessage ids  {} within {window}", topic.message_ids);
    }
    if let Some(to) = alternate(&topic) {
        text += &format!("\nunmatched    -> topic {to}");
    }
    for (label, value) in format_annotations(&config.annotations) {
        text += &format!("\n{label:<13}{value}");
    }
    for shard in &topic.shards {
        text += &format!(
            "\nshard {:<7}published {}, retained {} messages, {}, from offset {}, group {}",
            shard.shard,
            shard.next_offset,
            shard.messages,
            format_rounded_size(shard.bytes),
            shard.first_offset,
            shard.group
        );
    }
    let mut document = document(&topic);
    document["annotations"] = json!(config.annotations);
    document["bindings"] = bindings_document(bindings);
    document["topic_bindings"] = description.topic_bindings.iter().map(forwarding_document).collect();
    output.result(text, &document)
}

/// The lines about routing that differ from the defaults. Each begins with a line break.
fn format_routing(name: &str, config: &v1::TopicConfig) -> String {
    let mut text = String::new();

    if config.routing() == v1::Routing::Name {
        text += "\nrouting      to the queue whose name equals the routing key";
    }
    if config.routing() == v1::Routing::Hash {
        let input = if config.hash_input.is_empty() { "the routing key" } else { &config.hash_input };
        text += &format!("\nrouting      to one binding, which a hash of {input} selects");
    }
    if config.internal {
        text += "\ninternal     refuses publishes";
    }
    if config.delayed {
        text += &format!("\ndelayed      messages wait in the queue amq.delayed.{name}");
    }
    text
}

const COLUMNS: &[Column<v1::Topic>] = &[
    ("TOPIC", |topic| topic.name.clone()),
    ("TYPE", |topic| topic.type_name.clone()),
    ("POLICY", |topic| policies_cell(&topic.policies)),
    ("PUBLISHED", |topic| topic.next_offset.to_string()),
    ("STORED", |topic| topic.messages.to_string()),
    ("SIZE", |topic| format_rounded_size(topic.bytes)),
    ("UNROUTED", |topic| topic.unrouted.to_string()),
    ("RETENTION", format_retention),
    ("GROUP", format_groups),
];

/// Formats the topic's Raft group, or all of its groups if the topic is spread over several shards.
fn format_groups(topic: &v1::Topic) -> String {
    if topic.shards.is_empty() {
        return topic.group.to_string();
    }
    topic.shards.iter().map(|shard| shard.group.to_string()).collect::<Vec<_>>().join(",")
}

fn alternate(topic: &v1::Topic) -> Option<&str> {
    topic.config.as_ref().map(|config| config.alternate_topic.as_str()).filter(|to| !to.is_empty())
}

/// Formats a topic for `--output json`.
fn document(topic: &v1::Topic) -> Value {
    let config = topic.config.clone().unwrap_or_default();
    json!({
        "topic": topic.name,
        "type": topic.type_name,
        "policies": topic.policies,
        "first_offset": topic.first_offset,
        "next_offset": topic.next_offset,
        "messages": topic.messages,
        "bytes": topic.bytes,
        "unrouted": topic.unrouted,
        "retention_ms": config.retention_ms,
        "retention_bytes": config.retention_bytes,
        "ttl_ms": config.ttl_ms,
        "message_id_window_ms": config.message_id_window_ms,
        "message_ids_max": config.message_ids_max,
        "internal": config.internal,
        "delayed": config.delayed,
        "message_ids": topic.message_ids,
        "compacted": config.compacted,
        "keys": topic.keys,
        "live_bytes": topic.live_bytes,
        "alternate_topic": alternate(topic),
        "spread_by_key": config.spread_by_key,
        "routing": word_for(ROUTINGS, config.routing()),
        "hash_input": Some(&config.hash_input).filter(|input| !input.is_empty()),
        "delete_when_unused": config.delete_when_unused,
        "bound_queues": topic.bound_queues,
        "bound_topics": topic.bound_topics,
        "group": topic.group,
        "shards": topic.shards.iter().map(shard_document).collect::<Vec<_>>(),
    })
}

fn shard_document(shard: &v1::TopicShard) -> Value {
    json!({
        "shard": shard.shard,
        "group": shard.group,
        "first_offset": shard.first_offset,
        "next_offset": shard.next_offset,
        "messages": shard.messages,
        "bytes": shard.bytes,
        "unrouted": shard.unrouted,
    })
}

fn format_retention(topic: &v1::Topic) -> String {
    let config = topic.config.clone().unwrap_or_default();
    let age = config.retention_ms.map(syntax::format_duration_ms);
    let bytes = config.retention_bytes.map(|bytes| match bytes {
        u64::MAX => "any size".to_owned(),
        _ => syntax::format_size(bytes),
    });
    match (age, bytes) {
        (None, None) => "until settled".to_owned(),
        (age, bytes) => [age, bytes].into_iter().flatten().collect::<Vec<_>>().join(", "),
    }
}
