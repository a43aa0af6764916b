//! Names everything in which the two brokers differ.

use super::definitions::{Objects, field};
use super::snapshot::HostSnapshot;
use super::treatment::Obstacle;
use quorate_client::v1;

/// Turns a line of a dry run into the statement that the migration does not make this change.
pub(super) fn of_definition(object: v1::ImportedObject) -> v1::ImportedObject {
    let detail = match object.action.as_str() {
        "create" => "only RabbitMQ has it: it was deleted in Quorate, or added after the import",
        "change" if object.kind == "user" => {
            "it differs: Quorate keeps its own user, which has the imported permissions"
        }
        "change" => "it differs, and Quorate keeps its own version",
        _ => return object,
    };
    v1::ImportedObject { action: "skip".to_owned(), detail: detail.to_owned(), ..object }
}

/// The objects that RabbitMQ does not have. The migration deletes nothing in Quorate.
pub(super) fn of_surplus(objects: &Objects, rabbitmq: &Objects) -> Vec<v1::ImportedObject> {
    let surplus = objects.iter().filter(|(identity, _)| !rabbitmq.contains_key(*identity));

    let lines = surplus.map(|(_, (list, item))| {
        let words =
            ["name", "user", "exchange", "source", "destination", "routing_key"].map(|key| field(item, key));

        v1::ImportedObject {
            action: "keep".to_owned(),
            kind: list.replace("ies", "y").trim_end_matches('s').replace('_', " "),
            virtual_host: field(item, "vhost").to_owned(),
            name: Vec::from_iter(words.into_iter().filter(|word| !word.is_empty())).join(" "),
            detail: "only Quorate has it: delete it if it is obsolete".to_owned(),
        }
    });
    lines.collect()
}

/// The queues whose messages stay on RabbitMQ, and the links that do not run.
pub(super) fn of_host(vhost: &str, snapshot: &HostSnapshot, links: &[v1::Link]) -> Vec<v1::ImportedObject> {
    let line = |kind: &str, name: &str, detail| v1::ImportedObject {
        action: "skip".to_owned(),
        kind: kind.to_owned(),
        virtual_host: vhost.to_owned(),
        name: name.to_owned(),
        detail,
    };

    let queues =
        snapshot.queues.iter().filter(|queue| queue.stays_behind() || queue.is_temporary()).filter_map(
            |queue| {
                let count = queue.messages.map_or("?".to_owned(), |count| count.to_string());
                Some(line(
                    "messages",
                    &queue.name,
                    format!("{count} in {}", Obstacle::of(queue, false)?.advice()),
                ))
            },
        );
    let stopped =
        links.iter().filter(|link| matches!(link.state(), v1::LinkState::Paused | v1::LinkState::Blocked));

    queues
        .chain(stopped.map(|link| {
            line(
                &link.kind,
                link.name(),
                format!("{} in Quorate: see `quorate link list`", link.state().label()),
            )
        }))
        .collect()
}
