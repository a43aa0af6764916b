//! Starts a cluster of three NATS servers with JetStream, and finds the leader of a stream.

use super::{READY_TIMEOUT, find_binary, make_directory, supervised_process, write_file};
use crate::brokers::{Broker, Cluster};
use crate::targets::JetStream;
use anyhow::{Context, Result};
use async_nats::jetstream;
use quorate_bench::{Layout, Target};
use quorate_processes::Ports;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout of a JetStream request. A server without a leader does not respond, so callers retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The prefix of the server names, which is followed by the node number.
const SERVER_NAME_PREFIX: &str = "nats";

/// Starts the servers of a cluster and waits until a stream with three replicas can be created.
///
/// Uses the binary below `root`, or the system's if `root` is `None`.
///
/// # Errors
/// [`super::NotInstalled`] if nats-server is not found, or another error if the cluster fails to start.
pub(crate) async fn start_nats(cluster: &mut Cluster, root: Option<&Path>) -> Result<()> {
    let program = find_binary("nats-server", root)?;
    let ports = cluster.allocate_ports()?;
    for (node, &node_ports) in (1..).zip(&ports) {
        let data = cluster.dir.path().join(format!("nats-{node}"));
        let (file, log) = (data.with_extension("conf"), data.with_extension("log"));
        make_directory(&data)?;
        write_file(&file, &configuration(cluster.broker, node, node_ports, &ports, &data))?;
        // nats-server is linked statically, so it runs without a chroot.
        let command_line =
            [program.as_path(), Path::new("--config"), &file].map(|part| part.display().to_string());
        let name = format!("nats-server {node}");
        cluster.processes.push(supervised_process(name, command_line.into(), Vec::new(), log));
    }
    cluster.start_listening(&cluster.addresses.clone(), READY_TIMEOUT).await?;
    cluster.wait_until(READY_TIMEOUT, "timed out waiting for JetStream", check_ready).await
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

fn configuration(broker: Broker, node: u16, node_ports: Ports, all_ports: &[Ports], data: &Path) -> String {
    let routes: Vec<String> = all_ports.iter().map(|p| format!("\"nats://127.0.0.1:{}\"", p.peer)).collect();
    // By default, a server syncs its writes to disk every two minutes.
    let sync = if broker == Broker::JetstreamAlways { "sync_interval: always" } else { "" };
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

/// Checks that the cluster is ready by creating and deleting a replicated stream.
async fn check_ready(cluster: &Cluster) -> Result<()> {
    let target = JetStream::new(cluster.addresses.clone());
    let layout = Layout { topics: vec!["ready".to_owned()], queues: 0 };
    let request = async {
        target.prepare(&layout).await?;
        target.remove(&layout).await
    };
    timeout(REQUEST_TIMEOUT, request).await.context("JetStream did not respond")?
}
