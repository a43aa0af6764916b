//! `quorate connection`: lists and closes client connections.

use crate::commands::choices::{Choices, one_of};
use crate::commands::time;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use clap::Subcommand;
use quorate_client::syntax::{format_address, format_block};
use quorate_client::{CallError, Client, Reason, v1};
use quorate_types::mqtt::ClientId;
use std::cmp::Reverse;
use std::collections::BTreeSet;

const EXAMPLES: &str = "\
Examples:
  quorate connection list
  quorate connection list --sort publish-rate --queue emails         who floods emails?
  quorate connection list --sort channels                            who leaks channels?
  quorate connection list --queue mailer --output json
  quorate connection close 2-19b59f6a2c4-17 --reason 'too many messages'";

/// The table names this many queues of a connection, so that its rows fit on a terminal.
const QUEUES_SHOWN_MAX: usize = 3;

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum ConnectionCommand {
    /// List the client connections of all nodes.
    List {
        /// List only the connections that consume this queue, or publish to it.
        ///
        /// A publisher is found by a recent message. Seeing publishers needs `observe` for all virtual hosts.
        #[arg(long, value_name = "NAME")]
        queue: Option<String>,
        /// List only the connections that show this text.
        ///
        /// The search covers the user, address, name and virtual host, the consumed queues, and the topic and routing key of
        /// a recent publish.
        #[arg(long, value_name = "TEXT", conflicts_with = "queue")]
        contains: Option<String>,
        /// Order of the list.
        #[arg(long, value_name = "ORDER", default_value = "node", value_parser = one_of(ORDERS))]
        sort: v1::ConnectionRanking,
    },
    /// Close a connection, and requeue the messages that it holds.
    ///
    /// The client can connect again, and most clients do so at once.
    Close {
        /// ID of the connection, as shown by `quorate connection list`.
        id: String,
        /// Text that an AMQP client receives with the code 320.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
}

const ORDERS: Choices<v1::ConnectionRanking> = &[
    ("node", v1::ConnectionRanking::Unspecified, "By node, oldest first"),
    ("publish-rate", v1::ConnectionRanking::PublishRate, "Most published messages per second first"),
    ("channels", v1::ConnectionRanking::Channels, "Most AMQP channels first"),
];

pub(crate) async fn run(command: ConnectionCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    match command {
        ConnectionCommand::List { queue, contains, sort } => {
            let filter = v1::ListConnectionsRequest {
                with_publishers: queue.is_some(),
                queue: queue.unwrap_or_default(),
                contains: contains.unwrap_or_default(),
                ..Default::default()
            };
            let (mut connections, unreachable) = match list_all(&client, filter.clone()).await {
                Err(error)
                    if filter.with_publishers && error.refusal().reason == Reason::PermissionDenied =>
                {
                    let consumers =
                        list_all(&client, v1::ListConnectionsRequest { with_publishers: false, ..filter })
                            .await?;
                    output.note(
                        "publishers are not listed, because that needs `observe` for all virtual hosts",
                    );
                    consumers
                }
                listed => listed?,
            };

            match sort {
                v1::ConnectionRanking::Unspecified => {}
                v1::ConnectionRanking::PublishRate => {
                    connections.sort_by(|a, b| publish_rate(b).total_cmp(&publish_rate(a)))
                }
                v1::ConnectionRanking::Channels => connections.sort_by_key(|one| Reverse(one.channels_total)),
            }

            for node in unreachable {
                output.note(format!("node {node} does not answer, so its connections are missing"));
            }
            output.list(&connections, COLUMNS)
        }
        ConnectionCommand::Close { id, reason } => {
            let reason = reason.unwrap_or_default();
            client.close_connection(&id, &reason).await?;
            output.result(format!("closed connection {id}"), &v1::CloseConnectionRequest { id, reason })
        }
    }
}

/// Reads all pages. Returns the connections, and the nodes that did not answer.
pub(crate) async fn list_all(
    client: &Client,
    filter: v1::ListConnectionsRequest,
) -> Result<(Vec<v1::ClientConnection>, BTreeSet<u64>), CallError> {
    let (mut connections, mut unreachable) = (Vec::<v1::ClientConnection>::new(), BTreeSet::new());
    loop {
        let after = connections.last().map(|last| last.id.clone()).unwrap_or_default();
        let request = v1::ListConnectionsRequest { after, ..filter.clone() };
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
    ("STATE", |connection| format_block(connection).unwrap_or_else(|| "running".to_owned())),
    ("CONNECTED", |connection| time::format_seconds(connection.connected_at_ms)),
    ("CHANNELS", |connection| connection.channels_total.to_string()),
    ("PUBLISH/S", |connection| format!("{:.1}", publish_rate(connection))),
    ("PUBLISHES-TO", |connection| {
        or_dash(
            &connection
                .last_publish
                .as_ref()
                .map(|address| format_address(address, &connection.protocol))
                .unwrap_or_default(),
        )
    }),
    ("CONSUMERS", |connection| connection.consumers_total.to_string()),
    ("UNSETTLED", |connection| connection.unsettled.to_string()),
    ("QUEUES", queues_text),
];

fn publish_rate(connection: &v1::ClientConnection) -> f64 {
    connection.published.unwrap_or_default().per_second
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

fn queues_text(connection: &v1::ClientConnection) -> String {
    let names: BTreeSet<&str> = connection
        .consumers
        .iter()
        .map(|one| if ClientId::of_queue(&one.queue).is_some() { "(MQTT session)" } else { &one.queue })
        .collect();
    let more = (names.len() > QUEUES_SHOWN_MAX).then_some("…");
    names.into_iter().take(QUEUES_SHOWN_MAX).chain(more).collect::<Vec<_>>().join(",")
}
