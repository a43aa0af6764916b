//! The dialogs and effects that drain nodes, move leaders and close connections. The request parameter `name` is the ID
//! of the node, group or connection.

use super::Done;
use super::dialog::Dialog;
use super::field::{Field, Input};
use crate::diagnosis::{blocked_groups, group_name};
use crate::pages::Tab;
use crate::view::{Command, Count, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::{Reason, Refusal, v1};
use std::time::Duration;

/// A browser waits this long for a drain. A drain that takes longer is undone.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a node stays drained unless it is undrained or restarted. Keep it equal to the dialog's text and to the
/// default of `quorate cluster drain`.
const DRAIN_DURATION: Duration = Duration::from_secs(600);

fn id(visit: &Visit) -> Result<u64, Failure> {
    visit.params.number("name").ok_or_else(|| Failure::invalid("the ID is not a number"))
}

/// Fails for node 0, which the API would take to mean this node.
fn node_id(visit: &Visit) -> Result<u64, Failure> {
    id(visit).and_then(|id| if id == 0 { Err(Failure::invalid("node IDs start at 1")) } else { Ok(id) })
}

fn nodes_dialog(visit: &Visit, action: &str) -> Result<Dialog, Failure> {
    visit.require_administrator().map(|()| Dialog::new(visit, Tab::Nodes, action))
}

pub(super) async fn drain_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (dialog, node, status) = (nodes_dialog(visit, "Drain")?, node_id(visit)?, &visit.sample.status);
    let led =
        (status.groups.iter().filter(|group| group.leader == node).count() as u64).counted_exactly("group");
    let connections = visit
        .sample
        .nodes
        .iter()
        .find(|stats| stats.node == node)
        .map_or(0, |stats| stats.client_connections);
    let consequence = if blocked_groups(status, node).is_empty() {
        "Afterwards you can stop it. Publishing and consuming continue on the other nodes."
    } else {
        "The cluster needs this node for a majority now, so the drain will be refused unless that changes."
    };
    Ok(dialog
        .asking(format!("Drain node {node}?"), consequence)
        .fact("Moved", format!("the leadership of {led}, and {}", connections.counted_exactly("connection")))
        .fact(
            "Kept",
            "all messages, except in queues that end with their connection, and the node's dashboard",
        )
        .fact("Undo", "Undrain the node, or restart it. The drain also ends after 10 minutes.")
        .dangerous(visit, "ID of the node", "Drain the node")
        .command(Command::new("cluster drain").argument(node)))
}

pub(super) async fn drain(visit: &Visit) -> Result<Done, Failure> {
    let node = visit.client.drain(node_id(visit)?, DRAIN_TIMEOUT, DRAIN_DURATION).await?.node;
    Ok(Done::new(visit.link("/nodes"), format!("Node {node} is drained. You can stop it now.")))
}

pub(super) async fn undrain_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (dialog, node) = (nodes_dialog(visit, "Undrain")?, node_id(visit)?);
    Ok(dialog
        .asking(format!("Undrain node {node}?"), "It serves clients again.")
        .command(Command::new("cluster undrain").argument(node)))
}

pub(super) async fn undrain(visit: &Visit) -> Result<Done, Failure> {
    let node = node_id(visit)?;
    visit.client.undrain(node).await?;
    let command = Command::new("cluster undrain").argument(node);
    Ok(Done::new(visit.link("/nodes"), format!("Node {node} is no longer drained.")).with_command(&command))
}

pub(super) async fn move_leader_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let (dialog, id) = (nodes_dialog(visit, "Move leader")?, id(visit)?);
    let group = visit.sample.status.groups.iter().find(|group| group.id == id);
    let group = group.ok_or_else(|| Failure::invalid(format!("group {id} does not exist")))?;
    let followers = group.replicas.iter().filter(|replica| replica.role() == v1::Role::Follower);
    let followers = followers.map(|replica| (replica.node.to_string(), format!("node {}", replica.node)));
    let choices =
        [(String::new(), "the most up-to-date node".to_owned())].into_iter().chain(followers).collect();
    Ok(dialog
        .asking(
            format!("Move the leader of group {id} ({})?", group_name(group)),
            "Its clients wait for a moment. No message is lost or delivered again.",
        )
        .field(Field::new(visit, "to", "New leader", "").input(Input::Choice(choices)))
        .command(Command::new("cluster transfer-leader").argument(id).option("to", "NODE")))
}

pub(super) async fn move_leader(visit: &Visit) -> Result<Done, Failure> {
    let group = id(visit)?;
    let leader = visit.client.transfer_leader(group, visit.params.number("to")).await?;
    let command = Command::new("cluster transfer-leader").argument(group).option("to", leader);
    Ok(Done::new(visit.link("/nodes"), format!("Node {leader} now leads group {group}."))
        .with_command(&command))
}

pub(super) async fn rebalance_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let dialog = nodes_dialog(visit, "Rebalance")?.command(Command::new("cluster rebalance"));
    Ok(dialog.asking("Spread the leaders evenly over the nodes?", "No message is lost or delivered again."))
}

pub(super) async fn rebalance(visit: &Visit) -> Result<Done, Failure> {
    let text = match visit.client.rebalance().await?.leaders.len() as u64 {
        0 => "No leader was moved.".to_owned(),
        count => format!("{} {} moved.", count.counted_exactly("leader"), count.choose("was", "were")),
    };
    Ok(Done::new(visit.link("/nodes"), text).with_command(&Command::new("cluster rebalance")))
}

pub(super) async fn close_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    visit.require_administrator()?;
    let request = v1::ListConnectionsRequest { id: visit.name().to_owned(), limit: 1, ..Default::default() };
    let found = visit
        .client
        .list_connections(request)
        .await?
        .connections
        .into_iter()
        .find(|found| found.id == visit.name());
    let is_closed = || {
        Failure::Refused(Refusal::new(
            Reason::ConnectionNotFound,
            "the connection is closed, or its node does not answer",
        ))
    };
    let connection = found.ok_or_else(is_closed)?;
    let owner =
        if connection.user.is_empty() { String::new() } else { format!(" of {}", shorten(&connection.user)) };
    let consequence = match connection.protocol.as_str() {
        "proxy" => {
            "Another node forwards this user's calls over this connection, so several clients may be interrupted."
        }
        "amqp" | "amqp10" => {
            "Its consumers are detached. Its exclusive and auto-delete queues are deleted with their messages."
        }
        "mqtt" => "Its will is published. A clean session is deleted with its messages.",
        _ => "Its calls fail, and its consumers are detached. No message is lost.",
    };
    let name = if connection.name.is_empty() { String::new() } else { format!(" ({})", connection.name) };

    Ok(Dialog::new(visit, Tab::Connections, "Close a connection")
        .asking(format!("Close the connection{owner} from {}{name}?", connection.address), consequence)
        .fact("Detached", connection.consumers_total.counted_exactly("consumer"))
        .fact(
            "Ready again",
            format!(
                "{}; the interrupted delivery counts as an attempt",
                connection.unsettled.counted_exactly("message")
            ),
        )
        .fact("Undo", "The client can connect again, and most clients do so at once.")
        .field(
            Field::new(visit, "reason", "Reason", "")
                .hint("An AMQP client receives this text with the code 320."),
        )
        .dangerous(visit, "ID of the connection", "Close the connection")
        .command(Command::new("connection close").argument(&connection.id)))
}

pub(super) async fn close(visit: &Visit) -> Result<Done, Failure> {
    visit.client.close_connection(visit.name(), visit.params.get("reason").trim()).await?;
    Ok(Done::new(visit.link("/connections"), "The connection is closed."))
}
