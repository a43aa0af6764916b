//! `compare scaling`: measures how virtual hosts divide the work of publishing among the nodes.
//!
//! One machine cannot show the throughput of a larger cluster, because the nodes share its cores. With a machine for
//! each node, the busiest node sets the limit. So this measures that node's CPU time for each message of the whole cluster.

use crate::brokers::{Paths, READY_TIMEOUT};
use crate::report::cell;
use crate::results::Spread;
use anyhow::{Result, ensure};
use quorate_bench::{Load, Quorate, StopCondition, run};
use quorate_client::{Client, ClientOptions, Settings};
use quorate_processes::{ClusterSpec, LocalCluster, Ports};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const VHOST_PREFIX: &str = "scaling-";

/// A node starts to hand groups over five seconds after their election, and moves one per second.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(20);

/// The size of a cluster, and the number of its virtual hosts that have a publisher.
#[derive(Clone, Copy, Debug)]
struct Size {
    nodes: u16,
    vhosts: u32,
}

const SIZES: [Size; 4] = [
    Size { nodes: 3, vhosts: 1 },
    Size { nodes: 3, vhosts: 3 },
    Size { nodes: 6, vhosts: 6 },
    Size { nodes: 9, vhosts: 9 },
];

/// CPU time for each confirmed message, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Cost {
    busiest_node: f64,
    all_nodes: f64,
}

/// Measures each size `rounds` times, and returns a Markdown table.
pub(crate) async fn table(rounds: u32, duration: Duration, paths: &Paths) -> Result<String> {
    let mut costs = SIZES.map(|_| Vec::new());
    for _ in 0..rounds {
        for (size, costs) in SIZES.iter().zip(&mut costs) {
            costs.push(measure(*size, duration, paths).await?);
        }
    }

    let mut text = "| nodes | virtual hosts | busiest node, µs per message | all nodes, µs per message |\n|---:|---:|---:|---:|\n".to_owned();
    for (Size { nodes, vhosts }, costs) in SIZES.iter().zip(costs) {
        let busiest = cell(Spread::of(costs.iter().map(|cost| cost.busiest_node).collect()), 2);
        let all = cell(Spread::of(costs.iter().map(|cost| cost.all_nodes).collect()), 2);
        text += &format!("| {nodes} | {vhosts} | {busiest} | {all} |\n");
    }

    Ok(text)
}

/// Starts a cluster, and runs one publisher in each virtual host.
async fn measure(size: Size, duration: Duration, paths: &Paths) -> Result<Cost> {
    let directory = paths.new_data_directory("scaling")?;
    let mut cluster = LocalCluster::new(&ClusterSpec {
        binary: paths.quorate_binary()?,
        directory: directory.path().to_owned(),
        ports: Ports::find_free(size.nodes)?,
        arguments: Vec::new(),
    });
    cluster.start_all()?;
    cluster.wait_ready(READY_TIMEOUT, |_, _| {}).await?;

    let client = Client::connect(&cluster.addresses(), ClientOptions::default()).await?;
    let load = Load { producers: size.vhosts, until: StopCondition::Elapsed(duration), ..Load::default() };

    let mut vhost_clients = Vec::new();
    for number in 0..size.vhosts {
        let name = format!("{VHOST_PREFIX}{number}");
        client.create_vhost(&name).await?;

        let vhost_client = client.vhost(&name);
        for topic in &load.layout().topics {
            vhost_client.create_topic(topic, Settings::new().retention_bytes(1 << 40)).await?;
        }
        vhost_clients.push(vhost_client);
    }

    wait_for_balanced_leaders(&client, size).await?;

    let target = Quorate::new(vhost_clients);
    let before = cpu_seconds(&cluster)?;
    let report = run(&target, &load, |_| {}).await?;
    let after = cpu_seconds(&cluster)?;

    let messages = report.publish.messages.max(1) as f64;
    let costs = after.iter().zip(&before).map(|(after, before)| (after - before) * 1e6 / messages);
    Ok(Cost { busiest_node: costs.clone().fold(0.0, f64::max), all_nodes: costs.sum() })
}

/// Waits until each virtual host has its leader on another node.
async fn wait_for_balanced_leaders(client: &Client, size: Size) -> Result<()> {
    let deadline = Instant::now() + BALANCE_TIMEOUT;

    loop {
        let groups = client.status().await?.groups;
        let vhosts = groups.iter().filter(|group| group.vhost.starts_with(VHOST_PREFIX));
        let leaders: BTreeSet<_> = vhosts.map(|group| group.leader).filter(|leader| *leader != 0).collect();

        if leaders.len() == size.vhosts as usize {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "only {} nodes lead the {} virtual hosts",
            leaders.len(),
            size.vhosts
        );
        sleep(Duration::from_millis(250)).await;
    }
}

/// Returns the CPU time that each node has used.
fn cpu_seconds(cluster: &LocalCluster) -> Result<Vec<f64>> {
    cluster.nodes().iter().map(|node| Ok(node.usage()?.cpu_seconds)).collect()
}
