//! `quorate role`: manages roles. A role is a named list of grants, each of which gives permissions on the topics and
//! queues that match a filter or a regular expression.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use clap::Subcommand;
use quorate_client::{Reason, Refusal, v1};
use quorate_types::{Permission, RoleName};

const EXAMPLES: &str = "\
A grant is PERMISSIONS@VHOST:NAMES. PERMISSIONS is a comma-separated list of publish, consume, configure, administer
and observe. The virtual host * means all virtual hosts. NAMES is a filter over the names of topics and
queues: * matches one word between dots, and # any number of words. VHOST defaults to `/`,
and NAMES to all names.

Write ~REGEX instead of :NAMES to select names with a regular expression, as in RabbitMQ.

Examples:
  quorate role put clerk publish,consume@shop:orders.#
  quorate role put ops configure,consume@shop administer@*
  quorate role put reader consume
  quorate role put app 'configure,publish,consume@shop~^app-'
  quorate role put device publish,consume,configure --topic-permission amq.topic '^up\\.{client_id}\\.' '^down\\.{client_id}\\.'
  quorate role list
  quorate role show clerk
  quorate role delete clerk";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum RoleCommand {
    /// Create a role, or replace its grants and topic permissions.
    ///
    /// The change also applies to open streams.
    Put {
        /// Name of the role.
        name: String,
        /// Grants, each as PERMISSIONS@VHOST:NAMES or PERMISSIONS@VHOST~REGEX.
        #[arg(value_name = "GRANT", value_parser = parse_grant)]
        grants: Vec<v1::Grant>,
        /// Restrict the routing keys of TOPIC or TOPIC@VHOST; may be repeated.
        ///
        /// WRITE and READ are regular expressions, as for `quorate permission set-topic`.
        #[arg(long, num_args = 3, value_names = ["TOPIC", "WRITE", "READ"])]
        topic_permission: Vec<String>,
    },
    /// List all roles except the built-in role `admin`.
    List,
    /// Show the grants of a role.
    Show {
        /// Name of the role.
        name: String,
    },
    /// Delete a role that is not assigned to any user.
    Delete {
        /// Name of the role.
        name: String,
    },
}

pub(crate) async fn run(command: RoleCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;
    match command {
        RoleCommand::Put { name, grants, topic_permission } => {
            let topic_permissions =
                topic_permission.as_chunks().0.iter().map(parse_topic_permission).collect();
            let role = v1::UserRole { name, grants, topic_permissions };
            client.put_role_from(role.clone()).await?;

            output.result(format!("saved role {}", role.name), &role)
        }
        RoleCommand::List => {
            let columns: &[Column<v1::UserRole>] =
                &[("ROLE", |role| role.name.clone()), ("GRANTS", |role| format_grants(role).join(" "))];
            output.list(&client.roles().await?, columns)
        }
        RoleCommand::Show { name } => {
            let roles = client.roles().await?;
            let Some(role) = roles.into_iter().chain([admin_role()]).find(|role| role.name == name) else {
                let message = format!("role {name} does not exist");
                return Err(Failure::Refused(Refusal::new(Reason::RoleNotFound, message)));
            };
            output.result(format_grants(&role).join("\n"), &role)
        }
        RoleCommand::Delete { name } => {
            client.delete_role(&name).await?;
            output.result(format!("deleted role {name}"), &v1::DeleteRoleRequest { role: name })
        }
    }
}

/// Describes the built-in role, which permits everything. The cluster does not store or list it.
fn admin_role() -> v1::UserRole {
    let permissions = Permission::ALL.map(|permission| permission.as_str().to_owned()).to_vec();
    let grant =
        v1::Grant { permissions, vhost: "*".to_owned(), name_filter: "#".to_owned(), name_regex: None };
    v1::UserRole { name: RoleName::ADMIN.to_owned(), grants: vec![grant], topic_permissions: Vec::new() }
}

fn parse_grant(text: &str) -> Result<v1::Grant, String> {
    let (permissions, scope) = text.split_once('@').unwrap_or((text, ""));
    let permissions: Vec<String> = permissions.split(',').map(str::to_owned).collect();
    if permissions.iter().any(String::is_empty) {
        return Err("expected PERMISSIONS@VHOST:NAMES, such as publish,consume@shop:orders.#".to_owned());
    }

    let (vhost, names) = scope.split_at(scope.find([':', '~']).unwrap_or(scope.len()));
    let vhost = if vhost.is_empty() { "/" } else { vhost }.to_owned();
    let unnamed = v1::Grant { permissions, vhost, ..v1::Grant::default() };

    Ok(match names.split_at_checked(1) {
        Some(("~", regex)) => v1::Grant { name_regex: Some(regex.to_owned()), ..unnamed },
        None | Some((_, "")) => v1::Grant { name_filter: "#".to_owned(), ..unnamed },
        Some((_, filter)) => v1::Grant { name_filter: filter.to_owned(), ..unnamed },
    })
}

fn parse_topic_permission([topic, write, read]: &[String; 3]) -> v1::TopicPermission {
    let (topic, vhost) = topic.rsplit_once('@').unwrap_or((topic, "/"));

    v1::TopicPermission {
        vhost: vhost.to_owned(),
        topic: topic.to_owned(),
        write: write.clone(),
        read: read.clone(),
    }
}

/// Formats a grant as `PERMISSIONS@VHOST:NAMES` or `PERMISSIONS@VHOST~REGEX`.
pub(super) fn format_grant(grant: &v1::Grant) -> String {
    let permissions = grant.permissions.join(",");
    match &grant.name_regex {
        Some(regex) => format!("{permissions}@{}~{regex}", grant.vhost),
        None => format!("{permissions}@{}:{}", grant.vhost, grant.name_filter),
    }
}

fn format_grants(role: &v1::UserRole) -> Vec<String> {
    let restrictions =
        role.topic_permissions.iter().map(|v1::TopicPermission { vhost, topic, write, read }| {
            format!("--topic-permission {topic}@{vhost} '{write}' '{read}'")
        });

    role.grants.iter().map(format_grant).chain(restrictions).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_is_parsed_with_defaults_and_formatted() {
        let role = |text| v1::UserRole {
            name: "r".to_owned(),
            grants: vec![parse_grant(text).unwrap()],
            ..Default::default()
        };
        for (given, expected) in [
            ("consume", "consume@/:#"),
            ("publish,consume@shop:orders.#", "publish,consume@shop:orders.#"),
            ("administer@*", "administer@*:#"),
            ("publish@:a.*", "publish@/:a.*"),
            ("publish@shop:a~b", "publish@shop:a~b"),
            ("publish@~^(?:a|b)@c", "publish@/~^(?:a|b)@c"),
            ("configure@shop~", "configure@shop~"),
        ] {
            assert_eq!(format_grants(&role(given)), [expected]);
        }
        for bad in ["", "@shop", "publish,@shop"] {
            assert!(parse_grant(bad).is_err(), "{bad}");
        }
    }
}
