//! `quorate connection`: lists and closes client connections.

use super::time;
use clap::Subcommand;
use quorate_cli_core::connect::clients::ClientArgs;
use quorate_cli_core::output::failure::Failure;
use quorate_cli_core::output::{Column, Output};
use quorate_client::{CallError, Client, v1};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const EXAMPLES: &str = "\
Examples:
  quorate connection list
  quorate connection list --subscription mailer --output json
  quorate connection close 2-19b59f6a2c4-17";

/// The table names this many subscriptions of a connection, so that its rows fit on a terminal.
const SUBSCRIPTIONS_SHOWN_MAX: usize = 3;

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum ConnectionCommand {
    /// List the client connections of all nodes.
    List {
        /// List only the connections that consume this subscription.
        #[arg(long, value_name = "NAME")]
        subscription: Option<String>,
    },
    /// Close a connection, and requeue the messages that it holds.
    ///
    /// The client can connect again, and most clients do so at once.
    Close {
        /// ID of the connection, as shown by `quorate connection list`.
        id: String,
    },
}

pub(crate) async fn run(command: ConnectionCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    match command {
        ConnectionCommand::List { subscription } => {
            let (connections, unreachable) =
                list_all(&client, subscription.as_deref().unwrap_or_default()).await?;
            for node in unreachable {
                output.note(format!("node {node} does not answer, so its connections are missing"));
            }
            output.list(&connections, COLUMNS, document)
        }
        ConnectionCommand::Close { id } => {
            client.close_connection(&id).await?;
            output.result(format!("closed connection {id}"), &json!({ "connection": id }))
        }
    }
}

/// Reads all pages. Returns the connections, and the nodes that did not answer. An empty `subscription` selects all
/// connections.
pub(super) async fn list_all(
    client: &Client,
    subscription: &str,
) -> Result<(Vec<v1::ClientConnection>, BTreeSet<u64>), CallError> {
    let (mut connections, mut unreachable) = (Vec::<v1::ClientConnection>::new(), BTreeSet::new());
    loop {
        let after = connections.last().map(|last| last.id.clone()).unwrap_or_default();
        let request =
            v1::ListConnectionsRequest { subscription: subscription.to_owned(), after, ..Default::default() };
        let page = client.list_connections(request).await?;
        connections.extend(page.connections);
        unreachable.extend(page.unreachable_nodes);
        if !page.has_more {
            return Ok((connections, unreachable));
        }
    }
}

const COLUMNS: &[Column<v1::ClientConnection>] = &[
    ("CONNECTION", |connection| connection.id.clone()),
    ("NODE", |connection| connection.node.to_string()),
    ("USER", |connection| or_dash(&connection.user)),
    ("ADDRESS", |connection| connection.address.clone()),
    ("PROTOCOL", |connection| format!("{}{}", connection.protocol, if connection.tls { "+tls" } else { "" })),
    ("VHOST", |connection| or_dash(&connection.virtual_host)),
    ("NAME", |connection| or_dash(&connection.name)),
    ("CONNECTED", |connection| time::format_seconds(connection.connected_at_ms)),
    ("CONSUMERS", |connection| connection.consumers_total.to_string()),
    ("UNSETTLED", |connection| connection.unsettled.to_string()),
    ("SUBSCRIPTIONS", subscriptions_text),
];

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

fn subscriptions_text(connection: &v1::ClientConnection) -> String {
    let names: BTreeSet<&str> = connection.consumers.iter().map(|one| one.subscription.as_str()).collect();
    let more = (names.len() > SUBSCRIPTIONS_SHOWN_MAX).then_some("…");
    names.into_iter().take(SUBSCRIPTIONS_SHOWN_MAX).chain(more).collect::<Vec<_>>().join(",")
}

fn document(connection: &v1::ClientConnection) -> Value {
    json!({
        "connection": connection.id,
        "node": connection.node,
        "user": Some(&connection.user).filter(|user| !user.is_empty()),
        "address": connection.address,
        "protocol": connection.protocol,
        "tls": connection.tls,
        "virtual_host": Some(&connection.virtual_host).filter(|host| !host.is_empty()),
        "name": Some(&connection.name).filter(|name| !name.is_empty()),
        "connected_at_ms": connection.connected_at_ms,
        "consumers": connection.consumers.iter().map(consumer_document).collect::<Value>(),
        "consumers_total": connection.consumers_total,
        "unsettled": connection.unsettled,
    })
}

fn consumer_document(consumer: &v1::ConnectedConsumer) -> Value {
    json!({
        "consumer": consumer.consumer,
        "namespace": consumer.namespace,
        "subscription": consumer.subscription,
        "shard": consumer.shard,
        "user": Some(&consumer.user).filter(|user| !user.is_empty()),
        "address": consumer.address,
        "client_name": Some(&consumer.client_name).filter(|name| !name.is_empty()),
        "outstanding": consumer.outstanding,
        "last_ack_ms": consumer.last_ack_ms,
    })
}
