//! `quorate cluster replicas`: shows or sets the replica count of the cluster or of a virtual host.

use super::WaitArgs;
use super::membership::poll_until;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted, table_of};
use clap::{Args, ValueEnum};
use quorate_client::{Client, Reason, Refusal, v1};
use serde::Serialize;

/// The replica count of a cluster for which none was chosen.
const REPLICAS_DEFAULT: u32 = 3;

#[derive(Args, Debug)]
pub(crate) struct ReplicasArgs {
    /// The new count. Without it, the command shows the counts.
    count: Option<Count>,
    #[command(flatten)]
    waiting: WaitArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Count {
    /// Survive the failure of one node.
    #[value(name = "3")]
    Three,
    /// Survive the failure of two nodes. Needs five nodes.
    #[value(name = "5")]
    Five,
    /// For a virtual host, the cluster's count. For the cluster, 3.
    Default,
}

impl Count {
    fn number(self) -> Option<u32> {
        match self {
            Self::Three => Some(3),
            Self::Five => Some(5),
            Self::Default => None,
        }
    }
}

/// `vhost` is `None` for the whole cluster.
pub(super) async fn run(args: ReplicasArgs, vhost: Option<&str>, output: Output) -> Result<(), Failure> {
    let client = args.waiting.client.connect().await?;
    let Some(count) = args.count else { return show(&client, vhost, output).await };

    client.set_replicas(vhost, count.number().unwrap_or_default()).await?;

    let change = Change { vhost, count };
    let status = poll_until(args.waiting.wait, async || {
        let status = client.serving_status().await?;
        Ok(change.pending(&status).map_or(Ok(status), Err))
    })
    .await?;

    let replicas = change.replicas(&status);
    let owner = vhost.map_or_else(|| "the cluster".to_owned(), |name| format!("virtual host {name}"));
    let nodes = eligible_nodes(&status);
    let shortage = if nodes < replicas as usize {
        format!(", but only {} can vote; add nodes to reach it", counted(nodes as u64, "node"))
    } else {
        String::new()
    };

    let text = format!("the replica count of {owner} is {replicas}{shortage}");
    output.result(text, &v1::SetReplicasRequest { vhost: vhost.map(str::to_owned), replicas })
}

#[derive(Serialize)]
struct Counts {
    replicas: u32,
    vhosts: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    vhost: String,
    replicas: u32,
    /// `cluster` if the virtual host inherits the count, and otherwise `vhost`.
    source: &'static str,
    voters: usize,
}

const COLUMNS: &[Column<Row>] = &[
    ("VHOST", |row| row.vhost.clone()),
    ("REPLICAS", |row| row.replicas.to_string()),
    ("SOURCE", |row| row.source.to_owned()),
    ("VOTERS", |row| row.voters.to_string()),
];

async fn show(client: &Client, only: Option<&str>, output: Output) -> Result<(), Failure> {
    let mut vhosts = client.vhosts().await?;
    if let Some(name) = only {
        vhosts.retain(|vhost| vhost.name == name);
        if vhosts.is_empty() {
            let text = format!("virtual host {name} does not exist");
            return Err(Failure::Refused(Refusal::new(Reason::VhostNotFound, text)));
        }
    }
    let status = client.serving_status().await?;

    let mut rows = Vec::new();
    for vhost in vhosts {
        let is_inherited = vhost.replicas == 0;
        let replicas = if is_inherited { status.replicas } else { vhost.replicas };
        let source = if is_inherited { "cluster" } else { "vhost" };
        let group = status.groups.iter().find(|group| group.id == vhost.group);
        let voters = group.map_or(0, |group| group.current_voters().len());

        rows.push(Row { vhost: vhost.name, replicas, source, voters });
    }

    let text =
        format!("the replica count of the cluster is {}\n\n{}", status.replicas, table_of(COLUMNS, &rows));
    output.result(text, &Counts { replicas: status.replicas, vhosts: rows })
}

/// A replica count that the cluster has stored.
struct Change<'a> {
    vhost: Option<&'a str>,
    count: Count,
}

impl Change<'_> {
    /// The count that results from the change.
    fn replicas(&self, status: &v1::StatusResponse) -> u32 {
        let inherited = if self.vhost.is_some() { status.replicas } else { REPLICAS_DEFAULT };
        self.count.number().unwrap_or(inherited)
    }

    /// Describes what has not happened yet. `None` if the affected groups and group 0 have their voters.
    fn pending(&self, status: &v1::StatusResponse) -> Option<String> {
        let replicas = self.replicas(status);
        let is_known = match self.vhost {
            Some(name) => {
                status.groups.iter().any(|group| group.vhost == name && wanted_voters(group) == replicas)
            }
            None => status.replicas == replicas,
        };
        if !is_known {
            return Some(format!("node {} does not know the new count yet", status.node));
        }

        let nodes = eligible_nodes(status);
        let unsettled: Vec<u64> = status
            .groups
            .iter()
            .filter(|group| group.id == 0 || self.vhost.is_none_or(|name| group.vhost == name))
            .filter(|group| !is_settled(group, nodes))
            .map(|group| group.id)
            .collect();

        (!unsettled.is_empty()).then(|| {
            format!(
                "groups {unsettled:?} do not have their voters yet; they continue to change in the background while their nodes are up"
            )
        })
    }
}

/// The number of nodes that can get a vote.
fn eligible_nodes(status: &v1::StatusResponse) -> usize {
    status.nodes.iter().filter(|node| !node.standby && !node.leaving).count()
}

fn wanted_voters(group: &v1::Group) -> u32 {
    group.required_replicas.max(REPLICAS_DEFAULT)
}

/// Whether a group has as many voters as it should, or cannot get them from `nodes` eligible nodes.
fn is_settled(group: &v1::Group, nodes: usize) -> bool {
    let wanted = wanted_voters(group) as usize;
    let actual = group.voters.len();
    let is_changing = group.moving || actual != group.target_voters.len();

    // Group 0 has five voters in a large cluster, whatever its replica count.
    let has_count = actual == wanted || (actual > wanted && group.id == 0);

    !is_changing && (has_count || (actual < wanted && nodes < wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP_TO_FIVE: Change<'_> = Change { vhost: Some("shop"), count: Count::Five };
    const CLUSTER_TO_THREE: Change<'_> = Change { vhost: None, count: Count::Three };

    /// Group 0 and the group of `shop` both have `voters` voters, and should have `required_replicas`.
    fn cluster(nodes: u64, voters: u64, required_replicas: u32) -> v1::StatusResponse {
        let group = |id, vhost: &str| v1::Group {
            id,
            vhost: vhost.to_owned(),
            voters: (1..=voters).collect(),
            target_voters: (1..=voters).collect(),
            required_replicas,
            ..Default::default()
        };

        v1::StatusResponse {
            nodes: (1..=nodes).map(|id| v1::Node { id, ..Default::default() }).collect(),
            groups: vec![group(0, ""), group(1, "shop")],
            replicas: 3,
            ..Default::default()
        }
    }

    #[test]
    fn change_waits_for_the_vhosts_and_for_group_0() {
        assert!(SHOP_TO_FIVE.pending(&cluster(5, 3, 5)).unwrap().contains("[0, 1]"));
        assert!(CLUSTER_TO_THREE.pending(&cluster(5, 5, 3)).unwrap().contains("[1]"));

        let mut status = cluster(5, 5, 5);
        assert_eq!(SHOP_TO_FIVE.pending(&status), None);

        status.groups[0].voters.pop();
        assert!(SHOP_TO_FIVE.pending(&status).unwrap().contains("[0]"));
    }

    #[test]
    fn status_from_before_the_change_does_not_end_the_wait() {
        let stale = cluster(5, 3, 0);

        assert!(SHOP_TO_FIVE.pending(&stale).is_some());
        assert!(Change { vhost: None, count: Count::Five }.pending(&stale).is_some());
    }

    #[test]
    fn change_does_not_wait_for_voters_that_the_cluster_lacks() {
        let mut status = cluster(3, 1, 3);
        assert!(CLUSTER_TO_THREE.pending(&status).is_some());

        status.nodes[2].standby = true;
        assert_eq!(CLUSTER_TO_THREE.pending(&status), None);
    }
}
