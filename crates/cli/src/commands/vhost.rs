//! `quorate vhost`: manages namespaces under their names in AMQP, and by RabbitMQ's rules.

use clap::Subcommand;
use quorate_amqp::topology::{namespace_of, virtual_host_of};
use quorate_cli_core::connect::clients::ClientArgs;
use quorate_cli_core::output::failure::Failure;
use quorate_cli_core::output::{Column, Output, counted};
use quorate_client::{Client, v1};
use serde_json::{Value, json};

const EXAMPLES: &str = "\
A virtual host is a namespace with one shard. The virtual host / is the namespace `default`.

Examples:
  quorate vhost add shop --default-queue-type quorum
  quorate permission set ann '.*' '.*' '.*' --vhost shop
  quorate vhost list
  quorate vhost delete shop        first says how many messages it has";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum VhostCommand {
    /// Create a virtual host, or change its metadata.
    #[command(alias = "create")]
    Add {
        /// Name of the virtual host.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        /// A note for people.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Type of the durable queues that are declared without one.
        #[arg(long, value_name = "TYPE", value_parser = ["classic", "quorum"])]
        default_queue_type: Option<String>,
    },
    /// List the virtual hosts, with their queues and messages.
    List,
    /// Show the metadata of a virtual host.
    Describe {
        /// Name of the virtual host.
        name: String,
    },
    /// Delete a virtual host with its queues, messages and permissions.
    Delete {
        /// Name of the virtual host.
        name: String,
        /// Delete the virtual host even if it has queues or exchanges.
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(command: VhostCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;

    match command {
        VhostCommand::Add { name, description, default_queue_type } => {
            let host = client.namespace(namespace_of(&name));
            host.put_virtual_host(description.as_deref(), default_queue_type.as_deref()).await?;

            output.result(format!("virtual host {name} is ready"), &json!({ "vhost": name }))
        }
        VhostCommand::List => output.list(&client.virtual_hosts().await?, COLUMNS, document),
        VhostCommand::Describe { name } => {
            describe(&client.namespace(namespace_of(&name)), &name, output).await
        }
        VhostCommand::Delete { name, yes } => {
            delete(&client.namespace(namespace_of(&name)), &name, yes, output).await
        }
    }
}

async fn describe(client: &Client, name: &str, output: Output) -> Result<(), Failure> {
    let v1::DescribeVirtualHostResponse { description, default_queue_type, policies, .. } =
        client.describe_virtual_host().await?;
    let policies: Vec<String> = policies.into_iter().map(|policy| policy.name).collect();

    let lines = [
        format!("vhost               {name}"),
        format!("description         {description}"),
        format!("default queue type  {default_queue_type}"),
        format!("policies            {}", policies.join(", ")),
    ];
    let document = json!({
        "vhost": name,
        "description": description,
        "default_queue_type": default_queue_type,
        "policies": policies,
    });
    output.result(lines.join("\n"), &document)
}

async fn delete(client: &Client, name: &str, is_confirmed: bool, output: Output) -> Result<(), Failure> {
    let v1::DeleteVirtualHostResponse { queues, exchanges, messages } =
        client.preview_virtual_host_deletion().await?;
    let contents = format!(
        "{}, {} and {}",
        counted(messages, "message"),
        counted(queues, "queue"),
        counted(exchanges, "exchange")
    );

    if !is_confirmed && queues + exchanges + messages > 0 {
        return Err(Failure::Usage(format!(
            "virtual host {name} has {contents}, which would be deleted with it: add --yes to delete them"
        )));
    }
    client.delete_virtual_host().await?;

    let document = json!({ "vhost": name, "queues": queues, "exchanges": exchanges, "messages": messages });
    output.result(format!("deleted virtual host {name} with {contents}"), &document)
}

const COLUMNS: &[Column<v1::VirtualHostSummary>] = &[
    ("VHOST", |host| virtual_host_of(&host.namespace).to_owned()),
    ("QUEUES", |host| format_count(host, host.queues)),
    ("MESSAGES", |host| format_count(host, host.messages)),
];

fn format_count(host: &v1::VirtualHostSummary, count: u64) -> String {
    if host.is_available { count.to_string() } else { "unavailable".to_owned() }
}

fn document(host: &v1::VirtualHostSummary) -> Value {
    json!({
        "vhost": virtual_host_of(&host.namespace),
        "namespace": host.namespace,
        "queues": host.is_available.then_some(host.queues),
        "messages": host.is_available.then_some(host.messages),
    })
}
