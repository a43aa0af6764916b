//! `quorate cluster recover`: rebuilds a cluster that has lost its majority from the data directory of one stopped
//! node, promotes a standby, or recovers one virtual host of a running cluster.
//!
//! Group 0 is the system group, which holds the cluster's metadata and has no virtual host.

use crate::commands::time;
use crate::config::{RawSettings, Settings, Tls, read};
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, table};
use clap::Args;
use quorate_client::v1;
use quorate_node::{
    Config, Environment, EnvironmentError, Mirror, NodeProbe, RecoverableGroup, Recovery, RecoveryOptions,
    local_vhosts,
};
use quorate_types::{GroupId, NodeId};
use serde::Serialize;
use std::path::{Path, PathBuf};

const DETAILS: &str = "\
Use this command if the disks of most nodes are lost, or if all replicas are damaged. Stop all nodes and standbys that have
data, and run the command on the machine with the newest data. That node becomes the only voter, and the other nodes join it with
empty data directories.

Confirmed messages that did not reach this disk are lost. Messages whose acks did not reach this disk are delivered
again. If a majority of the disks still exists, start those nodes instead, which loses no data. The command refuses
while another node runs with its data.

On a stopped standby, the command promotes it: it becomes the only node of the cluster, and all links are paused. The
command refuses while another node of the cluster accepts connections.

If the cluster still runs and only one virtual host has lost its majority, use --group instead. All other virtual hosts
keep running.

Without --yes the command only shows its plan, and writes nothing to the data directory.";

#[derive(Args, Debug)]
#[command(after_help = DETAILS)]
pub(crate) struct RecoverArgs {
    /// Data directory of the surviving node, which must be stopped.
    #[arg(long, value_name = "PATH", env = "QUORATE_DATA_DIR", required_unless_present = "group")]
    data_dir: Option<PathBuf>,
    /// Configuration file of the surviving node.
    ///
    /// If the nodes use TLS, the command needs this file or the options --tls-peer-* to ask running nodes whether they have data.
    #[arg(long, value_name = "PATH", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Recover only this group, in a running cluster.
    #[arg(long, value_name = "ID")]
    group: Option<u64>,
    /// Remove all other nodes from the cluster, and pause all links.
    ///
    /// Use this if the other machines are lost too. The cluster then grows again like a single node. The promotion of a
    /// standby always does this.
    #[arg(long, conflicts_with = "group")]
    forget_others: bool,
    /// Let groups without a replica on this node start empty.
    ///
    /// Applies to a promotion and to --forget-others. Their queues and messages are lost.
    #[arg(long, conflicts_with = "group")]
    start_empty: bool,
    /// Recover instead of only showing the plan.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    node_tls: Tls,
}

pub(super) async fn run(args: RecoverArgs, output: Output) -> Result<(), Failure> {
    let options = RecoveryOptions { forget_others: args.forget_others, start_empty: args.start_empty };

    match (args.group, &args.data_dir) {
        (Some(group), _) => recover_group(group, args, output).await,
        (None, Some(data_dir)) if !data_dir.is_dir() => {
            Err(Failure::Usage(format!("{} is not a directory", data_dir.display())))
        }
        (None, Some(data_dir)) if args.yes => {
            recover_cluster(data_dir, &node_config(&args)?, options, output).await
        }
        (None, Some(data_dir)) => show_plan(data_dir, &node_config(&args)?, options, output).await,
        (None, None) => Err(Failure::Usage("pass --data-dir or --group".to_owned())),
    }
}

/// Reads only the settings for TLS. The others can be incomplete without the node's flags and variables.
fn node_config(args: &RecoverArgs) -> Result<Config, Failure> {
    let file = args.config.as_deref().map(read).transpose()?.unwrap_or_default();

    Ok(Settings::resolve(RawSettings { tls: args.node_tls.clone().or(file.tls), ..RawSettings::default() })?
        .node)
}

async fn recover_group(group: u64, args: RecoverArgs, output: Output) -> Result<(), Failure> {
    let plan = args.client.connect().await?.recover_group(group, !args.yes).await?;
    let v1::RecoverGroupResponse { vhost, node, last_index, new_group } = plan.clone();

    if args.yes {
        let text = format!(
            "group {group} of virtual host {vhost} continues as group {new_group}, with the data of node {node}.\n\
             Watch `quorate cluster status` until it has all its replicas."
        );
        return output.result(text, &plan);
    }
    if new_group > 0 {
        let text = format!("group {group} of virtual host {vhost} is already recovered as group {new_group}");
        return output.result(text, &plan);
    }

    let text = format!(
        "group {group} of virtual host {vhost} has no majority. Node {node} has its newest replica, up to entry {last_index}.\n\n\
         With --yes, the virtual host continues as a new group with that data. All others keep running.\n\
         - Confirmed messages that did not reach node {node} are lost.\n\
         - Messages whose ack did not reach node {node} are delivered again.\n\
         - All other nodes delete their replicas of group {group}."
    );
    output.result(text, &plan)?;
    Err(Failure::Usage("nothing was changed: add --yes to recover the group".to_owned()))
}

/// Plans the recovery in a mirror of the data directory, because opening a directory changes it.
async fn show_plan(
    data_dir: &Path,
    config: &Config,
    options: RecoveryOptions,
    output: Output,
) -> Result<(), Failure> {
    let scratch =
        tempfile::tempdir().map_err(|source| Failure::Directory { path: std::env::temp_dir(), source })?;
    let _mirror = Mirror::create(data_dir, scratch.path()).map_err(EnvironmentError::Disk)?;

    let recovery = Recovery::open(Environment::production(scratch.path(), config)?).await?;
    let probes = recovery.probe_other_nodes().await;
    let text = format_plan(&recovery, options) + &format_probes(&probes);

    let printed = output.result(text, &Plan::new(&recovery, &probes));
    let checked = recovery.check(options).await;
    recovery.close().await;

    printed?;
    checked?;
    Err(Failure::Usage("nothing was changed: add --yes to recover the cluster".to_owned()))
}

async fn recover_cluster(
    data_dir: &Path,
    config: &Config,
    options: RecoveryOptions,
    output: Output,
) -> Result<(), Failure> {
    let recovery = Recovery::open(Environment::production(data_dir, config)?).await?;
    let (node, groups) = (recovery.node(), recovery.groups().len());
    let forgets_others = recovery.forgets_others(options);
    let plan = format_plan(&recovery, options);

    let cluster = recovery.run(options).await?;

    let text = if forgets_others {
        format!(
            "{plan}\n\n\
             node {node} is now the only node of the cluster, whose new id is {cluster}.\n\
             Start node {node}, and add two nodes, or four for five replicas. Until they have caught up, a confirm means one disk."
        )
    } else {
        format!(
            "node {node} is now the only voter in {groups} groups. The new cluster id is {cluster}.\n\
             Start node {node}. Then start the other nodes with --join and empty data directories, and watch `quorate cluster status`."
        )
    };
    output.result(text, &Recovered { node, groups, cluster_id: cluster.to_string() })
}

fn format_plan(recovery: &Recovery, options: RecoveryOptions) -> String {
    let rows = recovery.groups().iter().map(|group| {
        vec![
            group.id.to_string(),
            if group.id.get() == 0 { "(system)" } else { &group.vhost }.to_owned(),
            group.last_index.to_string(),
            group.written.map_or_else(String::new, |at| time::format_seconds(at.get())),
        ]
    });
    let groups = table(&["GROUP", "VHOST", "LAST ENTRY", "WRITTEN"], rows.collect());
    let (node, cluster) = (recovery.node(), recovery.cluster().map(|id| id.to_string()).unwrap_or_default());
    let role = if recovery.is_promotion() { "standby" } else { "node" };
    let forgets_others = recovery.forgets_others(options);
    let other_nodes = if forgets_others {
        "All other nodes are removed from the cluster. Keep clients away from them.\n\
         - All links are paused, until you resume them with `quorate link resume`."
    } else {
        "The other nodes must start with empty data directories. Data that exists only on their disks is lost."
    };

    let mut text = format!(
        "{role} {node} of cluster {cluster} has these groups:\n\n{groups}\n\n\
         The recovery makes node {node} the only voter in these groups, and gives the cluster a new id.\n\
         - Messages confirmed after the times above are lost if they did not reach this disk.\n\
         - Messages whose ack did not reach this disk are delivered again.\n\
         - {other_nodes}"
    );
    for RecoverableGroup { id, vhost, damaged_entries, cut_entries, .. } in recovery.groups() {
        if id.get() != 0 && vhost.is_empty() {
            text += &format!(
                "\n- Group {id} belongs to no virtual host known to this node. It is deleted with all its messages."
            );
        }
        if *damaged_entries > 0 {
            text += &format!(
                "\n- Group {id}: {damaged_entries} log entries are damaged. Their messages are delivered without content, with the header \
                 quorate-content-lost."
            );
        }
        if *cut_entries > 0 {
            text += &format!(
                "\n- Group {id}: the last {cut_entries} log entries are discarded, because the first of them is destroyed."
            );
        }
    }
    if recovery.has_lost_writes() {
        text += "\n- The end of the log, or one of its files, is lost. Messages that this node has confirmed are missing.";
    }
    for link in recovery.links_between_vhosts(local_vhosts) {
        text += &format!(
            "\n- The {link} connects two virtual hosts. The messages that it moved last can be lost, whatever their age."
        );
    }

    let fate = if forgets_others { "starts empty" } else { "cannot be recovered" };
    for (group, vhost) in recovery.missing() {
        text += &format!("\n- Group {group} of virtual host {vhost} has no replica on this node and {fate}.");
    }
    text
}

/// Shows why each node is unreachable, so that an operator can tell a lost node from a fault of this machine's DNS or firewall.
fn format_probes(probes: &[NodeProbe]) -> String {
    if probes.is_empty() {
        return String::new();
    }

    let rows = probes
        .iter()
        .map(|probe| vec![probe.node.to_string(), probe.address.clone(), describe_outcome(probe)]);
    format!(
        "\n\n{}\n\nA node that this machine cannot reach or resolve may still be running.",
        table(&["NODE", "ADDRESS", "CONNECTION"], rows.collect())
    )
}

fn describe_outcome(probe: &NodeProbe) -> String {
    probe.outcome.as_ref().map_or_else(ToString::to_string, |()| "accepted".to_owned())
}

/// The result of a recovery.
#[derive(Serialize)]
struct Recovered {
    node: NodeId,
    groups: usize,
    cluster_id: String,
}

/// The result without `--yes`.
#[derive(Serialize)]
struct Plan<'a> {
    node: NodeId,
    standby: bool,
    has_lost_writes: bool,
    links_between_vhosts: Vec<String>,
    cluster_id: Option<String>,
    groups: &'a [RecoverableGroup],
    missing_groups: Vec<GroupId>,
    other_nodes: Vec<OtherNode<'a>>,
}

#[derive(Serialize)]
struct OtherNode<'a> {
    node: NodeId,
    peer_address: &'a str,
    connection: String,
}

impl<'a> Plan<'a> {
    fn new(recovery: &'a Recovery, probes: &'a [NodeProbe]) -> Self {
        let other_nodes = probes.iter().map(|probe| OtherNode {
            node: probe.node,
            peer_address: &probe.address,
            connection: describe_outcome(probe),
        });

        Self {
            node: recovery.node(),
            standby: recovery.is_promotion(),
            has_lost_writes: recovery.has_lost_writes(),
            links_between_vhosts: recovery.links_between_vhosts(local_vhosts),
            cluster_id: recovery.cluster().map(|id| id.to_string()),
            groups: recovery.groups(),
            missing_groups: recovery.missing().into_iter().map(|(id, _)| id).collect(),
            other_nodes: other_nodes.collect(),
        }
    }
}
