//! `quorate permission`: manages RabbitMQ's permissions, which are the personal grants of a user in one virtual host.

use super::user::revoke;
use clap::Subcommand;
use quorate_amqp::topology::{namespace_of, virtual_host_of};
use quorate_cli_core::connect::clients::ClientArgs;
use quorate_cli_core::output::failure::Failure;
use quorate_cli_core::output::{Column, Output};
use quorate_client::v1;
use serde_json::{Value, json};

const EXAMPLES: &str = "\
Each pattern is a regular expression for the names of queues and exchanges, as in RabbitMQ. '.*' matches all names, and
'' none. A user also has the permissions of its roles and tags.

Examples:
  quorate permission set ann '.*' '.*' '.*' --vhost shop
  quorate permission set mailer '' '' '^emails' --vhost shop
  quorate permission list                       of all virtual hosts, unless --vhost is given
  quorate permission delete ann --vhost shop";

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
}

struct Row {
    user: String,
    permissions: v1::Permissions,
}

pub(crate) async fn run(command: PermissionCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    let namespace = args.namespace().to_owned();

    match command {
        PermissionCommand::Set { name, configure, write, read } => {
            let text =
                format!("set the permissions of user {name} in virtual host {}", virtual_host_of(&namespace));
            let permissions = v1::Permissions { namespace, configure, write, read };
            client.set_permissions(&name, permissions.clone()).await?;

            output.result(text, &document(&Row { user: name, permissions }))
        }
        PermissionCommand::List => {
            let mut rows = Vec::new();
            for v1::User { name, permissions, .. } in client.users().await? {
                rows.extend(
                    permissions.into_iter().map(|permissions| Row { user: name.clone(), permissions }),
                );
            }
            if let Some(vhost) = &args.vhost {
                rows.retain(|row| row.permissions.namespace == namespace_of(vhost));
            }

            output.list(&rows, COLUMNS, document)
        }
        PermissionCommand::Delete { name } => revoke(&client, &name, &[namespace], output).await,
    }
}

const COLUMNS: &[Column<Row>] = &[
    ("USER", |row| row.user.clone()),
    ("VHOST", |row| virtual_host_of(&row.permissions.namespace).to_owned()),
    ("CONFIGURE", |row| format_pattern(&row.permissions.configure)),
    ("WRITE", |row| format_pattern(&row.permissions.write)),
    ("READ", |row| format_pattern(&row.permissions.read)),
];

fn format_pattern(pattern: &str) -> String {
    if pattern.is_empty() { "''" } else { pattern }.to_owned()
}

fn document(row: &Row) -> Value {
    let v1::Permissions { namespace, configure, write, read } = &row.permissions;

    json!({
        "user": row.user,
        "vhost": virtual_host_of(namespace),
        "configure": configure,
        "write": write,
        "read": read,
    })
}
