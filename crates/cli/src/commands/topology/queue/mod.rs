//! `quorate queue`: the arguments of its subcommands, and the implementation of the simple ones.
//!
//! A *dead letter* is a message that a queue no longer delivers, for example because it was rejected.

pub(super) mod binding;
mod consumer_clients;
mod create;
mod list;
mod purge;
mod seek;
mod settings;
mod show;
mod stream;

use crate::commands::messages::inspect::{self, PeekArgs};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use binding::Binding;
use clap::Subcommand;
use quorate_client::syntax::{Command, parse_start};
use quorate_client::{Client, Start, v1};
use settings::ConfigureArgs;
use stream::or_stream;

const EXAMPLES: &str = "\
A queue receives each message that matches one of its bindings, once. A binding is a topic and a
filter for routing keys: '*' matches one word, and '#' any number of words.

Examples:
  quorate queue create emails --type quorum --dead-letter-exchange failed
  quorate queue create packing orders '*.paid'                create, and bind to orders where *.paid matches
  quorate queue create archive orders                         all messages of orders
  quorate queue create careful orders --delivery-limit 4 --backoff exponential:1s:10m --dead-letter-exchange failed
  quorate queue create ledger orders --single-active-consumer  one consumer at a time, others wait
  quorate queue create billing orders --key-ordered           many consumers, ordered per key
  quorate queue create latest orders --max-length 1000 --overflow drop-head
  quorate queue create audit orders --start earliest          including retained messages
  quorate queue bind archive returns '#'
  quorate queue bind vip orders --header tier=gold --header tier=platinum --match any
  quorate queue configure packing --delivery-limit 4 --consumer-timeout 2m
  quorate queue configure packing --topic orders --filter '*.paid' --filter '*.free'
  quorate queue list --state behind --sort oldest
  quorate queue describe packing
  quorate queue pause packing
  quorate queue resume packing
  quorate queue purge packing                                 count the messages
  quorate queue purge packing --yes
  quorate queue purge packing --before-position 1200 --yes    keep newer messages
  quorate queue seek audit time:2026-01-31T12:00:00Z
  quorate queue peek packing --state unacked
  quorate queue peek packing --header correlation_id=order-42
  quorate queue peek packing --state dead                     dead letters; see `quorate redrive`";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum QueueCommand {
    /// Create a queue, and optionally bind it to a topic.
    ///
    /// If the queue already exists with the same settings, the binding is added to its other bindings.
    ///
    /// Without --type, a new queue is a standard queue. An AMQP application can declare it without arguments.
    #[command(alias = "declare")]
    Create(create::CreateArgs),
    /// List the queues and streams of the virtual host.
    List(list::ListArgs),
    /// Show a queue's settings, bindings, consumers and counters.
    Describe {
        /// Name of the queue.
        queue: String,
    },
    /// Change the given settings of a queue, and keep all others.
    ///
    /// The value `none` switches a limit off, and `default` restores the value of the type.
    Configure(ConfigureArgs),
    /// Delete a queue and close its consumers.
    Delete {
        /// Name of the queue.
        queue: String,
        /// Delete the queue even if it has messages or dead letters.
        #[arg(long)]
        yes: bool,
    },
    /// Route a topic's matching messages to a queue.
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
    /// Stop delivering the messages of a queue.
    ///
    /// Consumers stay attached and can settle the messages that they hold. New messages wait in the queue. Times
    /// to live and backlog limits still apply.
    Pause {
        /// Name of the queue.
        queue: String,
    },
    /// Deliver the messages of a paused queue again.
    Resume {
        /// Name of the queue.
        queue: String,
    },
    /// Delete the waiting messages of a queue.
    ///
    /// Unacked messages and dead letters are not deleted. If the queue is still catching up with a topic,
    /// the messages that it has not reached yet are still delivered.
    Purge {
        /// Name of the queue.
        queue: String,
        /// Delete only messages below this position.
        ///
        /// `describe` shows the next position, and `peek` shows the position of each message.
        #[arg(long, value_name = "N")]
        before_position: Option<u64>,
        /// Delete the messages, instead of only counting them.
        #[arg(long)]
        yes: bool,
    },
    /// Move a queue to another position in its topics.
    ///
    /// Removes all unsettled messages, including unacked messages. Then delivers all retained messages from
    /// the new position, even if they were acked before. Returns when the queue has caught up.
    Seek {
        /// Name of the queue.
        queue: String,
        /// New position: latest, earliest, offset:N or time:T.
        ///
        /// `earliest` is the oldest retained message. An offset requires a queue with one topic. T is in RFC
        /// 3339, or milliseconds since 1970.
        #[arg(value_name = "WHERE", value_parser = parse_start)]
        to: Start,
        /// Seek even if that deletes unsettled messages for good.
        #[arg(long)]
        yes: bool,
    },
    /// Show a queue's unsettled messages without consuming them.
    Peek(PeekArgs),
}

pub(crate) async fn run(command: QueueCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    // Wrong usage is reported even if no node is reachable.
    if matches!(&command, QueueCommand::Configure(change) if change.is_empty()) {
        return Err(crate::commands::configure::nothing_to_change("queue"));
    }
    let client = args.connect().await?;
    let vhost = client.vhost_name();

    match command {
        QueueCommand::Create(new) => create::run(&client, new, output).await,
        QueueCommand::List(query) => list::run(&client, query, output).await,
        QueueCommand::Describe { queue } => {
            let on_stream = async |topic: String| stream::describe(&client, &queue, &topic, output).await;
            or_stream(&client, &queue, show::describe(&client, &queue, output).await, on_stream).await
        }
        QueueCommand::Delete { queue, yes } => delete(&client, &queue, yes, output).await,
        QueueCommand::Bind { binding, start } => binding.add(&client, start, output).await,
        QueueCommand::Unbind(binding) => binding.remove(&client, output).await,
        QueueCommand::Pause { queue: name } => {
            client.pause_queue(&name).await?;
            let resume = Command::new("queue resume").argument(&name);
            let text = format!("paused queue {name}; resume it with `{resume}`");
            output.result(text, &v1::PauseQueueRequest { vhost, queue: name, request_id: None })
        }
        QueueCommand::Resume { queue: name } => {
            client.resume_queue(&name).await?;
            let text = format!("resumed queue {name}");
            output.result(text, &v1::ResumeQueueRequest { vhost, queue: name, request_id: None })
        }
        QueueCommand::Purge { queue, before_position, yes } => {
            if !yes {
                purge::refuse_deletion(&client, &queue, before_position).await?;
            }
            purge::run(&client, &queue, before_position, output).await
        }
        QueueCommand::Seek { queue: name, to, yes } => {
            seek::refuse_without_bindings(&client, &name, to).await?;
            if !yes {
                seek::refuse_deletion(&client, &name, to).await?;
            }
            seek::run(&client, &name, to, args.timeout, output).await
        }
        QueueCommand::Configure(change) => settings::configure(&client, change, output).await,
        QueueCommand::Peek(query) => {
            let on_stream = async |topic: String| inspect::peek_stream(&client, &topic, &query, output).await;
            or_stream(&client, &query.queue, inspect::peek(&client, &query, output).await, on_stream).await
        }
    }
}

async fn delete(client: &Client, name: &str, yes: bool, output: Output) -> Result<(), Failure> {
    let request =
        v1::DeleteQueueRequest { vhost: client.vhost_name(), queue: name.to_owned(), ..Default::default() };

    let of_queue = async {
        if !yes {
            check_empty(client, name).await?;
        }
        client.delete_queue(name).await?;
        output.result(format!("deleted queue {name}"), &request)
    };

    let of_stream = async |topic: String| stream::delete(client, &request, &topic, yes, output).await;
    or_stream(client, name, of_queue.await, of_stream).await
}

/// Refuses to delete a queue that has unsettled messages or dead letters.
async fn check_empty(client: &Client, name: &str) -> Result<(), Failure> {
    let counters = client.describe_queue(name).await?.counters();
    let amounts = [(counters.unsettled(), "unsettled message"), (counters.dead, "dead letter")];
    let contents: Vec<String> =
        amounts.iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(*count, noun)).collect();
    if contents.is_empty() {
        return Ok(());
    }

    let contents = contents.join(" and ");
    Err(Failure::Usage(format!(
        "queue {name} has {contents}, which would be deleted with it: add --yes to delete them"
    )))
}
