//! `compare scaling`: measures how virtual hosts divide the work of AMQP publishers and consumers among the nodes.
//!
//! One machine cannot show the throughput of a larger cluster, because the nodes share its cores. With a machine for
//! each node, the busiest node sets the limit. So this measures that node's CPU time for each message of the whole cluster.

use crate::brokers::{Paths, READY_TIMEOUT};
use crate::report::cell;
use crate::results::Spread;
use crate::targets::{Amqp, QueueType};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use quorate_bench::{Load, StopCondition, Target, run};
use quorate_client::{Client, ClientOptions, v1};
use quorate_processes::{ClusterSpec, LocalCluster, Ports};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NODES: [u16; 3] = [3, 6, 9];
const VHOSTS: [usize; 4] = [1, 3, 6, 9];
const VHOST_PREFIX: &str = "scaling-";

/// Each of the three replicas of a virtual host serves one publisher and one consumer.
const CLIENTS: u32 = 3;
/// The unconfirmed messages of a publisher, and the prefetch of a consumer.
const WINDOW: u32 = 1_000;

/// A node starts to hand groups over five seconds after their election, and moves one per second.
const BALANCE_INTERVAL: Duration = Duration::from_secs(7);
const BALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// CPU time for each message, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Cost {
    busiest_node: f64,
    all_nodes: f64,
}

/// Measures each number of virtual hosts on each number of nodes `rounds` times, and returns a Markdown table.
pub(crate) async fn table(rounds: u32, duration: Duration, paths: &Paths) -> Result<String> {
    let mut text = "| nodes | virtual hosts | busiest node, µs per message | all nodes, µs per message |\n|---:|---:|---:|---:|\n".to_owned();

    for nodes in NODES {
        text += &rows(nodes, rounds, duration, paths).await?;
    }
    Ok(text)
}

/// Starts a cluster, and measures it with more and more virtual hosts.
async fn rows(nodes: u16, rounds: u32, duration: Duration, paths: &Paths) -> Result<String> {
    let directory = paths.new_data_directory("scaling")?;
    let mut cluster = LocalCluster::new(&ClusterSpec {
        binary: paths.quorate_binary()?,
        directory: directory.path().to_owned(),
        ports: Ports::find_free(nodes)?,
        arguments: Vec::new(),
    });
    cluster.start_all()?;
    cluster.wait_ready(READY_TIMEOUT, |_, _| {}).await?;
    let client = Client::connect(&cluster.addresses(), ClientOptions::default()).await?;

    let mut text = String::new();
    for vhosts in VHOSTS {
        // Creating a virtual host that exists changes nothing.
        for number in 0..vhosts {
            client.create_vhost(&format!("{VHOST_PREFIX}{number}")).await?;
        }
        let groups = wait_for_balanced_leaders(&client).await?;

        let mut costs = Vec::new();
        for _ in 0..rounds {
            costs.push(measure(&cluster, &groups, duration).await?);
        }

        let busiest = cell(Spread::of(costs.iter().map(|cost| cost.busiest_node).collect()), 2);
        let all = cell(Spread::of(costs.iter().map(|cost| cost.all_nodes).collect()), 2);
        text += &format!("| {nodes} | {vhosts} | {busiest} | {all} |\n");
    }
    Ok(text)
}

/// Publishes to a new quorum queue in the virtual host of each group, and consumes from it.
async fn measure(cluster: &LocalCluster, groups: &[v1::Group], duration: Duration) -> Result<Cost> {
    let load = Load {
        producers: CLIENTS,
        window: WINDOW,
        until: StopCondition::Elapsed(duration),
        queues: 1,
        consumers: CLIENTS,
        credit: WINDOW,
        ..Load::default()
    };
    let targets = Vec::from_iter(groups.iter().map(|group| target_of(cluster, group)));

    let layout = load.layout();
    try_join_all(targets.iter().map(|target| target.prepare(&layout))).await?;

    let before = cpu_seconds(cluster)?;
    let reports = try_join_all(targets.iter().map(|target| run(target, &load, |_| {}))).await?;
    let after = cpu_seconds(cluster)?;
    try_join_all(targets.iter().map(|target| target.remove(&layout))).await?;

    let messages = reports.iter().map(|report| report.publish.messages).sum::<u64>().max(1) as f64;
    let costs = after.iter().zip(&before).map(|(after, before)| (after - before) * 1e6 / messages);
    Ok(Cost { busiest_node: costs.clone().fold(0.0, f64::max), all_nodes: costs.sum() })
}

/// Connects to the nodes that have a replica of the group.
fn target_of(cluster: &LocalCluster, group: &v1::Group) -> Amqp {
    let nodes = (1..).zip(cluster.amqp_addresses());
    let addresses = nodes.filter(|(id, _)| group.voters.contains(id)).map(|(_, address)| address);

    Amqp::new(addresses.collect(), QueueType::Quorum).in_virtual_host(group.vhost.clone())
}

/// Waits until the leaders of the measured virtual hosts no longer move, and returns their groups.
async fn wait_for_balanced_leaders(client: &Client) -> Result<Vec<v1::Group>> {
    let deadline = Instant::now() + BALANCE_TIMEOUT;
    let mut earlier_leaders = Vec::new();

    loop {
        let mut groups = client.status().await?.groups;
        groups.retain(|group| group.vhost.starts_with(VHOST_PREFIX));

        let leaders = Vec::from_iter(groups.iter().map(|group| group.leader));
        if leaders == earlier_leaders {
            return Ok(groups);
        }
        ensure!(Instant::now() < deadline, "the leaders of the virtual hosts still move");

        earlier_leaders = leaders;
        sleep(BALANCE_INTERVAL).await;
    }
}

/// Returns the CPU time that each node has used.
fn cpu_seconds(cluster: &LocalCluster) -> Result<Vec<f64>> {
    cluster.nodes().iter().map(|node| Ok(node.usage()?.cpu_seconds)).collect()
}
