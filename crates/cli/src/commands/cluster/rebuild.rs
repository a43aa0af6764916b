//! `quorate cluster rebuild`: makes a running node replace its data with that of the other nodes.

use super::WaitArgs;
use crate::connect::as_node::AsNodeArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use serde::Serialize;

const DETAILS: &str = "\
Use this command when `cluster status` advises it, because a node differs from the others or was left out of a
recovery. The node restarts, moves its data to a subdirectory aside-N, and copies all data from the other nodes.
Nothing is deleted.

Rebuild one node at a time. The others agree only while every group has a majority without it.";

#[derive(Args, Debug)]
#[command(after_help = DETAILS)]
pub(crate) struct RebuildArgs {
    /// Id of the node, which must be running.
    node: u64,
    #[command(flatten)]
    as_node: AsNodeArgs,
    #[command(flatten)]
    waiting: WaitArgs,
}

#[derive(Serialize)]
struct Rebuilt {
    node: u64,
}

pub(super) async fn run(args: RebuildArgs, output: Output) -> Result<(), Failure> {
    let RebuildArgs { node, as_node, waiting } = args;
    let client = as_node.lazy_client(&waiting.client)?;

    // Without this call, a wrong address would be tried for the whole time.
    client.status().await?;
    client.rebuild(node, waiting.wait).await?;

    let text = format!(
        "node {node} has moved its data to a subdirectory, and copies all data from the other nodes. Watch `quorate cluster status`."
    );
    output.result(text, &Rebuilt { node })
}
