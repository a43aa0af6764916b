//! `quorate topic`: creates, describes, configures, binds and deletes topics, and cancels scheduled messages.

use super::queue::binding::ConditionArgs;
use super::setting_args::{NewTopicArgs, SettingArgs, TopicChangeArgs};
use super::setting_output::{WithSettings, note_ineffective, policies_cell, settings_text};
use crate::commands::configure::{Confirmation, nothing_to_change, suggest_yes};
use crate::commands::messages::trace::{self, OffsetArgs};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted, table_of};
use clap::{Args, Subcommand};
use quorate_client::syntax::{self, format_rounded_size};
use quorate_client::{Client, TopicContents, v1};
use quorate_topology::{Family, Routing, Settings, TopicConfig};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  quorate exchange create events --type fanout                send every message to all bound queues
  quorate topic create orders
  quorate topic create audit --retention-age 7d --retention-bytes 10GB
  quorate topic create prices --compact                       keep the newest price of each key
  quorate topic create payments --deduplication-window 2m     store each message id only once
  quorate topic list --output json
  quorate topic configure audit --retention-age 30d --retention-bytes none
  quorate topic trace orders 1000
  quorate topic create incoming --alternate-exchange audit    send unmatched messages to audit
  quorate topic bind orders audit '*.paid'                    also send paid orders to audit
  quorate topic unbind orders audit '*.paid'";

/// `describe` waits this long to learn which queues are paused. That is enough for an election.
const PAUSED_LIST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum TopicCommand {
    /// Create a topic.
    ///
    /// Does nothing if the topic already exists with the same settings. A topic is an AMQP exchange.
    #[command(alias = "declare")]
    Create {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        settings: NewTopicArgs,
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
    ///
    /// The value `none` switches a limit off, and `default` restores the initial value.
    Configure {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        settings: TopicChangeArgs,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Tell what has happened to the message at an offset.
    Trace(OffsetArgs),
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
        offset: u64,
    },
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

/// Formats the filter and the destination of a binding between topics.
fn format_forwarding(binding: &v1::TopicBinding) -> String {
    format!("{} -> topic {}", syntax::format_topic_binding(binding), binding.to)
}

/// Prints a binding between topics. `verb` says what happened to it.
fn report_forwarding(verb: &str, binding: &v1::TopicBinding, output: Output) -> Result<(), Failure> {
    let text = format!("{verb} binding {} {}", binding.from, format_forwarding(binding));
    output.result(text, binding)
}

pub(crate) async fn run(command: TopicCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    // Wrong usage is reported even if no node is reachable.
    if matches!(&command, TopicCommand::Configure { settings, .. } if settings.0.is_empty()) {
        return Err(nothing_to_change("topic"));
    }
    let client = args.connect().await?;
    let vhost = client.vhost_name();

    match command {
        TopicCommand::Create { topic, settings: SettingArgs(settings) } => {
            client.create_topic(&topic, settings.clone()).await?;
            note_effect(&client, &topic, &settings, output).await;

            let text = format!("topic {topic} is ready");
            output.result(
                text,
                &v1::CreateTopicRequest { vhost, topic, settings: settings.to_texts(), request_id: None },
            )
        }
        TopicCommand::List { contains } => list(&client, &contains.unwrap_or_default(), output).await,
        TopicCommand::Describe { topic } => describe(&client, &topic, output).await,
        TopicCommand::Configure { topic, settings, confirmation } => {
            let deleted = client.configure_topic(&topic, &settings.0, confirmation.mode()).await;
            let deleted = deleted.map_err(suggest_yes)?;
            if !confirmation.is_dry_run() {
                note_effect(&client, &topic, &settings.0, output).await;
            }
            confirmation.report(("topic", &topic), deleted, output)
        }
        TopicCommand::Trace(args) => trace::by_offset(&client, args, output).await,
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

            let text = format!("deleted topic {topic}");
            output.result(text, &v1::DeleteTopicRequest { vhost, topic, if_unused, request_id: None })
        }
        TopicCommand::Cancel { topic, offset } => {
            let queues = client.cancel_scheduled(&topic, offset).await?;
            let text = format!("cancelled message {topic}@{offset} in {}", counted(queues, "queue"));
            output.result(text, &v1::CancelScheduledResponse { queues })
        }
    }
}

async fn list(client: &Client, name_contains: &str, output: Output) -> Result<(), Failure> {
    let topics = client.topics_containing(name_contains).await?;
    let documents = topics.iter().map(|topic| WithSettings::new(topic, &topic.settings(), Family::Topic));

    output.result(table_of(COLUMNS, &topics), &Vec::from_iter(documents))
}

async fn note_effect(client: &Client, name: &str, given: &Settings, output: Output) {
    if !given.is_empty()
        && let Ok(Some(topic)) = client.find_topic(name).await
    {
        note_ineffective(given, &topic.settings(), Family::Topic, output);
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

/// The names of up to 1,000 paused queues. A failure is ignored, because the description of a topic is useful without them.
async fn paused_queues(client: &Client) -> Vec<String> {
    let request = v1::ListQueuesRequest { state: v1::QueueState::Paused.into(), ..Default::default() };
    let list = tokio::time::timeout(PAUSED_LIST_TIMEOUT, client.list_queues(request)).await;
    let Ok(Ok(list)) = list else { return Vec::new() };

    list.queues.iter().map(|queue| queue.name().to_owned()).collect()
}

pub(super) async fn describe(client: &Client, name: &str, output: Output) -> Result<(), Failure> {
    let description = client.describe_topic(name).await?;
    let topic = description.topic.clone().unwrap_or_default();
    let config = topic.config();
    let v1::Topic { messages, bytes, first_offset, .. } = topic;
    let mut text = format!("topic        {}", topic.name);
    text += &format!("\ntype         {}", topic.type_name());
    text += &format!("\npublished    {}", topic.published);
    text += &format!(
        "\nretained     {messages} messages, {}, from offset {first_offset}",
        format_rounded_size(bytes)
    );
    text += &format!("\nunrouted     {}", topic.unrouted);
    text.extend(description.unrouted_keys.iter().map(|key| {
        format!(
            "\nunrouted key {} at {}",
            syntax::format_routing_key(name, &key.routing_key),
            crate::commands::time::format_seconds(key.at_ms)
        )
    }));
    text += &format!("\nretention    {}", format_retention(&topic));
    text += &format!("\ngroup        {}", topic.group);
    let paused = paused_queues(client).await;
    for binding in &description.bindings {
        text += &format!("\nbinding      {} -> {}", syntax::format_binding(binding), binding.queue);
        if paused.contains(&binding.queue) {
            text += " (paused)";
        }
    }
    for binding in &description.topic_bindings {
        text += &format!("\nbinding      {}", format_forwarding(binding));
    }
    text += &format_routing(&topic.name, &config);
    if config.compacted {
        text +=
            &format!("\ncompacted    {} keys, about {}", topic.keys, format_rounded_size(topic.live_bytes));
    }
    if let Some(window) = config.message_id_window.map(syntax::format_duration) {
        text += &format!("\nmessage ids  {} within {window}", topic.message_ids);
    }
    if let Some(to) = &config.alternate_topic {
        text += &format!("\nunmatched    -> topic {to}");
    }
    text += &format!("\n\n{}", settings_text(&topic.settings(), Family::Topic, &topic.policies));

    output.result(text, &WithSettings::new(&description, &topic.settings(), Family::Topic))
}

/// The lines about routing that differ from the defaults. Each begins with a line break.
fn format_routing(name: &str, config: &TopicConfig) -> String {
    let mut text = String::new();

    if config.routing == Routing::Name {
        text += "\nrouting      to the queue whose name equals the routing key";
    }
    if config.has_delays {
        text += &format!("\ndelayed      messages wait in the queue amq.delayed.{name}");
    }
    text
}

const COLUMNS: &[Column<v1::Topic>] = &[
    ("TOPIC", |topic| topic.name.clone()),
    ("TYPE", |topic| topic.type_name()),
    ("POLICY", |topic| policies_cell(&topic.policies)),
    ("PUBLISHED", |topic| topic.published.to_string()),
    ("STORED", |topic| topic.messages.to_string()),
    ("SIZE", |topic| format_rounded_size(topic.bytes)),
    ("UNROUTED", |topic| topic.unrouted.to_string()),
    ("RETENTION", format_retention),
    ("GROUP", |topic| topic.group.to_string()),
];

fn format_retention(topic: &v1::Topic) -> String {
    let config = topic.config();
    let age = config.retention_age.map(syntax::format_duration);
    let bytes = config.retention_bytes.map(|bytes| match bytes {
        u64::MAX => "any size".to_owned(),
        _ => syntax::format_size(bytes),
    });
    match (age, bytes) {
        (None, None) => "until settled".to_owned(),
        (age, bytes) => [age, bytes].into_iter().flatten().collect::<Vec<_>>().join(", "),
    }
}
