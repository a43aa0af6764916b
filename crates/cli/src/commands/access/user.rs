//! `quorate user`: manages users, with their passwords, roles, tags and personal grants.

use super::role::format_grant;
use crate::connect::as_node::AsNodeArgs;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use crate::process::secrets;
use clap::{Args, Subcommand};
use quorate_client::{Client, v1};
use quorate_types::Refusal;
use serde::Serialize;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Passwords are read from the terminal, a file or standard input, never from an argument.

Examples:
  quorate user add ann --role clerk --user admin --password-file admin.txt --ca ca.crt
  quorate user add robot --role clerk --new-password-file robot.txt
  quorate user add shop.example.com --role clerk --no-password      logs in with a certificate or a token
  quorate user add sensor-17 --role device --generate-password
  quorate user add shovel --tag impersonator      then see `quorate permission`
  quorate user password ann
  quorate user password ann --close-connections      if the old password was stolen
  quorate user password admin --as-node /etc/quorate/quorate.toml      on a node, if the password is lost
  quorate user roles ann clerk reader
  quorate user tags ann monitoring
  quorate user revoke ann shop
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
    /// Generate a random password, and print it.
    ///
    /// Use this for devices. A random password needs no slow hash, so thousands can log in within a second.
    #[arg(long, conflicts_with_all = ["new_password_file", "no_password"])]
    generate_password: bool,
}

impl NewPassword {
    fn read(&self, user: &str, client: &Client) -> Result<Option<String>, Failure> {
        if self.no_password {
            return Ok(None);
        }
        client.check_can_send_password()?;

        if self.generate_password {
            return Ok(Some(secrets::random_password().map_err(Failure::Output)?.trim_end().to_owned()));
        }
        secrets::new_password(user, self.new_password_file.as_deref()).map(Some)
    }

    /// Prints the result of a command, with the password if it was generated.
    fn report(
        &self,
        mut text: String,
        request: impl Serialize,
        password: Option<String>,
        output: Output,
    ) -> Result<(), Failure> {
        let password = password.filter(|_| self.generate_password);
        if let Some(password) = &password {
            text += &format!("\npassword: {password}");
        }
        output.result(text, &WithPassword { request, password })
    }
}

/// A request never serializes its password. This adds the password that the command has generated.
#[derive(Serialize)]
struct WithPassword<R> {
    #[serde(flatten)]
    request: R,
    password: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Consent {
    /// Continue even if that removes the last administrator.
    #[arg(long)]
    yes: bool,
}

impl Consent {
    /// A request that changes nothing yet.
    fn update_of(&self, name: &str) -> v1::UpdateUserRequest {
        v1::UpdateUserRequest {
            user: name.to_owned(),
            allow_no_administrator: self.yes,
            ..Default::default()
        }
    }
}

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum UserCommand {
    /// Create a user.
    #[command(alias = "create")]
    Add {
        /// Name of the user.
        name: String,
        /// Role to assign; may be repeated.
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
        /// RabbitMQ tag, such as administrator; may be repeated.
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<String>,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Change or remove a user's password.
    Password {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        password: NewPassword,
        /// Also close the connections that logged in with an old password.
        #[arg(long)]
        close_connections: bool,
        #[command(flatten)]
        as_node: AsNodeArgs,
    },
    /// Replace a user's roles.
    Roles {
        /// Name of the user.
        name: String,
        /// New roles; omit them to remove all roles.
        roles: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Replace a user's RabbitMQ tags.
    Tags {
        /// Name of the user.
        name: String,
        /// New tags; omit them to remove all tags.
        ///
        /// The tags administrator, monitoring, management, policymaker and impersonator give permissions. Other tags
        /// are stored and ignored.
        #[arg(value_name = "TAG")]
        tags: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Remove a user's personal grants in some virtual hosts.
    ///
    /// Personal grants are RabbitMQ's permissions for a virtual host. The user keeps its roles and tags.
    Revoke {
        /// Name of the user.
        name: String,
        /// Virtual hosts of the grants, as `quorate user list` shows them.
        #[arg(value_name = "VHOST", required = true)]
        vhosts: Vec<String>,
    },
    /// List the users.
    List,
    /// Delete a user.
    Delete {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Show the user, roles and grants of your credentials.
    Whoami,
}

pub(crate) async fn run(command: UserCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    match command {
        UserCommand::Add { name, roles, tags, password: source } => {
            let client = args.lazy_client()?;
            let password = source.read(&name, &client)?;
            let text = format!("user {name} is ready");

            let request = v1::CreateUserRequest {
                user: name,
                roles,
                password: password.clone(),
                tags,
                password_is_random: source.generate_password,
            };
            client.create_user_from(request.clone()).await?;
            source.report(text, request, password, output)
        }
        UserCommand::Password { name, password: source, close_connections, as_node } => {
            let client = as_node.lazy_client(&args)?;
            let password = source.read(&name, &client)?;

            let request = v1::UpdateUserRequest {
                user: name.clone(),
                password: password.clone(),
                remove_password: password.is_none(),
                password_is_random: source.generate_password,
                close_connections,
                ..Default::default()
            };
            client.update_user(request.clone()).await?;

            let connections = if close_connections {
                "closed the connections that logged in with an old password"
            } else {
                "open connections continue; to end all of them, repeat the command with --close-connections"
            };
            let text = format!("changed the password of user {name}\n{connections}");
            source.report(text, request, password, output)
        }
        UserCommand::Roles { name, roles, consent } => {
            let text = format!("roles of user {name}: {}", join_or_none(&roles));
            let request =
                v1::UpdateUserRequest { roles: Some(v1::Roles { names: roles }), ..consent.update_of(&name) };

            args.connect().await?.update_user(request.clone()).await?;
            output.result(text, &request)
        }
        UserCommand::Tags { name, tags, consent } => {
            let text = format!("tags of user {name}: {}", join_or_none(&tags));
            let request =
                v1::UpdateUserRequest { tags: Some(v1::Tags { names: tags }), ..consent.update_of(&name) };

            args.connect().await?.update_user(request.clone()).await?;
            output.result(text, &request)
        }
        UserCommand::Revoke { name, vhosts } => revoke(&args.connect().await?, &name, &vhosts, output).await,
        UserCommand::List => output.list(&args.connect().await?.users().await?, COLUMNS),
        UserCommand::Delete { name, consent } => {
            let request = v1::DeleteUserRequest { user: name.clone(), allow_no_administrator: consent.yes };
            args.connect().await?.delete_user_from(request.clone()).await?;
            output.result(format!("deleted user {name}"), &request)
        }
        UserCommand::Whoami => show_caller(&args.connect().await?, output).await,
    }
}

/// Removes personal grants, and prints the remaining ones.
///
/// The node ignores a virtual host without grants, so that a request can be retried. This command refuses it, because a typing
/// error would leave the user's access in place.
pub(super) async fn revoke(
    client: &Client,
    name: &str,
    vhosts: &[String],
    output: Output,
) -> Result<(), Failure> {
    if let Some(user) = client.user(name).await? {
        check_has_grants(&user, vhosts).map_err(Failure::Refused)?;
    }
    client.revoke_grants(name, vhosts).await?;

    let user = client.user(name).await?.unwrap_or_default();
    let grants: Vec<String> = user.grants.iter().map(format_grant).collect();
    let text = format!("remaining grants of user {name}, without its roles: {}", join_or_none(&grants));

    output.result(text, &user)
}

fn check_has_grants(user: &v1::User, vhosts: &[String]) -> Result<(), Refusal> {
    for vhost in vhosts {
        if !user.grants.iter().any(|grant| grant.vhost == *vhost) {
            return Err(Refusal::invalid(format!(
                "user {} has no personal grants in {vhost}, so nothing was revoked: choose a virtual host that \
                 `quorate user list` shows",
                user.name
            )));
        }
    }

    Ok(())
}

fn join_or_none(words: &[String]) -> String {
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

async fn show_caller(client: &Client, output: Output) -> Result<(), Failure> {
    let caller = client.who_am_i().await?;
    let v1::WhoAmIResponse { user, roles, grants } = &caller;

    let text = if user.is_empty() {
        "this cluster does not require a login; everything is permitted".to_owned()
    } else {
        let lines: String = grants.iter().map(|grant| format!("\n  {}", format_grant(grant))).collect();
        format!("{user}, with the roles: {}{lines}", roles.join(", "))
    };
    output.result(text, &caller)
}

const COLUMNS: &[Column<v1::User>] = &[
    ("USER", |user| user.name.clone()),
    ("ROLES", |user| user.roles.join(", ")),
    ("PASSWORD", |user| if user.has_password { "yes" } else { "no" }.to_owned()),
    ("TAGS", |user| user.tags.join(", ")),
    ("OWN GRANTS", |user| user.grants.iter().map(format_grant).collect::<Vec<_>>().join(" ")),
];
