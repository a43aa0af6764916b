//! The commands that run, manage, watch and test the nodes of a cluster.
//!
//! This file has `quorate cluster`, which sets up a cluster, shows its status, and adds, removes, drains and rebalances its nodes.

mod authority;
pub(crate) mod bench;
pub(crate) mod dev;
mod drain;
pub(crate) mod health;
mod membership;
pub(crate) mod prove;
mod rebuild;
mod recover;
mod replicas;
pub(crate) mod serve;
mod setup;
mod status;
mod status_document;
pub(crate) mod top;

use crate::connect::as_node::AsNodeArgs;
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::{Args, Subcommand};
use quorate_client::v1;
use status_document::StatusDocument;
use std::time::Duration;

const EXAMPLES: &str = "\
`status` lists each problem with advice on how to fix it. It exits with 1 if part of the cluster does not work, and
with 3 if the cluster works but has warnings, such as reduced redundancy.

Examples:
  quorate cluster init host-1 host-2 host-3  create the files for three machines
  quorate cluster status
  quorate cluster status --nodes 127.0.0.1:7412 --output json
  quorate cluster join 4                     wait for a node started with `quorate serve --join`
  quorate cluster replace 3 4                replace the lost node 3 with the new node 4
  quorate cluster replicas 5                 survive the failure of two nodes
  quorate cluster drain --local              prepare this machine's node to be stopped";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum ClusterCommand {
    /// Show nodes, leaders, replication lag and any problems.
    Status(StatusArgs),
    /// Create the certificates and configuration files of a new cluster.
    ///
    /// Writes a certificate authority, the password of the user admin, and one directory for each node, with a script
    /// that installs the node. Contacts no machine.
    Init(setup::InitArgs),
    /// Create the certificate and configuration file of an additional node.
    ///
    /// Needs the directory that `cluster init` wrote. The node joins the cluster when it starts.
    InitNode(setup::InitNodeArgs),
    /// Create new certificates and keys for all nodes.
    ///
    /// Changes only the directory that `cluster init` wrote. Install the files on the nodes afterwards.
    RenewCertificates(setup::DirectoryArgs),
    /// Wait until a node started with `serve --join` is serving.
    ///
    /// For a standby, waits until it has a copy of every group.
    Join {
        /// Id of the new node.
        node: u64,
        #[command(flatten)]
        args: WaitArgs,
    },
    /// Move a node's replicas to other nodes, then remove it.
    ///
    /// Refused if too few nodes would remain.
    Remove {
        /// Id of the node to remove.
        node: u64,
        #[command(flatten)]
        args: WaitArgs,
    },
    /// Remove a lost node after its replacement has joined.
    Replace {
        /// Id of the lost node.
        lost: u64,
        /// Id of the new node, started with `quorate serve --join`.
        new: u64,
        #[command(flatten)]
        args: WaitArgs,
    },
    /// Show or set the number of replicas, which is 3 or 5.
    ///
    /// Sets the count of the cluster, which applies to all virtual hosts without their own. With --vhost on the
    /// command line, it sets the count of that virtual host; a profile or QUORATE_VHOST does not select one. Waits until the
    /// groups have their new voters. They keep serving during the change.
    Replicas(replicas::ReplicasArgs),
    /// Recover from the loss of most disks, or promote a standby.
    Recover(recover::RecoverArgs),
    /// Replace a node's data with that of the other nodes.
    Rebuild(rebuild::RebuildArgs),
    /// Move the leadership of a group to another node.
    TransferLeader {
        /// Group number, as shown by `cluster status`.
        group: u64,
        /// The new leader [default: the most up-to-date node].
        #[arg(long, value_name = "ID")]
        to: Option<u64>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Spread leaders and replicas evenly over the nodes.
    Rebalance(WaitArgs),
    /// Prepare a node to be stopped.
    ///
    /// Moves leadership and clients to other nodes. Waits up to --timeout until the other nodes have a majority without
    /// this node, and fails if they do not. Fails immediately on a certificate error.
    Drain(drain::DrainArgs),
    /// Let a drained node serve again; a restart does the same.
    Undrain {
        #[command(flatten)]
        target: drain::Target,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    as_node: AsNodeArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// The options of a subcommand that waits for a background operation of the cluster.
#[derive(Args, Debug)]
pub(crate) struct WaitArgs {
    /// How long to wait for completion.
    ///
    /// The operation continues in the background if the command times out.
    #[arg(long = "wait", value_name = "DURATION", default_value = "10m", value_parser = quorate_client::syntax::parse_duration)]
    wait: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

/// `typed_vhost` is the virtual host that the command line itself names.
pub(crate) async fn run(
    command: ClusterCommand,
    typed_vhost: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status(StatusArgs { as_node, client }) => {
            let status = as_node.lazy_client(&client)?.status().await?;
            output.result(status::text(&status), &StatusDocument(&status))?;
            status::check_problems(&status)
        }
        ClusterCommand::Join { node, args: WaitArgs { wait, mut client } } => {
            // The cluster itself may still be starting.
            client.timeout = client.timeout.max(wait);
            let joined = membership::wait_until_joined(&client.connect().await?, node, wait).await?;
            output.result(format!("node {node} has joined the cluster and is ready"), &joined)
        }
        ClusterCommand::Remove { node, args: WaitArgs { wait, client } } => {
            membership::remove(&client.connect().await?, node, wait).await?;
            output
                .result(format!("removed node {node}; you can stop it now"), &v1::RemoveNodeRequest { node })
        }
        ClusterCommand::Replace { lost, new, args: WaitArgs { wait, client } } => {
            let cluster = client.connect().await?;
            let joined = membership::wait_until_joined(&cluster, new, wait).await?;
            membership::remove(&cluster, lost, wait).await?;
            output.result(format!("replaced node {lost} with node {new}"), &joined)
        }
        ClusterCommand::Replicas(args) => replicas::run(args, typed_vhost, output).await,
        ClusterCommand::Init(args) => setup::init(&args, output),
        ClusterCommand::InitNode(args) => setup::init_node(&args, output),
        ClusterCommand::RenewCertificates(args) => setup::renew_certificates(&args, output),
        ClusterCommand::Rebuild(args) => rebuild::run(args, output).await,
        ClusterCommand::Recover(args) => recover::run(args, output).await,
        ClusterCommand::TransferLeader { group, to, client } => {
            let node = client.connect().await?.transfer_leader(group, to).await?;
            output.result(format!("node {node} leads group {group}"), &v1::TransferLeaderResponse { node })
        }
        ClusterCommand::Rebalance(WaitArgs { wait, client }) => {
            let client = client.connect().await?;
            let moves = membership::rebalance(&client, wait).await?;
            let empty_nodes = membership::empty_nodes(&client.serving_status().await?);

            let text = membership::format_moves(&moves, &empty_nodes);
            output.result(text, &membership::Rebalanced { moves, empty_nodes })
        }
        ClusterCommand::Drain(args) => drain::drain(args, output).await,
        ClusterCommand::Undrain { target, client } => drain::undrain(&target, client, output).await,
    }
}
