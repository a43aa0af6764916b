//! The client connections of all nodes: "Who is connected, and what do they hold?"

use super::Page;
use crate::view::{Button, Count, Pager, UNKNOWN, Url, Verdict, join_with_and, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::v1;
use std::collections::BTreeSet;

/// A row names at most this many of a connection's subscriptions, and of its proxied consumers.
const NAMED_MAX: usize = 3;

#[derive(Template)]
#[template(path = "pages/connections.html")]
struct Connections<'a> {
    visit: &'a Visit,
    list: v1::ListConnectionsResponse,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let question = "Who is connected, and what do they hold?";
    if !visit.viewer.observes_cluster() {
        let evidence =
            "That needs the permission observe. The page of a subscription shows its own consumers.";
        return Ok(Page::without_body(Verdict::new(question, "You may not see all connections.", evidence)));
    }
    let request = v1::ListConnectionsRequest {
        after: visit.params.get("after").to_owned(),
        limit: Pager::ROWS,
        ..Default::default()
    };
    let list = visit.client.list_connections(request).await?;
    let held = if list.unsettled == 0 {
        "no messages".to_owned()
    } else {
        list.unsettled.counted("unsettled message")
    };
    let answer = format!(
        "{} {} {held}.",
        list.total.counted("connection"),
        list.total.choose("is open, and holds", "are open, and hold")
    );
    let evidence = match list.unreachable_nodes.as_slice() {
        [] => {
            "This covers all nodes and namespaces. When a connection closes, its messages become ready again."
                .to_owned()
        }
        [node] => format!("This does not include the connections of node {node}."),
        nodes => format!("This does not include the connections of nodes {}.", join_with_and(nodes)),
    };
    let holder = list.connections.iter().filter(|one| one.unsettled > 0).max_by_key(|one| one.unsettled);
    let holder = holder.map(|holder| {
        let name = if holder.name.is_empty() { &holder.user } else { &holder.name };
        let client = format!("{} {}", shorten(name), holder.address);
        format!(" On this page, {} holds the most: {}.", client.trim_start(), holder.unsettled.grouped())
    });
    let evidence = evidence + &holder.unwrap_or_default();
    Page::new(Verdict::new(question, answer, evidence), &Connections { visit, list })
}

impl Connections<'_> {
    /// The names of some subscriptions that a connection consumes, each with the link to its page.
    fn subscriptions(&self, connection: &v1::ClientConnection) -> Vec<(String, Url)> {
        let names: BTreeSet<_> = connection
            .consumers
            .iter()
            .map(|consumer| (&consumer.namespace, consumer.subscription.as_str()))
            .collect();
        let link = |(namespace, name): (&String, &str)| {
            let label = format!("{name}{}", self.visit.pause_mark(namespace, name));
            (label, self.visit.link_to("/subscription", name).with("namespace", namespace))
        };
        names.into_iter().take(NAMED_MAX).map(link).collect()
    }

    /// The addresses of some consumers whose calls another node forwards over this connection.
    fn proxied_addresses(&self, connection: &v1::ClientConnection) -> Vec<String> {
        let addresses: BTreeSet<&String> =
            connection.consumers.iter().map(|consumer| &consumer.address).collect();
        addresses
            .into_iter()
            .filter(|address| **address != connection.address)
            .take(NAMED_MAX)
            .cloned()
            .collect()
    }

    fn last_ack(&self, connection: &v1::ClientConnection) -> String {
        let last = connection.consumers.iter().filter_map(|consumer| consumer.last_ack_ms).max();
        last.map_or(UNKNOWN.to_owned(), |at| format!("{} ago", self.visit.now().age(at)))
    }

    fn close_button(&self, connection: &v1::ClientConnection) -> Button {
        Button::link("Close", self.visit.link_to("/actions/close-connection", &connection.id))
            .about(format!("connection {}", connection.id))
    }

    fn next_page(&self) -> Option<Url> {
        self.list
            .connections
            .last()
            .filter(|_| self.list.has_more)
            .map(|last| self.visit.url.clone().with("after", &last.id))
    }
}
