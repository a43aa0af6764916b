//! `quorate bench --idle`: measures the startup time of nodes, and their CPU and memory use while idle.

use crate::output::failure::Failure;
use crate::output::{Output, table};
use crate::process::temp_cluster::TempCluster;
use quorate_processes::Usage;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

/// Wait before measuring, so that the work after a start (first checkpoint, freeing memory) is not counted.
const WARM_UP: Duration = Duration::from_secs(6);

/// The result of the measurement.
#[derive(Debug, Serialize)]
struct IdleReport {
    /// Time from the start of the first of three processes until all three were ready.
    cluster_start_seconds: f64,
    /// Time from the start of a single node with an empty data directory until it was ready.
    node_start_seconds: f64,
    /// Duration of the measurement.
    seconds: f64,
    /// CPU use of all nodes together, in percent of one core.
    cpu_percent: f64,
    nodes: Vec<IdleNode>,
}

#[derive(Debug, Serialize)]
struct IdleNode {
    node: u64,
    cpu_percent: f64,
    memory_megabytes: f64,
}

pub(super) async fn run(dir: Option<&Path>, duration: Duration, output: Output) -> Result<(), Failure> {
    let spinner = output.spinner("starting one node");
    let single_node = TempCluster::start(1, dir, &[]).await?;
    let node_start_seconds = single_node.startup_time.as_secs_f64();
    single_node.stop(false).await?;
    spinner.set_message("starting three nodes");
    let cluster = TempCluster::start(3, dir, &[]).await?;
    spinner.set_message(format!("measuring for {} s", duration.as_secs()));
    tokio::time::sleep(WARM_UP).await;
    let before = sample_usage(&cluster)?;
    tokio::time::sleep(duration).await;
    let after = sample_usage(&cluster)?;
    spinner.finish_and_clear();
    let seconds = duration.as_secs_f64().max(f64::MIN_POSITIVE);
    let idle_node = |((node, before), (_, after)): ((u64, Usage), (u64, Usage))| IdleNode {
        node,
        cpu_percent: (after.cpu_seconds - before.cpu_seconds) / seconds * 100.0,
        memory_megabytes: after.memory_bytes / 1e6,
    };
    let nodes: Vec<IdleNode> = before.into_iter().zip(after).map(idle_node).collect();
    let report = IdleReport {
        cluster_start_seconds: cluster.startup_time.as_secs_f64(),
        node_start_seconds,
        seconds: duration.as_secs_f64(),
        cpu_percent: nodes.iter().map(|n| n.cpu_percent).sum(),
        nodes,
    };
    cluster.stop(false).await?;
    output.result(format_report(&report), &report)
}

fn format_report(report: &IdleReport) -> String {
    let row = |n: &IdleNode| {
        vec![n.node.to_string(), format!("{:.2}", n.cpu_percent), format!("{:.1}", n.memory_megabytes)]
    };
    format!(
        "idle for {:.0} s: {:.2} % of one core in total\n{}\none node started in {:.2} s, the cluster in {:.2} s",
        report.seconds,
        report.cpu_percent,
        table(&["NODE", "CPU %", "MEMORY MB"], report.nodes.iter().map(row).collect()),
        report.node_start_seconds,
        report.cluster_start_seconds,
    )
}

fn sample_usage(cluster: &TempCluster) -> Result<Vec<(u64, Usage)>, Failure> {
    cluster.processes.nodes().iter().map(|node| Ok((node.spec().id, node.usage()?))).collect()
}
