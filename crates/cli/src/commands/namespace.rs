//! `quorate namespace`: creates, lists and deletes namespaces.

use clap::Subcommand;
use quorate_cli_core::connect::clients::ClientArgs;
use quorate_cli_core::output::failure::Failure;
use quorate_cli_core::output::{Column, Output};
use quorate_client::v1;
use serde_json::{Value, json};

const EXAMPLES: &str = "\
A namespace separates its topics and queues from those of other namespaces. Commands use the
namespace `default` unless --namespace is given. `quorate vhost` manages the same namespaces as virtual hosts.

Examples:
  quorate namespace create shop
  quorate topic create orders --namespace shop
  quorate namespace create clicks --shards 4      four replicated logs, led by different nodes
  quorate namespace list";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum NamespaceCommand {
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
    },
    /// List all namespaces.
    ///
    /// A namespace whose REPLICAS is `default` has the count of the cluster, which `quorate cluster replicas` shows.
    List,
    /// Delete a namespace that is empty or whose restore failed.
    Delete {
        /// Name of the namespace.
        name: String,
    },
}

pub(crate) async fn run(command: NamespaceCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    match command {
        NamespaceCommand::Create { name, shards } => {
            let namespace = client.create_namespace(&name, shards).await?;
            output.result(format!("namespace {name} is ready"), &document(&namespace))
        }
        NamespaceCommand::List => output.list(&client.namespaces().await?, COLUMNS, document),
        NamespaceCommand::Delete { name } => {
            client.delete_namespace(&name).await?;
            output.result(format!("deleted namespace {name}"), &json!({ "namespace": name }))
        }
    }
}

fn state_name(namespace: &v1::Namespace) -> &'static str {
    if namespace.restoring { "restoring" } else { "open" }
}

/// `None` if the namespace has the replica count of the cluster.
fn own_replicas(namespace: &v1::Namespace) -> Option<u32> {
    Some(namespace.replicas).filter(|count| *count > 0)
}

const COLUMNS: &[Column<v1::Namespace>] = &[
    ("NAMESPACE", |namespace| namespace.name.clone()),
    ("SHARDS", |namespace| namespace.groups.len().to_string()),
    ("GROUPS", |namespace| namespace.groups.iter().map(u64::to_string).collect::<Vec<_>>().join(",")),
    ("REPLICAS", |namespace| own_replicas(namespace).map_or("default".to_owned(), |count| count.to_string())),
    ("STATE", |namespace| state_name(namespace).to_owned()),
];

fn document(namespace: &v1::Namespace) -> Value {
    json!({
        "namespace": namespace.name,
        "id": namespace.id,
        "groups": namespace.groups,
        "replicas": own_replicas(namespace),
        "state": state_name(namespace),
    })
}
