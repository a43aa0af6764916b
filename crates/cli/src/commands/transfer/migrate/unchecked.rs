//! Names the places of RabbitMQ that can hold messages which its management API does not show.

use super::host::Source;
use super::snapshot::{HostSnapshot, text};
use crate::output::failure::Failure;
use crate::output::terminal::escape_line;
use crate::output::{Column, table_of};
use serde::Serialize;

/// A place whose messages may stay on RabbitMQ unnoticed.
#[derive(Debug, Serialize)]
pub(super) struct Unchecked {
    vhost: String,
    place: String,
    reason: String,
}

const COLUMNS: &[Column<Unchecked>] = &[
    ("VHOST", |unchecked| escape_line(&unchecked.vhost)),
    ("PLACE", |unchecked| escape_line(&unchecked.place)),
    ("REASON", |unchecked| escape_line(&unchecked.reason)),
];

/// Lists the places in one virtual host.
pub(super) async fn find(
    source: &Source,
    vhost: &str,
    snapshot: &HostSnapshot,
) -> Result<Vec<Unchecked>, Failure> {
    let line = |place, reason| Unchecked { vhost: vhost.to_owned(), place, reason };
    let mut found = Vec::new();

    let other_nodes =
        if snapshot.delayed_exchanges.is_empty() { Vec::new() } else { other_nodes(source).await? };
    for exchange in &snapshot.delayed_exchanges {
        let reason = if !exchange.has_count {
            "RabbitMQ does not count its delayed messages".to_owned()
        } else if !other_nodes.is_empty() {
            format!("its delayed messages on {} are not counted", other_nodes.join(", "))
        } else {
            continue;
        };

        let advice = "run --finish again after its longest delay";
        found.push(line(format!("exchange {}", exchange.name), format!("{reason}: {advice}")));
    }

    if source.serves_mqtt {
        let reason = "RabbitMQ does not list them: publish them again in Quorate";
        found.push(line("retained messages of MQTT".to_owned(), reason.to_owned()));
    }
    Ok(found)
}

/// A section of the plan or the result, if there are any places.
pub(super) fn section(places: &[Unchecked]) -> Option<String> {
    let heading = "The command cannot check whether messages stay in these places on RabbitMQ:";

    (!places.is_empty()).then(|| format!("{heading}\n{}", table_of(COLUMNS, places)))
}

/// The nodes that do not answer the command, running or not. Each node stores and counts only the delayed messages that it has received.
async fn other_nodes(source: &Source) -> Result<Vec<String>, Failure> {
    let answering = text(&source.api.get("overview").await?["node"]);
    let nodes = source.api.list("nodes?columns=name").await?;

    Ok(nodes.iter().map(|node| text(&node["name"])).filter(|name| *name != answering).collect())
}
