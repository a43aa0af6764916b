//! `quorate namespace`: creates, lists and deletes namespaces.

use crate::args::ClientArgs;
use crate::clients::connect;
use crate::failure::Failure;
use crate::output::Output;
use clap::{Args, Subcommand};
use quorate_client::v1;
use serde_json::{Value, json};

const EXAMPLES: &str = "\
A namespace separates its topics and subscriptions from those of other namespaces. Commands use the
namespace `default` unless --namespace is given.

Examples:
  quorate namespace create shop
  quorate topic create orders --namespace shop
  quorate namespace create clicks --shards 4      four replicated logs, led by different nodes
  quorate namespace list";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct NamespaceArgs {
    #[command(subcommand)]
    command: NamespaceCommand,
}

#[derive(Debug, Subcommand)]
enum NamespaceCommand {
    /// Create a namespace.
    ///
    /// Does nothing if the namespace already exists with the same settings.
    Create {
        /// Name of the namespace.
        name: String,
        /// Number of shards (replicated logs), from 1 to 16.
        ///
        /// The number cannot be changed later. Ordering and atomicity apply within one shard. A topic is stored on one
        /// shard, or on all of them by key (`quorate topic create --spread`).
        #[arg(long, value_name = "COUNT", default_value_t = 1)]
        shards: u32,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List all namespaces.
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a namespace that is empty or whose restore failed.
    Delete {
        /// Name of the namespace.
        name: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

pub(crate) async fn run(args: NamespaceArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        NamespaceCommand::Create { name, shards, client } => {
            let namespace = connect(&client).await?.create_namespace(&name, shards).await?;
            output.result(format!("namespace {name} is ready"), &document(&namespace))
        }
        NamespaceCommand::List { client } => {
            let namespaces = connect(&client).await?.namespaces().await?;
            let row = |n: &v1::Namespace| {
                vec![n.name.clone(), n.groups.len().to_string(), format_groups(n), state_name(n).to_owned()]
            };
            let documents: Vec<Value> = namespaces.iter().map(document).collect();
            output.table(
                &["NAMESPACE", "SHARDS", "GROUPS", "STATE"],
                namespaces.iter().map(row).collect(),
                &documents,
            )
        }
        NamespaceCommand::Delete { name, client } => {
            connect(&client).await?.delete_namespace(&name).await?;
            output.result(format!("deleted namespace {name}"), &json!({ "namespace": name }))
        }
    }
}

fn state_name(namespace: &v1::Namespace) -> &'static str {
    if namespace.restoring { "restoring" } else { "open" }
}

fn format_groups(namespace: &v1::Namespace) -> String {
    namespace.groups.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

fn document(namespace: &v1::Namespace) -> Value {
    json!({ "namespace": namespace.name, "id": namespace.id, "groups": namespace.groups, "state": state_name(namespace) })
}
