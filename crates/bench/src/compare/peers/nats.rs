//! Starts a cluster of three NATS servers with JetStream, and finds the leader of a stream.

use super::{NODES, PeerCluster, find_binary, make_directory, supervised_process, write_file};
use anyhow::{Context, Result};
use async_nats::jetstream;
use quorate_bench::{JetStream, Layout, Target};
use quorate_processes::Ports;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The timeout of a JetStream request. A server without a leader does not respond, so callers retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The prefix of the server names, which is followed by the node number.
const SERVER_NAME_PREFIX: &str = "nats";

/// When a server syncs its writes to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NatsSync {
    /// Every two minutes.
    Default,
    /// Before each confirm.
    Always,
}

/// Starts a cluster and waits until a stream with three replicas can be created.
///
/// Uses the binary below `root`, or the system's if `root` is `None`. All files are written to `directory`, which
/// should be empty.
///
/// # Errors
/// [`super::NotInstalled`] if nats-server is not found, or another error if the cluster fails to start.
pub(crate) async fn start_nats(root: Option<&Path>, directory: &Path, sync: NatsSync) -> Result<PeerCluster> {
    let program = find_binary("nats-server", root)?;
    let ports = Ports::find_free(NODES)?;
    let mut peers = PeerCluster::default();
    for (node, &node_ports) in (1..).zip(&ports) {
        let data = directory.join(format!("nats-{node}"));
        make_directory(&data)?;
        let file = directory.join(format!("nats-{node}.conf"));
        write_file(&file, &configuration(node, node_ports, &ports, &data, sync))?;
        let log = directory.join(format!("nats-{node}.log"));
        // nats-server is linked statically, so it runs without a chroot.
        let command_line =
            [program.as_path(), Path::new("--config"), &file].map(|part| part.display().to_string());
        let name = format!("nats-server {node}");
        peers.processes.push(supervised_process(name, command_line.into(), Vec::new(), log));
        peers.addresses.push(format!("127.0.0.1:{}", node_ports.client));
    }
    let started_at = Instant::now();
    peers.start(started_at).await?;
    let target = JetStream::new(peers.addresses.clone());
    while let Err(state) = check_ready(&target).await {
        peers.sleep_until_next_check(0, started_at, state).await?;
    }
    Ok(peers)
}

/// Returns the index, starting at 0, of the node that leads a topic's stream.
///
/// # Errors
/// Fails if JetStream does not respond, the stream has no leader, or a replica has not caught up.
pub(crate) async fn leader(addresses: &[String], topic: &str) -> Result<usize> {
    let urls: Vec<String> = addresses.iter().map(|address| format!("nats://{address}")).collect();
    let request = async {
        let context = jetstream::new(async_nats::connect(urls).await?);
        let stream = context.get_stream(topic).await?;
        let cluster = stream.cached_info().cluster.as_ref().context("the stream is not replicated")?;
        anyhow::ensure!(cluster.replicas.iter().all(|r| r.current && !r.offline), "a replica is behind");
        // Server names are `SERVER_NAME_PREFIX` followed by the node number.
        let leader = cluster.leader.as_deref().and_then(|name| name.strip_prefix(SERVER_NAME_PREFIX));
        let number: usize = leader.context("the stream has no leader")?.parse()?;
        Ok(number.saturating_sub(1))
    };
    timeout(REQUEST_TIMEOUT, request).await.context("JetStream did not respond")?
}

fn configuration(node: u16, node_ports: Ports, all_ports: &[Ports], data: &Path, sync: NatsSync) -> String {
    let routes: Vec<String> = all_ports.iter().map(|p| format!("\"nats://127.0.0.1:{}\"", p.peer)).collect();
    let sync = match sync {
        NatsSync::Default => "",
        NatsSync::Always => "sync_interval: always",
    };
    format!(
        "server_name: {SERVER_NAME_PREFIX}{node}\n\
         listen: \"127.0.0.1:{client}\"\n\
         jetstream {{ store_dir: {data:?}, {sync} }}\n\
         cluster {{ name: peers, listen: \"127.0.0.1:{peer}\", routes: [{routes}] }}\n",
        client = node_ports.client,
        peer = node_ports.peer,
        routes = routes.join(", "),
    )
}

/// Checks that the cluster is ready by creating and deleting a replicated stream. Returns the reason if that fails.
async fn check_ready(target: &JetStream) -> Result<(), String> {
    let layout = Layout { topics: vec!["ready".to_owned()], subscriptions: 0 };
    let request = async {
        target.prepare(&layout).await?;
        target.remove(&layout).await
    };
    match timeout(REQUEST_TIMEOUT, request).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err("JetStream did not respond".to_owned()),
    }
}
