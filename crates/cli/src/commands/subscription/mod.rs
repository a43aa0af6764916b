//! `quorate subscription`: the arguments of its subcommands, and the implementation of the simple ones.
//!
//! A *dead letter* is a message that a subscription no longer delivers, for example because it was rejected.

pub(super) mod binding;
mod consumer_clients;
mod list;
mod seek;
mod settings;
mod show;

use super::choices::{Choices, one_of};
use super::inspect::{self, PeekArgs};
use binding::{Binding, MATCH_ALL, bindings_document};
use clap::{Args, Subcommand};
use quorate_cli_core::connect::clients::ClientArgs;
use quorate_cli_core::output::counters::{counters_of, unsettled};
use quorate_cli_core::output::failure::Failure;
use quorate_cli_core::output::{Output, counted};
use quorate_client::syntax::{Command, format_binding, parse_seek_target, parse_start};
use quorate_client::{Client, SeekTo, Start, SubscriptionSettings, v1};
use serde_json::json;
use settings::{ConfigureArgs, Settings};

/// `create` names at most this many bindings, so that its output stays one readable line.
const LISTED_BINDINGS_MAX: usize = 5;

const EXAMPLES: &str = "\
A subscription receives each message that matches one of its bindings, once. A binding is a topic and a
subject filter: '*' matches one word, and '#' any number of words.

Examples:
  quorate subscription create packing orders '*.paid'     create, and bind to orders where *.paid matches
  quorate subscription create archive orders              all messages of orders
  quorate subscription create careful orders --max-attempts 5 --backoff exponential:1s:10m --dead-letter-topic failed
  quorate subscription create ledger orders --kind failover    one consumer at a time, others stand by
  quorate subscription create billing orders --kind key-shared     many consumers, ordered per key
  quorate subscription create latest orders --backlog-messages-max 1000 --when-full drop-oldest
  quorate subscription create audit orders --start earliest     including retained messages
  quorate subscription bind archive returns '#'
  quorate subscription bind vip orders --header tier=gold --header tier=platinum --match any
  quorate subscription configure packing --max-attempts 5 --lease-timeout 2m
  quorate subscription configure packing --topic orders --filter '*.paid' --filter '*.free'
  quorate subscription list --state behind --sort oldest
  quorate subscription describe packing
  quorate subscription pause packing
  quorate subscription resume packing
  quorate subscription purge packing
  quorate subscription purge packing --before-position 1200     keep newer messages
  quorate subscription mark packing before-release
  quorate subscription seek packing mark:before-release
  quorate subscription seek audit time:2026-01-31T12:00:00Z
  quorate subscription peek packing --state leased
  quorate subscription peek packing --state dead        dead letters; see `quorate redrive`";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum SubscriptionCommand {
    /// Create a subscription, and optionally bind it to a topic.
    ///
    /// If the subscription already exists with the same settings, the binding is added to its other bindings.
    Create(CreateArgs),
    /// List the subscriptions of the namespace.
    List(list::ListArgs),
    /// Show a subscription's settings, bindings, consumers and counters.
    Describe {
        /// Name of the subscription.
        subscription: String,
    },
    /// Change the given settings of a subscription, and keep all others.
    Configure(ConfigureArgs),
    /// Delete a subscription and close its consumers.
    Delete {
        /// Name of the subscription.
        subscription: String,
        /// Delete the subscription even if it has messages or dead letters.
        #[arg(long)]
        yes: bool,
    },
    /// Route a topic's matching messages to a subscription.
    Bind {
        #[command(flatten)]
        binding: Binding,
        /// First message to receive: latest, earliest, offset:N or time:T.
        ///
        /// `earliest` is the oldest retained message. T is in RFC 3339, or milliseconds since 1970. Only the first
        /// binding to a topic can start in the past.
        #[arg(long, value_name = "WHERE", default_value = "latest", value_parser = parse_start)]
        start: Start,
    },
    /// Remove a binding; messages that were already routed stay.
    Unbind(Binding),
    /// Stop delivering the messages of a subscription.
    ///
    /// Consumers stay attached and can settle the messages that they hold. New messages wait in the subscription. Times
    /// to live and backlog limits still apply.
    Pause {
        /// Name of the subscription.
        subscription: String,
    },
    /// Deliver the messages of a paused subscription again.
    Resume {
        /// Name of the subscription.
        subscription: String,
    },
    /// Delete the waiting messages of a subscription.
    ///
    /// Messages that are leased to consumers are not deleted. If the subscription is still catching up with a topic,
    /// the messages that it has not reached yet are still delivered.
    Purge {
        /// Name of the subscription.
        subscription: String,
        /// Delete only messages below this position.
        ///
        /// `describe` shows the next position, and `peek` shows the position of each message. Requires --shard if the
        /// namespace has several shards.
        #[arg(long, value_name = "N")]
        before_position: Option<u64>,
    },
    /// Move a subscription to another position in its topics.
    ///
    /// Removes all unsettled messages, including leased messages. Then delivers all retained messages from
    /// the new position, even if they were acked before. Returns when the subscription has caught up.
    Seek {
        /// Name of the subscription.
        subscription: String,
        /// New position: latest, earliest, offset:N, time:T or mark:NAME.
        ///
        /// `earliest` is the oldest retained message. An offset requires a subscription with one topic. T is in RFC
        /// 3339, or milliseconds since 1970.
        #[arg(value_name = "WHERE", value_parser = parse_seek_target)]
        to: SeekTo,
        /// Seek even if that deletes unsettled messages for good.
        #[arg(long)]
        yes: bool,
    },
    /// Save a subscription's position for a later `seek`.
    ///
    /// Replaces a mark with the same name. A mark does not retain messages.
    Mark {
        /// Name of the subscription.
        subscription: String,
        /// Name of the mark.
        mark: String,
    },
    /// Delete a mark.
    Unmark {
        /// Name of the subscription.
        subscription: String,
        /// Name of the mark.
        mark: String,
    },
    /// Show a subscription's unsettled messages without consuming them.
    Peek(PeekArgs),
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the subscription.
    subscription: String,
    /// Topic to bind the subscription to.
    topic: Option<String>,
    /// Subject filter of the binding.
    #[arg(default_value = MATCH_ALL)]
    filter: String,
    #[command(flatten)]
    settings: Settings,
    /// Deliver higher priorities first, up to this one (at most 255).
    ///
    /// Priorities above N count as N. With 0, priorities are ignored.
    #[arg(long, value_name = "N", default_value_t = 0)]
    priority_max: u8,
    /// How messages are divided among consumers.
    #[arg(long, default_value = "shared", value_parser = one_of(KINDS))]
    kind: v1::SubscriptionKind,
    /// First message to receive: latest, earliest, offset:N or time:T.
    ///
    /// `earliest` is the oldest retained message. T is in RFC 3339, or milliseconds since 1970.
    #[arg(long, value_name = "WHERE", default_value = "latest", value_parser = parse_start)]
    start: Start,
}

/// The ways in which a subscription divides messages among its consumers.
const KINDS: Choices<v1::SubscriptionKind> = &[
    ("shared", v1::SubscriptionKind::Shared, "Each message goes to any one consumer"),
    ("exclusive", v1::SubscriptionKind::Exclusive, "Only one consumer may attach"),
    ("failover", v1::SubscriptionKind::Failover, "One consumer receives all messages; the others stand by"),
    ("key-shared", v1::SubscriptionKind::KeyShared, "Messages with the same key go to the same consumer"),
];

pub(crate) async fn run(
    command: SubscriptionCommand,
    args: ClientArgs,
    output: Output,
) -> Result<(), Failure> {
    // Wrong usage is reported even if no node is reachable.
    if matches!(&command, SubscriptionCommand::Configure(change) if change.is_empty()) {
        return Err(super::configure::nothing_to_change("subscription"));
    }
    let client = args.connect().await?;
    match command {
        SubscriptionCommand::Create(new) => create(&client, new, output).await,
        SubscriptionCommand::List(query) => list::run(&client, query, output).await,
        SubscriptionCommand::Describe { subscription } => {
            show::describe(&client, &subscription, output).await
        }
        SubscriptionCommand::Delete { subscription: name, yes } => {
            if !yes {
                check_empty(&client, &name).await?;
            }
            client.delete_subscription(&name).await?;
            output.result(format!("deleted subscription {name}"), &json!({ "subscription": name }))
        }
        SubscriptionCommand::Bind { binding, start } => binding.add(&client, start, output).await,
        SubscriptionCommand::Unbind(binding) => binding.remove(&client, output).await,
        SubscriptionCommand::Pause { subscription: name } => {
            client.pause_subscription(&name).await?;
            let resume = Command::new("subscription resume").argument(&name);
            let text = format!("paused subscription {name}; resume it with `{resume}`");
            output.result(text, &json!({ "subscription": name, "paused": true }))
        }
        SubscriptionCommand::Resume { subscription: name } => {
            client.resume_subscription(&name).await?;
            let document = json!({ "subscription": name, "paused": false });
            output.result(format!("resumed subscription {name}"), &document)
        }
        SubscriptionCommand::Purge { subscription: name, before_position } => {
            let messages = match before_position {
                None => client.purge_subscription(&name).await?,
                Some(position) => client.purge_subscription_before(&name, position).await?,
            };
            let text = format!("purged {} from {name}", counted(messages, "message"));
            output.result(text, &json!({ "subscription": name, "purged": messages }))
        }
        SubscriptionCommand::Seek { subscription: name, to, yes } => {
            if !yes {
                seek::refuse_deletion(&client, &name, to.clone()).await?;
            }
            seek::run(&client, &name, to, args.timeout, output).await
        }
        SubscriptionCommand::Mark { subscription: name, mark } => {
            client.mark_subscription(&name, &mark).await?;
            let seek = Command::new("subscription seek").argument(&name).argument(format!("mark:{mark}"));
            let text = format!("saved mark {mark}; return to it with `{seek}`");
            output.result(text, &json!({ "subscription": name, "mark": mark }))
        }
        SubscriptionCommand::Unmark { subscription: name, mark } => {
            client.delete_mark(&name, &mark).await?;
            let text = format!("deleted mark {mark} of subscription {name}");
            output.result(text, &json!({ "subscription": name, "mark": mark }))
        }
        SubscriptionCommand::Configure(change) => settings::configure(&client, change, output).await,
        SubscriptionCommand::Peek(query) => inspect::peek(&client, query, output).await,
    }
}

/// Refuses to delete a subscription that has unsettled messages or dead letters.
async fn check_empty(client: &Client, name: &str) -> Result<(), Failure> {
    let counters = counters_of(&client.describe_subscription(name).await?);
    let amounts = [(unsettled(&counters), "unsettled message"), (counters.dead, "dead letter")];
    let contents: Vec<String> =
        amounts.iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(*count, noun)).collect();
    if contents.is_empty() {
        return Ok(());
    }

    let contents = contents.join(" and ");
    Err(Failure::Usage(format!(
        "subscription {name} has {contents}, which would be deleted with it: add --yes to delete them"
    )))
}

async fn create(client: &Client, args: CreateArgs, output: Output) -> Result<(), Failure> {
    let CreateArgs { subscription: name, topic, filter, settings, priority_max, kind, start } = args;
    let settings = SubscriptionSettings::from(settings);
    let config =
        v1::SubscriptionConfig { priority_max: priority_max.into(), kind: kind.into(), ..settings.into() };

    match &topic {
        Some(topic) => client.create_bound_subscription(&name, config, topic, &filter, start).await?,
        None => client.create_subscription(&name, config, &[]).await?,
    }

    // The subscription may have existed before, with other bindings.
    let bindings = client.describe_subscription(&name).await?.bindings;
    let document = json!({
        "subscription": name,
        "topic": topic,
        "filter": topic.is_some().then_some(&filter),
        "bindings": bindings_document(&bindings),
    });
    output.result(ready_text(&name, &bindings), &document)?;

    if let Some(topic) = topic
        && bindings.iter().filter(|binding| binding.topic == topic && binding.headers.is_none()).count() > 1
    {
        let replace = Command::new("subscription configure")
            .argument(&name)
            .option("topic", topic)
            .option("filter", filter);
        output.note(format!("its earlier filters still apply; to replace them, run `{replace}`"));
    }
    Ok(())
}

/// Says which messages a subscription receives.
fn ready_text(name: &str, bindings: &[v1::Binding]) -> String {
    if bindings.is_empty() {
        let bind = Command::new("subscription bind").argument(name).argument("TOPIC");
        return format!("subscription {name} is ready; to receive messages, run `{bind}`");
    }

    let listed = bindings.iter().take(LISTED_BINDINGS_MAX);
    let mut sources: Vec<String> =
        listed.map(|binding| format!("{} from {}", format_binding(binding), binding.topic)).collect();
    if bindings.len() > LISTED_BINDINGS_MAX {
        sources.push(format!("and {} more", bindings.len() - LISTED_BINDINGS_MAX));
    }

    format!("subscription {name} is ready and receives {}", sources.join(", "))
}
