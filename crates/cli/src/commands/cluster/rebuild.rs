//! `quorate cluster rebuild`: makes a stopped node replace its data with that of the other nodes.

use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_node::{Config, Environment, cancel_rebuild, request_rebuild};
use quorate_types::NodeId;
use serde::Serialize;
use std::path::PathBuf;

const DETAILS: &str = "\
Use this command after `cluster status` has reported STATE_DIFFERS for a node. Stop that node, run the command on its
machine, and start the node again. Once the other nodes have agreed, it moves its data to a subdirectory aside-N and
copies all data from them. Nothing is deleted.

Rebuild one node at a time. The others agree only while they have a majority without it.";

#[derive(Args, Debug)]
#[command(after_help = DETAILS)]
pub(crate) struct RebuildArgs {
    /// Data directory of the node, which must be stopped.
    #[arg(long, value_name = "PATH", env = "QUORATE_DATA_DIR")]
    data_dir: PathBuf,
    /// Withdraw an earlier request that the other nodes have refused.
    #[arg(long)]
    cancel: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// Whether there was a request to withdraw.
    Cancelled(bool),
    /// The node that is rebuilt at its next start.
    Node(NodeId),
}

pub(super) async fn run(args: RebuildArgs, output: Output) -> Result<(), Failure> {
    if !args.data_dir.is_dir() {
        return Err(Failure::Usage(format!("{} is not a directory", args.data_dir.display())));
    }
    let environment = Environment::production(&args.data_dir, &Config::default())?;
    if args.cancel {
        let is_cancelled =
            cancel_rebuild(&environment).await.map_err(|error| Failure::Usage(error.to_string()))?;
        let text =
            if is_cancelled { "the node keeps its data: start it now" } else { "no rebuild was requested" };
        return output.result(text, &Outcome::Cancelled(is_cancelled));
    }

    let node = request_rebuild(&environment).await.map_err(|error| Failure::Usage(error.to_string()))?;

    let text = format!(
        "start node {node} now. It moves its data to a subdirectory, and copies all data from the other nodes."
    );
    output.result(text, &Outcome::Node(node))
}
