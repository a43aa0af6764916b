//! `quorate cluster drain` and `undrain`. Draining moves leadership and clients off a node, so that it can be stopped
//! safely.

use crate::connect::as_node::{AsNodeArgs, client_as_node};
use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::{Client, is_certificate_error, v1};
use quorate_node::WAITING_TO_DRAIN;
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time limit of the first attempt to connect. It is short, because the client retries a certificate error until the
/// limit.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The drain gets at least this long, even if connecting has used up `--timeout`.
const DRAIN_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Time between two checks whether the whole cluster is stopping.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Consecutive checks that must agree. A busy node that misses one check must not count as stopped.
const CHECKS_TO_AGREE: u32 = 4;

/// The node to drain or undrain.
#[derive(Args, Debug)]
#[group(required = true, multiple = false, args = ["node", "local", "as_node"])]
pub(crate) struct Target {
    /// The node's id.
    node: Option<u64>,
    /// Use the first node of --nodes, by default the local one.
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    as_node: AsNodeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    target: Target,
    /// Time for the node to restart. Afterwards another node can be drained.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = quorate_client::syntax::parse_duration)]
    expires_after: Duration,
    /// Stop waiting if the whole cluster is being stopped.
    ///
    /// Succeeds without draining when every other node is down or is also waiting to be drained, or when the node is halted or has
    /// no cluster. Meant for hooks that run before a node is stopped.
    #[arg(long)]
    unless_all_stop: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    response: v1::DrainResponse,
    /// False if the whole cluster is stopping.
    drained: bool,
}

pub(super) async fn drain(args: DrainArgs, output: Output) -> Result<(), Failure> {
    let deadline = Instant::now() + args.client.timeout;
    let (cluster, node) = connect_to(&args.target, args.client).await?;
    let time_limit = deadline.saturating_duration_since(Instant::now()).max(DRAIN_TIMEOUT_MIN);
    tokio::select! {
        biased;
        drained = cluster.drain(node, time_limit, args.expires_after) => {
            let response = drained?;
            let text = format!("drained node {}; you can stop it now", response.node);
            output.result(text, &Outcome { response, drained: true })
        }
        () = wait_until_all_stop(&cluster, node), if args.unless_all_stop => {
            let text = format!("node {node} does not serve, or all other nodes are down or stopping; you can stop it without draining it");
            output.result(text, &Outcome { response: v1::DrainResponse { node, handed_over: 0 }, drained: false })
        }
    }
}

pub(super) async fn undrain(target: &Target, client: ClientArgs, output: Output) -> Result<(), Failure> {
    let (cluster, node) = connect_to(target, client).await?;
    cluster.undrain(node).await?;
    output.result(format!("node {node} is no longer drained"), &v1::UndrainRequest { node })
}

/// Returns a client and the id of the target node. With `--local`, the client calls only that node, because the other
/// nodes may be unable to reach it.
async fn connect_to(target: &Target, mut client: ClientArgs) -> Result<(Client, u64), Failure> {
    if let Some(config) = target.as_node.config()? {
        return Ok((client_as_node(&config, &client)?, config.node.get()));
    }
    if target.local {
        client.nodes.truncate(1);
    }
    wait_until_reachable(client.clone()).await?;
    let cluster = client.connect().await?;
    let node = match target.node {
        Some(node) => node,
        None => cluster.status().await?.node,
    };
    Ok((cluster, node))
}

/// Connects in attempts of growing length, up to `--timeout`. A drain often has a timeout of many minutes, and retrying
/// a certificate error for that long would only delay the stop and hide the reason.
async fn wait_until_reachable(mut client: ClientArgs) -> Result<(), Failure> {
    let (timeout, started) = (client.timeout, Instant::now());
    let mut attempt_timeout = FIRST_CONNECT_TIMEOUT;
    loop {
        let remaining = timeout.saturating_sub(started.elapsed());
        client.timeout = attempt_timeout.min(remaining);
        match client.connect().await {
            Err(Failure::TimedOut { last, .. }) if is_certificate_error(&last) => {
                return Err(Failure::Certificate(last));
            }
            Err(Failure::TimedOut { .. }) if attempt_timeout < remaining => attempt_timeout *= 2,
            Err(Failure::TimedOut { nodes, last, .. }) => {
                return Err(Failure::TimedOut { after: timeout, nodes, last });
            }
            connected => return connected.map(drop),
        }
    }
}

/// Returns once all other nodes are down or waiting to be drained. A drain could then never finish, and there is no
/// majority left to protect. The same holds if the node itself runs no group, which a status without groups shows.
async fn wait_until_all_stop(cluster: &Client, node: u64) {
    let mut agreeing_checks = 0;
    while agreeing_checks < CHECKS_TO_AGREE {
        sleep(CHECK_INTERVAL).await;
        let all_stop = cluster
            .status()
            .await
            .is_ok_and(|status| status.groups.is_empty() || all_others_are_stopping(&status.nodes, node));
        agreeing_checks = if all_stop { agreeing_checks + 1 } else { 0 };
    }
}

/// Whether every node except `node` is down or waiting to be drained. A standby cannot help with a drain.
fn all_others_are_stopping(nodes: &[v1::Node], node: u64) -> bool {
    let mut others = nodes.iter().filter(|other| other.id != node && !other.standby);
    others.all(|other| !other.reachable || other.not_ready_reason.starts_with(WAITING_TO_DRAIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_node_keeps_the_drain_waiting() {
        let node = |id, reachable, unready: &str| v1::Node {
            id,
            reachable,
            not_ready_reason: unready.to_owned(),
            ..v1::Node::default()
        };
        let with_third = |third| all_others_are_stopping(&[node(1, true, ""), node(2, false, ""), third], 1);
        assert!(with_third(node(3, false, "")));
        assert!(with_third(node(3, true, WAITING_TO_DRAIN)));
        assert!(with_third(v1::Node { standby: true, ..node(9, true, "") }));
        assert!(!with_third(node(3, true, "")));
        assert!(!with_third(node(3, true, "this node is not a voter of group 1 yet")));
    }
}
