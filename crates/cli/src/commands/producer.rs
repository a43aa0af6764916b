//! `quorate producer`: lists, shows and deletes producers, which are named publishers with sequence numbers.

use super::time;
use crate::args::ClientArgs;
use crate::clients::connect;
use crate::failure::Failure;
use crate::output::Output;
use clap::{Args, Subcommand};
use quorate_client::v1;
use serde_json::{Value, json};

const EXAMPLES: &str = "\
A producer is a named publisher that numbers its messages. Each number is stored once, even if the program
is killed and restarted. `quorate publish --producer NAME` creates a producer.

Examples:
  quorate producer list
  quorate producer show ingest --output json
  quorate producer delete ingest";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProducerArgs {
    #[command(subcommand)]
    command: ProducerCommand,
}

#[derive(Debug, Subcommand)]
enum ProducerCommand {
    /// List the producers of the namespace.
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show a producer's last sequence number and expiry time.
    Show {
        /// Name of the producer.
        producer: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a producer and forget its sequence numbers.
    ///
    /// Further publishes from clients that have the producer open are refused.
    Delete {
        /// Name of the producer.
        producer: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

pub(crate) async fn run(args: ProducerArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        ProducerCommand::List { client } => {
            let producers = connect(&client).await?.producers().await?;
            let header = ["PRODUCER", "LAST SEQUENCE", "EPOCH", "LAST SEEN", "EXPIRES", "GROUP"];
            let documents: Vec<Value> = producers.iter().map(document).collect();
            output.table(&header, producers.iter().map(row).collect(), &documents)
        }
        ProducerCommand::Show { producer, client } => {
            let producer = connect(&client).await?.describe_producer(&producer).await?;
            let [name, last_sequence, epoch, last_seen, expires, group] = fields(&producer);
            let text = format!(
                "producer          {name}\nlast sequence     {last_sequence}\nepoch             {epoch}\nlast seen         {last_seen}\nexpires           {expires}\ngroup             {group}"
            );
            output.result(text, &document(&producer))
        }
        ProducerCommand::Delete { producer, client } => {
            connect(&client).await?.delete_producer(&producer).await?;
            output.result(format!("deleted producer {producer}"), &json!({ "producer": producer }))
        }
    }
}

fn row(producer: &v1::Producer) -> Vec<String> {
    fields(producer).into()
}

fn fields(producer: &v1::Producer) -> [String; 6] {
    [
        producer.name.clone(),
        producer.last_sequence.to_string(),
        producer.epoch.to_string(),
        time::format_seconds(producer.last_seen_ms),
        time::format_seconds(producer.last_seen_ms.saturating_add(producer.timeout_ms)),
        producer.group.to_string(),
    ]
}

fn document(producer: &v1::Producer) -> Value {
    json!({
        "producer": producer.name,
        "last_sequence": producer.last_sequence,
        "epoch": producer.epoch,
        "seen_ms": producer.last_seen_ms,
        "timeout_ms": producer.timeout_ms,
        "group": producer.group,
        "shard": producer.shard,
    })
}
