//! `quorate subscription`: the arguments of its subcommands, and the implementation of the simple ones.

pub(super) mod backlog;
pub(super) mod binding;
mod consumer_clients;
mod list;
mod seek;
mod settings;
mod show;

use super::inspect::{self, PeekArgs};
use crate::args::ClientArgs;
use crate::clients::connect;
use crate::counters::counters_of;
use crate::failure::Failure;
use crate::output::{Output, counted};
use binding::{Binding, MATCH_ALL};
use clap::{Args, Subcommand, ValueEnum};
use quorate_client::syntax::{parse_seek_target, parse_start};
use quorate_client::{Client, SeekTo, Start, SubscriptionSettings, v1};
use serde_json::json;
use settings::{ConfigureArgs, Settings};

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
#[command(after_help = EXAMPLES)]
pub(crate) enum SubscriptionCommand {
    /// Create a subscription, and optionally bind it to a topic.
    Create {
        /// Name of the subscription.
        subscription: String,
        /// Topic to bind the subscription to.
        topic: Option<String>,
        /// Subject filter of the binding.
        #[arg(default_value = MATCH_ALL)]
        filter: String,
        #[command(flatten)]
        settings: InitialSettings,
        /// First message to receive: latest, earliest, offset:N or time:T.
        ///
        /// `earliest` is the oldest retained message. T is in RFC 3339, or milliseconds since 1970.
        #[arg(long, value_name = "WHERE", default_value = "latest", value_parser = parse_start)]
        start: Start,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the subscriptions of the namespace.
    List(list::ListArgs),
    /// Show a subscription's settings, bindings, consumers and counters.
    Describe {
        /// Name of the subscription.
        subscription: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Change the given settings of a subscription, and keep all others.
    Configure(ConfigureArgs),
    /// Delete a subscription and close its consumers.
    Delete {
        /// Name of the subscription.
        subscription: String,
        /// Also delete the subscription's dead letters.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        client: ClientArgs,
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
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Remove a binding; messages that were already routed stay.
    Unbind {
        #[command(flatten)]
        binding: Binding,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Stop delivering the messages of a subscription.
    ///
    /// Consumers stay attached and can settle the messages that they hold. New messages wait in the subscription. Times
    /// to live and backlog limits still apply.
    Pause {
        /// Name of the subscription.
        subscription: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Deliver the messages of a paused subscription again.
    Resume {
        /// Name of the subscription.
        subscription: String,
        #[command(flatten)]
        client: ClientArgs,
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
        #[command(flatten)]
        client: ClientArgs,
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
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Save a subscription's position for a later `seek`.
    ///
    /// Replaces a mark with the same name. A mark does not retain messages.
    Mark {
        /// Name of the subscription.
        subscription: String,
        /// Name of the mark.
        mark: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a mark.
    Unmark {
        /// Name of the subscription.
        subscription: String,
        /// Name of the mark.
        mark: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show a subscription's unsettled messages without consuming them.
    Peek(PeekArgs),
}

/// The settings of a new subscription. Some cannot be changed later.
#[derive(Args, Debug)]
pub(crate) struct InitialSettings {
    #[command(flatten)]
    changeable: Settings,
    /// Deliver messages with a higher priority first.
    #[arg(long)]
    priorities: bool,
    /// How messages are divided among consumers.
    #[arg(long, value_enum, default_value_t = Kind::Shared)]
    kind: Kind,
}

impl InitialSettings {
    fn config(self) -> v1::SubscriptionConfig {
        v1::SubscriptionConfig {
            priorities: self.priorities,
            kind: self.kind.to_proto().into(),
            ..SubscriptionSettings::from(self.changeable).into()
        }
    }
}

/// How a subscription distributes messages to its consumers.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    /// Each message goes to any one consumer.
    Shared,
    /// Only one consumer may attach.
    Exclusive,
    /// One consumer receives all messages; the others stand by.
    Failover,
    /// Messages with the same key go to the same consumer.
    KeyShared,
}

impl Kind {
    fn to_proto(self) -> v1::SubscriptionKind {
        match self {
            Self::Shared => v1::SubscriptionKind::Shared,
            Self::Exclusive => v1::SubscriptionKind::Exclusive,
            Self::Failover => v1::SubscriptionKind::Failover,
            Self::KeyShared => v1::SubscriptionKind::KeyShared,
        }
    }
}

pub(crate) async fn run(command: SubscriptionCommand, output: Output) -> Result<(), Failure> {
    match command {
        SubscriptionCommand::Create { subscription: name, topic, filter, settings, start, client } => {
            let client = connect(&client).await?;
            let bound = topic.as_deref().map(|topic| (topic, filter.as_str()));
            client.create_subscription_from(&name, settings.config(), bound.as_slice(), start).await?;
            report_created(&name, bound, output)
        }
        SubscriptionCommand::List(args) => list::run(args, output).await,
        SubscriptionCommand::Describe { subscription, client } => {
            show::describe(&connect(&client).await?, &subscription, output).await
        }
        SubscriptionCommand::Delete { subscription: name, yes, client } => {
            let client = connect(&client).await?;
            if !yes {
                check_dead_letters(&client, &name).await?;
            }
            client.delete_subscription(&name).await?;
            output.result(format!("deleted subscription {name}"), &json!({ "subscription": name }))
        }
        SubscriptionCommand::Bind { binding, start, client } => {
            let (Binding { subscription, topic, filter, .. }, client) = (&binding, connect(&client).await?);
            match binding.headers() {
                None => client.bind_from(topic, subscription, filter, start).await?,
                Some(headers) => client.bind_headers(topic, subscription, (filter, &headers), start).await?,
            }
            let text = format!("added binding {topic} {} -> {subscription}", binding.text());
            output.result(text, &binding.document())
        }
        SubscriptionCommand::Unbind { binding, client } => {
            let (Binding { subscription, topic, filter, .. }, client) = (&binding, connect(&client).await?);
            match binding.headers() {
                None => client.unbind(topic, subscription, filter).await?,
                Some(headers) => client.unbind_headers(topic, subscription, (filter, &headers)).await?,
            }
            let text = format!("removed binding {topic} {} -> {subscription}", binding.text());
            output.result(text, &binding.document())
        }
        SubscriptionCommand::Pause { subscription: name, client } => {
            connect(&client).await?.pause_subscription(&name).await?;
            let text =
                format!("paused subscription {name}; resume it with `quorate subscription resume {name}`");
            output.result(text, &json!({ "subscription": name, "paused": true }))
        }
        SubscriptionCommand::Resume { subscription: name, client } => {
            connect(&client).await?.resume_subscription(&name).await?;
            let document = json!({ "subscription": name, "paused": false });
            output.result(format!("resumed subscription {name}"), &document)
        }
        SubscriptionCommand::Purge { subscription: name, before_position, client } => {
            let client = connect(&client).await?;
            let messages = match before_position {
                None => client.purge_subscription(&name).await?,
                Some(position) => client.purge_subscription_before(&name, position).await?,
            };
            let text = format!("purged {} from {name}", counted(messages, "message"));
            output.result(text, &json!({ "subscription": name, "purged": messages }))
        }
        SubscriptionCommand::Seek { subscription: name, to, client } => {
            seek::run(&connect(&client).await?, &name, to, client.timeout, output).await
        }
        SubscriptionCommand::Mark { subscription: name, mark, client } => {
            connect(&client).await?.mark_subscription(&name, &mark).await?;
            let text = format!(
                "saved mark {mark}; return to it with `quorate subscription seek {name} mark:{mark}`"
            );
            output.result(text, &json!({ "subscription": name, "mark": mark }))
        }
        SubscriptionCommand::Unmark { subscription: name, mark, client } => {
            connect(&client).await?.delete_mark(&name, &mark).await?;
            let text = format!("deleted mark {mark} of subscription {name}");
            output.result(text, &json!({ "subscription": name, "mark": mark }))
        }
        SubscriptionCommand::Configure(args) => settings::configure(args, output).await,
        SubscriptionCommand::Peek(args) => inspect::peek(args, output).await,
    }
}

/// Refuses to delete a subscription that has dead letters.
async fn check_dead_letters(client: &Client, name: &str) -> Result<(), Failure> {
    let dead = counters_of(&client.describe_subscription(name).await?).dead;
    if dead == 0 {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "subscription {name} has {dead} dead letters, which would be deleted with it: add --yes to delete them, or deliver them again with `quorate redrive {name}`"
    )))
}

fn report_created(name: &str, bound: Option<(&str, &str)>, output: Output) -> Result<(), Failure> {
    let suffix = match bound {
        Some((topic, filter)) => format!(" and receives {filter} from {topic}"),
        None => format!("; to receive messages, run `quorate subscription bind {name} TOPIC`"),
    };
    let (topic, filter) = bound.unzip();
    let document = json!({ "subscription": name, "topic": topic, "filter": filter });
    output.result(format!("subscription {name} is ready{suffix}"), &document)
}
