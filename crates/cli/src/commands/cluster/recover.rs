//! `quorate cluster recover`

use crate::commands::time;
use crate::failure::Failure;
use crate::output::{Output, table};
use clap::Args;
use quorate_node::{Config, Environment, RecoverableGroup, Recovery};
use serde_json::{Value, json};
use std::path::PathBuf;

const DETAILS: &str = "\
For a cluster that lost the disks of most of its nodes, or whose copies are all damaged. Run it on the machine of the node that has the
newest data, while that node is stopped. The node then decides alone, and other nodes join it with empty data directories.

Messages that were confirmed by the lost nodes and did not reach this disk are lost. Acks that did not reach it are forgotten, and those
messages are delivered again. If a majority of the disks still exists, start those nodes instead: then nothing is lost.

Without --yes the command shows what it would do, and changes nothing.";

#[derive(Args, Debug)]
#[command(after_help = DETAILS)]
pub(super) struct RecoverArgs {
    /// Data directory of the surviving node, which must be stopped.
    #[arg(long, value_name = "PATH", env = "QUORATE_DATA_DIR")]
    data_dir: PathBuf,
    /// Recover the cluster instead of only showing the plan.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: RecoverArgs, output: Output) -> Result<(), Failure> {
    if !args.data_dir.is_dir() {
        return Err(Failure::Usage(format!("{} is not a directory", args.data_dir.display())));
    }
    let environment = Environment::production(&args.data_dir, &Config::default())?;
    let recovery = Recovery::open(environment).await?;
    if !args.yes {
        if output.is_json() {
            output.document(&document(&recovery))?;
        } else {
            output.text(plan(&recovery))?;
        }
        recovery.close().await;
        return Err(Failure::Usage("nothing was changed: add --yes to recover the cluster".to_owned()));
    }
    let (node, groups) = (recovery.node(), recovery.groups().len());
    let cluster = recovery.run().await?;
    let text = format!(
        "node {node} decides alone in {groups} groups. The cluster is now {cluster}.\n\
         Start node {node}. Then start the other nodes with empty data directories, and watch `quorate cluster status`."
    );
    output.result(text, &json!({ "node": node.get(), "groups": groups, "cluster_id": cluster.to_string() }))
}

fn plan(recovery: &Recovery) -> String {
    let rows = recovery.groups().iter().map(|group| {
        vec![
            group.id.to_string(),
            if group.id.get() == 0 { "(system)" } else { &group.namespace }.to_owned(),
            group.last_index.to_string(),
            group.written.map_or_else(String::new, |at| time::seconds(at.get())),
        ]
    });
    let groups = table(&["GROUP", "NAMESPACE", "LAST ENTRY", "WRITTEN"], rows.collect());
    let (node, cluster) = (recovery.node(), recovery.cluster().map(|id| id.to_string()).unwrap_or_default());
    let mut text = format!(
        "node {node} of cluster {cluster} has these groups:\n\n{groups}\n\n\
         With --yes, node {node} becomes the only one that decides in them, and the cluster gets a new id.\n\
         - What was confirmed later than the times above is lost, if it did not reach this disk.\n\
         - Messages whose ack did not reach this disk are delivered again.\n\
         - The other nodes must start with empty data directories. What only their disks have is not part of the cluster any more."
    );
    for RecoverableGroup { id, namespace, damaged_entries, cut_entries, .. } in
        recovery.groups().iter().cloned()
    {
        if id.get() != 0 && namespace.is_empty() {
            text += &format!(
                "\n- Group {id} belongs to no namespace that this disk knows. It is deleted with all its messages."
            );
        }
        if damaged_entries > 0 {
            text += &format!(
                "\n- Group {id}: {damaged_entries} log entries are damaged. Their messages are delivered without content, with the header \
                 quorate-content-lost."
            );
        }
        if cut_entries > 0 {
            text += &format!(
                "\n- Group {id}: the last {cut_entries} log entries are given up, because the first of them is destroyed."
            );
        }
    }
    for (group, namespace) in recovery.missing() {
        text += &format!("\n- Group {group} of namespace {namespace} has no replica here and stays lost.");
    }
    text
}

fn document(recovery: &Recovery) -> Value {
    let group = |group: &RecoverableGroup| {
        json!({
            "id": group.id.get(),
            "namespace": group.namespace,
            "last_index": group.last_index,
            "written_ms": group.written.map(quorate_types::Millis::get),
            "damaged_entries": group.damaged_entries,
            "cut_entries": group.cut_entries,
        })
    };
    json!({
        "node": recovery.node().get(),
        "cluster_id": recovery.cluster().map(|id| id.to_string()),
        "groups": recovery.groups().iter().map(group).collect::<Vec<_>>(),
        "missing_groups": recovery.missing().iter().map(|(id, _)| id.get()).collect::<Vec<_>>(),
    })
}
