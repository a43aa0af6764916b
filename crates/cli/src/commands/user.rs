//! `quorate user`: manages users, their passwords and their roles.

use super::role::{format_grant, grant_document};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use crate::process::secrets;
use clap::{Args, Subcommand};
use quorate_client::{Client, v1};
use serde_json::{Value, json};
use std::path::PathBuf;

const EXAMPLES: &str = "\
Passwords are read from the terminal, a file or standard input, never from an argument.

Examples:
  quorate user add ann --role clerk --user admin --password-file admin.txt --ca ca.crt
  quorate user add robot --role clerk --new-password-file robot.txt
  quorate user add shop.example.com --role clerk --no-password      logs in with a certificate or a token
  quorate user password ann
  quorate user roles ann clerk reader
  quorate user list
  quorate user whoami";

#[derive(Args, Debug)]
pub(crate) struct NewPassword {
    /// Read the new password from this file [default: prompt, or standard input].
    #[arg(long, value_name = "PATH")]
    new_password_file: Option<PathBuf>,
    /// Set no password; the user needs a token or certificate.
    #[arg(long, conflicts_with = "new_password_file")]
    no_password: bool,
}

impl NewPassword {
    fn read(&self, user: &str, client: &Client) -> Result<Option<String>, Failure> {
        if self.no_password {
            return Ok(None);
        }
        client.check_can_send_password()?;
        secrets::new_password(user, self.new_password_file.as_deref()).map(Some)
    }
}

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum UserCommand {
    /// Create a user.
    Add {
        /// Name of the user.
        name: String,
        /// Role to assign; may be repeated.
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Change or remove a user's password.
    Password {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Replace a user's roles.
    Roles {
        /// Name of the user.
        name: String,
        /// New roles; a user without roles has no permissions.
        roles: Vec<String>,
    },
    /// List the users.
    List,
    /// Delete a user.
    Delete {
        /// Name of the user.
        name: String,
    },
    /// Show the user, roles and grants of your credentials.
    Whoami,
}

pub(crate) async fn run(command: UserCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    match command {
        UserCommand::Add { name, roles, password } => {
            let client = args.lazy_client()?;
            let password = password.read(&name, &client)?;
            client.create_user(&name, password.as_deref(), &roles).await?;
            output.result(format!("user {name} is ready"), &json!({ "user": name, "roles": roles }))
        }
        UserCommand::Password { name, password } => {
            let client = args.lazy_client()?;
            let password = password.read(&name, &client)?;
            client.change_password(&name, password.as_deref()).await?;
            output.result(format!("changed the password of user {name}"), &json!({ "user": name }))
        }
        UserCommand::Roles { name, roles } => {
            args.connect().await?.set_roles(&name, &roles).await?;
            let text = if roles.is_empty() { "none".to_owned() } else { roles.join(", ") };
            output.result(format!("roles of user {name}: {text}"), &json!({ "user": name, "roles": roles }))
        }
        UserCommand::List => output.list(&args.connect().await?.users().await?, COLUMNS, document),
        UserCommand::Delete { name } => {
            args.connect().await?.delete_user(&name).await?;
            output.result(format!("deleted user {name}"), &json!({ "user": name }))
        }
        UserCommand::Whoami => show_caller(&args.connect().await?, output).await,
    }
}

async fn show_caller(client: &Client, output: Output) -> Result<(), Failure> {
    let v1::WhoAmIResponse { user, roles, grants } = client.who_am_i().await?;
    let text = if user.is_empty() {
        "this cluster does not require a login; everything is permitted".to_owned()
    } else {
        let lines: String = grants.iter().map(|grant| format!("\n  {}", format_grant(grant))).collect();
        format!("{user}, with the roles: {}{lines}", roles.join(", "))
    };
    let grants: Vec<Value> = grants.iter().map(grant_document).collect();
    output.result(text, &json!({ "user": user, "roles": roles, "grants": grants }))
}

const COLUMNS: &[Column<v1::User>] = &[
    ("USER", |user| user.name.clone()),
    ("ROLES", |user| user.roles.join(", ")),
    ("PASSWORD", |user| if user.has_password { "yes" } else { "no" }.to_owned()),
    ("TAGS", |user| user.tags.join(", ")),
    ("OWN GRANTS", |user| user.grants.iter().map(format_grant).collect::<Vec<_>>().join(" ")),
];

fn document(user: &v1::User) -> Value {
    json!({
        "user": user.name,
        "roles": user.roles,
        "has_password": user.has_password,
        "tags": user.tags,
        "grants": user.grants.iter().map(grant_document).collect::<Value>(),
    })
}
