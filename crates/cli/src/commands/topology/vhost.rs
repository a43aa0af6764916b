//! `quorate vhost`: creates, lists and deletes virtual hosts.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted};
use clap::Subcommand;
use quorate_client::{Client, v1};
use serde::Serialize;
use std::collections::BTreeMap;

const EXAMPLES: &str = "\
A virtual host keeps its topics and queues apart from all others. Commands use / unless --vhost is given.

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
    ///
    /// This also removes what a failed restore has left.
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
            client.vhost(&name).put_vhost(description.as_deref(), default_queue_type.as_deref()).await?;

            let text = format!("virtual host {name} is ready");
            output.result(text, &v1::CreateVhostRequest { vhost: name, description, default_queue_type })
        }
        VhostCommand::List => list(&client, output).await,
        VhostCommand::Describe { name } => describe(&client.vhost(&name), &name, output).await,
        VhostCommand::Delete { name, yes } => delete(&client.vhost(&name), &name, yes, output).await,
    }
}

async fn describe(client: &Client, name: &str, output: Output) -> Result<(), Failure> {
    let settings = client.get_vhost_settings().await?;
    let policies: Vec<&str> = settings.policies.iter().map(|policy| policy.name.as_str()).collect();

    let lines = [
        format!("vhost               {name}"),
        format!("description         {}", settings.description),
        format!("default queue type  {}", settings.default_queue_type),
        format!("policies            {}", policies.join(", ")),
    ];
    output.result(lines.join("\n"), &settings)
}

async fn delete(client: &Client, name: &str, is_confirmed: bool, output: Output) -> Result<(), Failure> {
    let deleted = client.preview_vhost_deletion().await?;
    let v1::DeleteVhostResponse { queues, exchanges, messages } = deleted;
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
    client.delete_vhost_with_contents().await?;

    output.result(format!("deleted virtual host {name} with {contents}"), &deleted)
}

/// The counts are `None` if the virtual host is unavailable or is being restored.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    host: v1::Vhost,
    queues: Option<u64>,
    messages: Option<u64>,
}

const COLUMNS: &[Column<Row>] = &[
    ("VHOST", |row| row.host.name.clone()),
    ("QUEUES", |row| row.format_count(row.queues)),
    ("MESSAGES", |row| row.format_count(row.messages)),
];

async fn list(client: &Client, output: Output) -> Result<(), Failure> {
    let summaries =
        client.summarize_vhosts().await?.into_iter().map(|summary| (summary.vhost.clone(), summary));
    let mut summaries = BTreeMap::from_iter(summaries);

    let rows = Vec::from_iter(client.vhosts().await?.into_iter().filter_map(|host| {
        let contents = if host.restoring { Default::default() } else { summaries.remove(&host.name)? };
        let if_available = |count| contents.is_available.then_some(count);
        Some(Row { host, queues: if_available(contents.queues), messages: if_available(contents.messages) })
    }));

    output.list(&rows, COLUMNS)
}

impl Row {
    fn format_count(&self, count: Option<u64>) -> String {
        match count {
            Some(count) => count.to_string(),
            None if self.host.restoring => "restoring".to_owned(),
            None => "unavailable".to_owned(),
        }
    }
}
