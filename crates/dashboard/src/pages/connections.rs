//! The client connections of all nodes: "Which clients are connected, and what do they hold?"

use super::{Page, mqtt};
use crate::view::{
    Button, Command, Count, Pager, UNKNOWN, Url, Verdict, format_rate, join_with_and, shorten,
};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::syntax::{format_address, format_block};
use quorate_client::v1::{self, ConnectionRanking};
use quorate_types::mqtt::ClientId;
use quorate_types::{DEFAULT_EXCHANGE, HIDDEN_NAME};
use std::collections::BTreeSet;

/// A row names at most this many of a connection's queues, and of its proxied consumers.
const NAMED_MAX: usize = 3;

/// The values of the parameter `sort`, each with its ranking and the text of its link.
const ORDERS: [(&str, ConnectionRanking, &str); 3] = [
    ("", ConnectionRanking::Unspecified, "By node"),
    ("publish-rate", ConnectionRanking::PublishRate, "Highest publish rate"),
    ("channels", ConnectionRanking::Channels, "Most channels"),
];

#[derive(Template)]
#[template(path = "pages/connections.html")]
struct Connections<'a> {
    visit: &'a Visit,
    list: v1::ListConnectionsResponse,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let question = "Which clients are connected, and what do they hold?";
    if !visit.viewer.observes_cluster() {
        let evidence = "That needs the permission observe. The page of a queue shows its own consumers.";
        let verdict = Verdict::new(question, "You may not see all connections.", evidence);
        return Ok(Page::without_body(Verdict { buttons: mqtt::buttons(visit), ..verdict }));
    }

    let order = ORDERS.iter().find(|(value, ..)| *value == visit.params.get("sort"));
    let contains = visit.params.get("contains").trim();
    let queue = visit.params.get("queue");
    let request = v1::ListConnectionsRequest {
        contains: contains.to_owned(),
        ignore_case: true,
        queue: queue.to_owned(),
        with_publishers: !queue.is_empty(),
        ranking: order.map_or(ConnectionRanking::Unspecified, |(_, ranking, _)| *ranking).into(),
        after: visit.params.get("after").to_owned(),
        limit: Pager::ROWS,
        ..Default::default()
    };
    let list = visit.client.list_connections(request).await?;
    let held = if list.unsettled == 0 {
        "no messages".to_owned()
    } else {
        list.unsettled.counted("unacked message")
    };
    let answer = format!(
        "{} {} {held}.",
        list.total.counted(if contains.is_empty() && queue.is_empty() {
            "connection"
        } else {
            "matching connection"
        }),
        list.total.choose("is open, and holds", "are open, and hold")
    );
    let evidence = match list.unreachable_nodes.as_slice() {
        [] if !queue.is_empty() => {
            format!("These clients consume {}, or have recently published to it.", shorten(queue))
        }
        [] => "This covers all nodes and virtual hosts. When a connection closes, its messages become ready again."
            .to_owned(),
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

    let blocked = list.connections.iter().filter_map(format_block).count() as u64;
    let answer = match blocked {
        0 => answer,
        _ => format!("{answer} {} {} blocked.", blocked.counted("publisher"), blocked.choose("is", "are")),
    };
    Page::new(
        Verdict { buttons: mqtt::buttons(visit), ..Verdict::new(question, answer, evidence) },
        &Connections { visit, list },
    )
}

impl Connections<'_> {
    /// The names of some queues that a connection consumes, each with the link to its page.
    fn queues(&self, connection: &v1::ClientConnection) -> Vec<(String, Url)> {
        let names: BTreeSet<_> =
            connection.consumers.iter().map(|consumer| (&consumer.vhost, consumer.queue.as_str())).collect();
        let link = |(vhost, name): (&String, &str)| {
            if let Some(client) = ClientId::of_queue(name) {
                return (
                    format!("subscriptions of {client}"),
                    self.visit.link_to("/mqtt-session", client.as_str()).with("vhost", vhost),
                );
            }
            let label = format!("{name}{}", self.visit.pause_mark(vhost, name));
            (label, self.visit.link_to("/queue", name).with("vhost", vhost))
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

    fn publish_rate(&self, connection: &v1::ClientConnection) -> String {
        format_rate(Some(connection.published.unwrap_or_default().per_second))
    }

    /// The address of a recent message, with a link to its queue or topic.
    fn publishes_to(&self, connection: &v1::ClientConnection) -> Option<(String, Url)> {
        let address = connection.last_publish.as_ref()?;
        let url = if address.topic == DEFAULT_EXCHANGE && address.routing_key != HIDDEN_NAME {
            self.visit.link_to("/queue", &address.routing_key)
        } else {
            self.visit.link_to("/topic", &address.topic)
        };

        Some((shorten(&format_address(address, &connection.protocol)), url.with("vhost", &address.vhost)))
    }

    /// The text of each order, with its link unless it is the current one.
    fn orders(&self) -> Vec<(&'static str, Option<Url>)> {
        let links = ORDERS.into_iter().map(|(value, _, text)| {
            let url = self.visit.url.clone().with("after", "").with("sort", value);
            (text, (value != self.visit.params.get("sort")).then_some(url))
        });
        links.collect()
    }

    fn command(&self) -> Command {
        let params = &self.visit.params;
        Command::new("connection list")
            .options("contains", params.given("contains"))
            .options("sort", params.given("sort"))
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
