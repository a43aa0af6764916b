//! `quorate permission`: manages RabbitMQ's permissions, which are the personal grants of a user in one virtual host.

use super::user::revoke;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use clap::Subcommand;
use quorate_client::v1;
use serde::Serialize;

const EXAMPLES: &str = "\
Each pattern is a regular expression for the names of queues and exchanges, as in RabbitMQ. '.*' matches all names, and
'' none. A user also has the permissions of its roles and tags.

Examples:
  quorate permission set ann '.*' '.*' '.*' --vhost shop
  quorate permission set mailer '' '' '^emails' --vhost shop
  quorate permission list                       of all virtual hosts, unless --vhost is given
  quorate permission delete ann --vhost shop

A topic permission restricts the routing keys and MQTT topics that a user may use in one exchange. Its patterns see '.' between
the levels. All patterns can contain {username}, {vhost} and {client_id}.

  quorate permission set-topic ann amq.topic '^sensors\\.{client_id}\\.' '^commands\\.{client_id}\\.'
  quorate permission list-topic
  quorate permission delete-topic ann amq.topic";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum PermissionCommand {
    /// Replace a user's permissions in a virtual host.
    Set {
        /// Name of the user.
        name: String,
        /// Pattern of the names that the user may declare and delete.
        configure: String,
        /// Pattern of the exchanges that the user may publish to.
        write: String,
        /// Pattern of the queues that the user may consume.
        read: String,
    },
    /// List the permissions of all users.
    List,
    /// Remove a user's permissions in a virtual host.
    #[command(alias = "clear")]
    Delete {
        /// Name of the user.
        name: String,
    },
    /// Restrict the routing keys that a user may use in an exchange.
    SetTopic {
        /// Name of the user.
        name: String,
        /// Name of the exchange, such as amq.topic.
        exchange: String,
        /// Pattern of the routing keys that the user may publish with.
        write: String,
        /// Pattern of the keys that the user may bind or subscribe with.
        read: String,
    },
    /// List the topic permissions of all users.
    ListTopic,
    /// Let a user use all routing keys of an exchange again.
    DeleteTopic {
        /// Name of the user.
        name: String,
        /// Name of the exchange.
        exchange: String,
    },
}

#[derive(Serialize)]
struct TopicRow {
    user: String,
    #[serde(flatten)]
    permission: v1::TopicPermission,
}

#[derive(Serialize)]
struct Row {
    user: String,
    #[serde(flatten)]
    permissions: v1::Permissions,
}

/// A list shows all virtual hosts, or `only` this one.
pub(crate) async fn run(
    command: PermissionCommand,
    args: ClientArgs,
    only: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    let client = args.connect().await?;
    let vhost = args.vhost().to_owned();

    match command {
        PermissionCommand::Set { name, configure, write, read } => {
            let text = format!("set the permissions of user {name} in virtual host {vhost}");
            let permissions = v1::Permissions { vhost, configure, write, read };
            client.set_permissions(&name, permissions.clone()).await?;

            output.result(text, &Row { user: name, permissions })
        }
        PermissionCommand::List => {
            let mut rows = Vec::new();
            for v1::User { name, permissions, .. } in client.users().await? {
                rows.extend(
                    permissions.into_iter().map(|permissions| Row { user: name.clone(), permissions }),
                );
            }
            if let Some(vhost) = only {
                rows.retain(|row| row.permissions.vhost == vhost);
            }

            output.list(&rows, COLUMNS)
        }
        PermissionCommand::Delete { name } => revoke(&client, &name, &[vhost], output).await,
        PermissionCommand::SetTopic { name, exchange, write, read } => {
            let text = format!("set the topic permission of user {name} for exchange {exchange}");
            let permission = v1::TopicPermission { vhost, topic: exchange, write, read };
            client.set_topic_permission(&name, permission.clone()).await?;

            output.result(text, &TopicRow { user: name, permission })
        }
        PermissionCommand::ListTopic => {
            let mut rows = Vec::new();
            for v1::User { name, topic_permissions, .. } in client.users().await? {
                rows.extend(
                    topic_permissions
                        .into_iter()
                        .map(|permission| TopicRow { user: name.clone(), permission }),
                );
            }
            rows.retain(|row| only.is_none() || row.permission.vhost == vhost);

            output.list(&rows, TOPIC_COLUMNS)
        }
        PermissionCommand::DeleteTopic { name, exchange } => {
            // The request reads an empty name as all exchanges.
            quorate_types::TopicName::parse(&exchange).map_err(|error| Failure::Usage(error.to_string()))?;
            client.remove_topic_permission(&name, &vhost, &exchange).await?;

            let text = format!("user {name} has no topic permission of its own for exchange {exchange}");
            let permission = v1::TopicPermission { vhost, topic: exchange, ..Default::default() };
            output.result(text, &TopicRow { user: name, permission })
        }
    }
}

const TOPIC_COLUMNS: &[Column<TopicRow>] = &[
    ("USER", |row| row.user.clone()),
    ("VHOST", |row| row.permission.vhost.clone()),
    ("EXCHANGE", |row| row.permission.topic.clone()),
    ("WRITE", |row| format_pattern(&row.permission.write)),
    ("READ", |row| format_pattern(&row.permission.read)),
];

const COLUMNS: &[Column<Row>] = &[
    ("USER", |row| row.user.clone()),
    ("VHOST", |row| row.permissions.vhost.clone()),
    ("CONFIGURE", |row| format_pattern(&row.permissions.configure)),
    ("WRITE", |row| format_pattern(&row.permissions.write)),
    ("READ", |row| format_pattern(&row.permissions.read)),
];

fn format_pattern(pattern: &str) -> String {
    if pattern.is_empty() { "''" } else { pattern }.to_owned()
}
