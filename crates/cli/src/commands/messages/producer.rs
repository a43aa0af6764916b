//! `quorate producer`: lists, shows and deletes producers, which are named publishers with sequence numbers.

use crate::commands::time;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use clap::Subcommand;
use quorate_client::v1;

const EXAMPLES: &str = "\
A producer is a named publisher that numbers its messages. Each number is stored once, even if the program
is killed and restarted. `quorate publish --producer NAME` creates a producer.

Examples:
  quorate producer list
  quorate producer show ingest --output json
  quorate producer delete ingest";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum ProducerCommand {
    /// List the producers of the virtual host.
    List,
    /// Show a producer's last sequence number and expiry time.
    Show {
        /// Name of the producer.
        producer: String,
    },
    /// Delete a producer and forget its sequence numbers.
    ///
    /// Further publishes from clients that have the producer open are refused.
    Delete {
        /// Name of the producer.
        producer: String,
    },
}

pub(crate) async fn run(command: ProducerCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    match command {
        ProducerCommand::List => output.list(&client.producers().await?, COLUMNS),
        ProducerCommand::Show { producer } => {
            let producer = client.describe_producer(&producer).await?;
            let lines =
                COLUMNS.iter().map(|(name, cell)| format!("{:<18}{}", name.to_lowercase(), cell(&producer)));
            output.result(lines.collect::<Vec<_>>().join("\n"), &producer)
        }
        ProducerCommand::Delete { producer } => {
            client.delete_producer(&producer).await?;
            let text = format!("deleted producer {producer}");
            output.result(
                text,
                &v1::DeleteProducerRequest { vhost: client.vhost_name(), producer, request_id: None },
            )
        }
    }
}

/// The columns of `list`, which are also the lines of `show`.
const COLUMNS: &[Column<v1::Producer>] = &[
    ("PRODUCER", |producer| producer.name.clone()),
    ("LAST SEQUENCE", |producer| producer.last_sequence.to_string()),
    ("EPOCH", |producer| producer.epoch.to_string()),
    ("LAST SEEN", |producer| time::format_seconds(producer.last_seen_ms)),
    ("EXPIRES", |producer| time::format_seconds(producer.last_seen_ms.saturating_add(producer.timeout_ms))),
    ("GROUP", |producer| producer.group.to_string()),
];
