//! `quorate cluster recover`: continues a cluster that has lost a majority of a group's disks, or promotes a standby.

use crate::commands::time;
use crate::connect::as_node::AsNodeArgs;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, table};
use clap::Args;
use quorate_client::v1::{RecoverResponse, RecoveredGroup, RecoveryOutcome as Outcome};
use std::time::Duration;

const DETAILS: &str = "\
Use this command when `cluster status` advises it. All nodes that still have their data must be running. Name all
others with --lost. Each group continues from its newest replica, and a group that still has a majority loses nothing.
The command also promotes a standby, and opens a damaged log or a copy of a data directory.

All nodes restart, the cluster gets a new id, and all links are paused. If the command is interrupted, run it again.
With authentication, it needs --as-node.

Without --yes the command only shows its plan.

Examples:
  quorate cluster recover --lost 1,2
  quorate cluster recover --lost 1,2 --yes --as-node /etc/quorate/quorate.toml";

#[derive(Args, Debug)]
#[command(after_help = DETAILS)]
pub(crate) struct RecoverArgs {
    /// Ids of the nodes whose data is lost for good.
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    lost: Vec<u64>,
    /// Let virtual hosts without any replica start empty.
    ///
    /// Their queues and messages are lost.
    #[arg(long)]
    start_empty: bool,
    /// Recover instead of only showing the plan.
    #[arg(long)]
    yes: bool,
    /// How long to wait for completion.
    ///
    /// Each node verifies its whole log. If the command times out, run it again.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = quorate_client::syntax::parse_duration)]
    wait: Duration,
    #[command(flatten)]
    as_node: AsNodeArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: RecoverArgs, output: Output) -> Result<(), Failure> {
    let client = args.as_node.lazy_client(&args.client)?;
    let mut plan = client.plan_recovery(&args.lost, args.client.timeout).await?;

    if plan.new_cluster_id.is_empty() {
        if !args.yes {
            output.result(describe(&plan), &plan)?;
            let has_empty = plan.groups.iter().any(|group| group.outcome() == Outcome::Empty);
            let flags = if has_empty && !args.start_empty { "--start-empty and --yes" } else { "--yes" };
            return Err(Failure::Usage(format!("nothing was changed: add {flags} to recover the cluster")));
        }

        let spinner = output.spinner("halting the nodes, and verifying their logs");
        let applied = client.recover(&plan, args.start_empty, args.wait).await;
        spinner.finish_and_clear();
        plan = applied?;
    }

    let text = format!(
        "{}\n\nThe cluster is recovered, and its new id is {}. Follow `quorate cluster status` until it finds no problems.",
        describe(&plan),
        plan.new_cluster_id
    );
    output.result(text, &plan)
}

fn describe(plan: &RecoverResponse) -> String {
    let groups = table(
        &["GROUP", "VHOST", "RESULT", "FROM NODE", "LAST ENTRY", "WRITTEN"],
        plan.groups.iter().map(row).collect(),
    );
    let effects = effects(plan)
        .into_iter()
        .chain(plan.groups.iter().flat_map(|group| warnings(group, !plan.new_cluster_id.is_empty())));
    let effects: Vec<String> = effects.map(|effect| format!("- {effect}")).collect();

    format!(
        "cluster {} continues on {}:\n\n{groups}\n\n{}",
        plan.cluster_id,
        named(&plan.survivors),
        effects.join("\n")
    )
}

fn row(group: &RecoveredGroup) -> Vec<String> {
    let result = match group.outcome() {
        Outcome::Kept => "loses nothing",
        Outcome::TakenBack | Outcome::Unspecified => "taken back",
        Outcome::Empty => "starts empty",
    };
    let vhost = if group.id == 0 { "(system)" } else { &group.vhost };
    let written = if group.written_ms == 0 { String::new() } else { time::format_seconds(group.written_ms) };

    vec![
        group.id.to_string(),
        vhost.to_owned(),
        result.to_owned(),
        group.source.to_string(),
        group.last_index.to_string(),
        written,
    ]
}

/// The effects on the whole cluster.
fn effects(plan: &RecoverResponse) -> Vec<String> {
    let mut effects = Vec::new();

    if plan.groups.iter().any(|group| group.outcome() == Outcome::TakenBack) {
        effects.push(
            "A group that is taken back loses the messages that were confirmed after its last entry, also those that a link has moved \
             to it. Messages that were acked later are delivered again."
                .to_owned(),
        );
    }
    if !plan.lost.is_empty() {
        effects.push(format!(
            "The recovery removes {}. A lost node can join again with an empty disk. Keep clients away from one that still runs with its data.",
            named(&plan.lost)
        ));
    }
    if !plan.promoted.is_empty() {
        effects.push(format!("The recovery promotes the standby on {}.", named(&plan.promoted)));
    }
    if !plan.rebuilt.is_empty() {
        effects.push(format!(
            "The data of {} is damaged or differs. It is moved to a subdirectory, and copied from the other nodes.",
            named(&plan.rebuilt)
        ));
    }

    effects.push("All links are paused, until you resume them with `quorate link resume`.".to_owned());
    effects
}

/// The effects of damage on one group.
fn warnings(group: &RecoveredGroup, is_done: bool) -> Vec<String> {
    let RecoveredGroup { id, vhost, source, damaged_entries, cut_entries, .. } = group;
    let mut warnings = Vec::new();

    if group.is_unlisted {
        warnings.push(format!("the system group has forgotten it, so it becomes the virtual host {vhost}"));
    }
    if *damaged_entries > 0 {
        warnings.push(format!(
            "damaged log entries: {damaged_entries}. Their messages are delivered without content, with the header quorate-content-lost"
        ));
    }
    // The node runs release 0.1.0, or has not read its log in time.
    if *damaged_entries > 0 && !is_done && !group.is_verified {
        warnings
            .push("if one of them is among the newest entries, all later entries can be lost too".to_owned());
    }
    if *cut_entries > 0 {
        warnings.push(format!(
            "discarded log entries: the last {cut_entries}, because the first of them is destroyed"
        ));
    }
    if group.has_lost_writes {
        warnings.push(format!(
            "the log of node {source} is damaged, so messages that it has confirmed may be missing"
        ));
    }
    if group.is_diverged {
        warnings
            .push(format!("the replica on node {source} has differed from the others, but no other is left"));
    }
    if !group.unusable.is_empty() {
        let fate =
            if group.outcome() == Outcome::Kept { "is replaced" } else { "stays on disk without running" };
        warnings.push(format!(
            "the replica on {} is damaged or differs from the chosen one, and {fate}",
            named(&group.unusable)
        ));
    }

    warnings.into_iter().map(|warning| format!("Group {id}: {warning}.")).collect()
}

/// Such as "node 1" or "nodes 1, 2".
fn named(nodes: &[u64]) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();

    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}
