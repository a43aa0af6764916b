//! The list of commands, and the option `--output`. Each command declares its own arguments next to its code.

use crate::commands::access::{connection, permission, profile, quota, role, token, user};
use crate::commands::cluster::{self, bench, dev, health, prove, serve, top};
use crate::commands::completion;
use crate::commands::messages::{consume, dead_letters, producer, publish, read, request, tail, trace};
use crate::commands::topology::{binding, mqtt, policy, queue, search, topic, vhost};
use crate::commands::transfer::{
    backup, definitions, export, import, link, migrate, move_messages, restore, webhook,
};
use crate::output::{COMMON_OPTIONS, Format};
use clap::{Parser, Subcommand};

/// A clustered, durable publish/subscribe broker.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, max_term_width = 110)]
pub(crate) struct Cli {
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Text, env = "QUORATE_OUTPUT")]
    #[arg(value_name = "FORMAT", help_heading = COMMON_OPTIONS)]
    pub(crate) output: Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

// A new command also needs a line in the overview in `help`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one node.
    Serve(Box<serve::ServeArgs>),
    /// Check whether a node is healthy, for containers and scripts.
    Health(health::HealthArgs),
    /// Run a three-node cluster on this machine, for development.
    Dev(dev::DevArgs),
    /// List the saved connection settings that --profile selects.
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Print a tab completion script for a shell.
    Completion(completion::CompletionArgs),
    /// Describe the common options and the exit statuses.
    Options,
    /// Create, list, describe, configure and delete topics.
    #[command(subcommand, visible_alias = "exchange")]
    Topic(topic::TopicCommand),
    /// Create, list, describe, bind, pause, purge and delete queues.
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Create, list and delete virtual hosts.
    #[command(subcommand)]
    Vhost(vhost::VhostCommand),
    /// List the bindings of all topics.
    #[command(subcommand)]
    Binding(binding::BindingCommand),
    /// Set, list and delete the policies of a virtual host.
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Create shovels, and list, pause and delete links.
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Post the messages of a queue to a URL.
    #[command(subcommand)]
    Webhook(webhook::WebhookCommand),
    /// Find queues, streams and exchanges in all virtual hosts.
    Search(search::SearchArgs),
    /// Print the messages of a topic as they pass, with their queues.
    Tail(tail::TailArgs),
    /// Tell what has happened to a message, by ID or routing key.
    Trace(trace::TraceArgs),
    /// Limit the publish rate and streams of virtual hosts and users.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// List, show and delete producers.
    #[command(subcommand)]
    Producer(producer::ProducerCommand),
    /// List and close client connections.
    #[command(subcommand)]
    Connection(connection::ConnectionCommand),
    /// Show and delete MQTT sessions and retained messages.
    #[command(subcommand)]
    Mqtt(mqtt::MqttCommand),
    /// Create, change, list and delete users.
    #[command(subcommand)]
    User(user::UserCommand),
    /// Set, list and delete the permissions of users in virtual hosts.
    #[command(subcommand)]
    Permission(permission::PermissionCommand),
    /// Create, list, show and delete roles, which grant permissions to users.
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Create signing keys and tokens.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Publish a message, the lines of standard input, or a file.
    Publish(publish::PublishArgs),
    /// Publish a message and print the consumer's reply.
    Request(request::RequestArgs),
    /// Print and ack the messages of a queue.
    Consume(consume::ConsumeArgs),
    /// Move messages to another queue or a topic, exactly once.
    Move(move_messages::MoveArgs),
    /// Deliver the dead letters of a queue again.
    Redrive(dead_letters::RedriveArgs),
    /// Delete the dead letters of a queue.
    Discard(dead_letters::DiscardArgs),
    /// Print the retained messages of a topic without consuming them.
    Read(read::ReadArgs),
    /// Show the cluster's status, and add, drain or remove nodes.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// The same as `cluster status`.
    Status(cluster::StatusArgs),
    /// Save virtual hosts to a file while they are in use.
    Backup(backup::BackupArgs),
    /// Restore virtual hosts from a backup.
    Restore(restore::RestoreArgs),
    /// Export and import queues, policies and users, also from RabbitMQ.
    #[command(subcommand)]
    Definitions(definitions::DefinitionsCommand),
    /// Move the definitions and messages of a running RabbitMQ to Quorate.
    Migrate(migrate::MigrateArgs),
    /// Write the messages of a topic or queue as JSON lines.
    Export(export::ExportArgs),
    /// Publish JSON lines, each exactly once.
    Import(import::ImportArgs),
    /// Watch the rates of nodes, groups, topics and queues.
    Top(top::TopArgs),
    /// Measure throughput and latency.
    Bench(bench::BenchArgs),
    /// Kill nodes under load and check that no message is lost.
    Prove(prove::ProveArgs),
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn command_tree_is_consistent() {
        crate::app::help::command().debug_assert();
    }

    #[test]
    fn every_command_and_argument_has_help() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no help text");
            for argument in command.get_arguments().filter(|a| !a.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{path}: {} has no help text", argument.get_id());
            }
            command.get_subcommands().for_each(|c| check(c, &path));
        }
        check(&Cli::command(), "");
    }
}
