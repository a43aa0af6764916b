//! `quorate cluster …`

mod drain;
mod moving;
mod recover;
mod status;

use crate::args::ClientArgs;
use crate::clients::connect;
use crate::failure::Failure;
use crate::output::Output;
use clap::{Args, Subcommand};
use serde_json::json;
use std::time::Duration;

const EXAMPLES: &str = "\
`status` says in words what is wrong and what to do; it ends with 1 when something does not work, and with 3 when all works and less
is in reserve than should be.

Examples:
  quorate cluster status
  quorate cluster status --nodes 127.0.0.1:7412 --output json
  quorate cluster join 4                     waits for a node that was started with `quorate serve --join`
  quorate cluster replace 3 4                everything of the lost node 3 goes to the new node 4
  quorate cluster drain --local              before this machine's node is stopped";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show nodes, leaders, replication lag and any problems.
    Status {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Wait until a node started with `serve --join` is serving.
    Join {
        /// Id of the new node.
        node: u64,
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Move a node's replicas to other nodes, then remove it.
    ///
    /// Refused if too few nodes would remain.
    Remove {
        /// Id of the node to remove.
        node: u64,
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Remove a lost node after its replacement has joined.
    Replace {
        /// Id of the lost node.
        lost: u64,
        /// Id of the new node, started with `quorate serve --join`.
        new: u64,
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Continue with one node's data after most disks were lost.
    Recover(recover::RecoverArgs),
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
    Rebalance {
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Prepare a node to be stopped.
    ///
    /// Moves its leaders and clients to other nodes. Waits up to --timeout until the other nodes have a majority without it, and
    /// fails if they do not. Fails at once on a certificate error.
    Drain(drain::DrainArgs),
    /// Let a drained node serve again; a restart does the same.
    Undrain {
        #[command(flatten)]
        target: drain::Target,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// How long to wait for an operation that continues in the background.
#[derive(Args, Clone, Copy, Debug)]
struct Patience {
    /// How long to wait; the operation continues after that.
    #[arg(long = "wait", value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait: Duration,
}

pub(crate) async fn run(args: ClusterArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        ClusterCommand::Status { client } => {
            let status = connect(&client).await?.status().await?;
            if output.is_json() {
                output.document(&status::document(&status))?;
            } else {
                output.text(status::text(&status))?;
            }
            status::verdict(&status)
        }
        ClusterCommand::Join { node, patience, mut client } => {
            // The cluster itself may not be there yet.
            client.timeout = client.timeout.max(patience.wait);
            moving::joined(&connect(&client).await?, node, patience.wait).await?;
            output.result(format!("node {node} belongs to the cluster and serves"), &json!({ "node": node }))
        }
        ClusterCommand::Remove { node, patience, client } => {
            moving::remove(&connect(&client).await?, node, patience.wait).await?;
            output.result(format!("node {node} is removed: it may be stopped"), &json!({ "node": node }))
        }
        ClusterCommand::Replace { lost, new, patience, client } => {
            let cluster = connect(&client).await?;
            moving::joined(&cluster, new, patience.wait).await?;
            moving::remove(&cluster, lost, patience.wait).await?;
            let document = json!({ "removed": lost, "node": new });
            output.result(format!("what node {lost} had is elsewhere, and it is forgotten"), &document)
        }
        ClusterCommand::Recover(args) => recover::run(args, output).await,
        ClusterCommand::TransferLeader { group, to, client } => {
            let node = connect(&client).await?.transfer_leader(group, to).await?;
            output
                .result(format!("node {node} leads group {group}"), &json!({ "group": group, "node": node }))
        }
        ClusterCommand::Rebalance { patience, client } => {
            let done = moving::rebalance(&connect(&client).await?, patience.wait).await?;
            output.result(moving::text(&done), &moving::document(&done))
        }
        ClusterCommand::Drain(args) => drain::drain(args, output).await,
        ClusterCommand::Undrain { target, client } => drain::undrain(&target, client, output).await,
    }
}
