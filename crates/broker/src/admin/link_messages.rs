//! Converts links and their statuses to protobuf messages.

use super::links::LinkView;
use crate::vhost::links::{LinkEnds, LinkReport, LinkState, LinkStatus};
use quorate_machine::{LinkKey, LinkKind};
use quorate_types::{HIDDEN_NAME, Reason, Refusal, VhostName};
use quorate_wire::{error_of, v1};

/// A stored link of `vhost`, without its definition.
pub(crate) fn row_to_proto(row: &LinkView, vhost: &VhostName) -> v1::Link {
    let mut link = to_proto(&row.key, row.status.as_ref());
    if row.status.is_none() && row.is_paused {
        link.set_state(v1::LinkState::Paused);
    } else if row.status.is_none() && matches!(row.key.kind, LinkKind::Shovel | LinkKind::Move) {
        link.set_state(v1::LinkState::Starting);
    }
    if row.key.kind == LinkKind::Shovel && row.destination.starts_with("http") {
        link.kind = "webhook".to_owned();
    }

    let pause_reason = row.pause_reason.filter(|_| link.state() == v1::LinkState::Paused);
    let local_queue =
        row.source_queue.clone().filter(|_| row.source_vhost.as_deref() == Some(vhost.as_str()));
    v1::Link {
        owner: row.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
        source: row.source.clone(),
        destination: row.destination.clone(),
        source_queue: local_queue.unwrap_or_default(),
        owns_queue: row.owns_queue,
        pause_reason: pause_reason.unwrap_or_default().to_owned(),
        ..link
    }
}

/// A link that has no row, because it has finished or federation has derived it.
pub(crate) fn report_to_proto(report: &LinkReport) -> v1::Link {
    let link = to_proto(&report.key, Some(&report.status));
    let label = |name: &str| report.status.labels.get(name).map_or("", String::as_str);
    if report.status.labels.is_empty() {
        let LinkEnds { source, destination, .. } = report.status.ends.clone();
        return v1::Link { source, destination, ..link };
    }

    let object = label("type");
    v1::Link {
        kind: "federation".to_owned(),
        source: format!("{object} {} at {}", label(&format!("upstream_{object}")), label("uri")),
        destination: format!("{object} {}", label(object)),
        ..link
    }
}

/// A link for a caller who may see only the queue that it consumes.
pub(crate) fn without_destination(link: v1::Link) -> v1::Link {
    let message = "you may not see the reason".to_owned();
    let error = link.error.clone().map(|error| v1::Error { message, ..error });

    v1::Link { owner: String::new(), destination: HIDDEN_NAME.to_owned(), error, ..link }
}

/// A link for a caller who may see only its state and its counts.
pub(crate) fn without_ends(link: v1::Link) -> v1::Link {
    v1::Link { source: HIDDEN_NAME.to_owned(), ..without_destination(link) }
}

fn to_proto(key: &LinkKey, status: Option<&LinkStatus>) -> v1::Link {
    let component = key.kind.component();
    let link = v1::Link {
        key: Some(v1::LinkKey::new(component, &key.name)),
        kind: component.to_owned(),
        ..v1::Link::default()
    };
    let Some(status) = status else { return link };

    let refusal = Refusal::new(status.code.unwrap_or(Reason::Unavailable), status.reason.as_str());
    v1::Link {
        state: state_to_proto(status.state).into(),
        state_since_ms: status.since.get(),
        error: (status.state == LinkState::Blocked).then(|| error_of(&refusal)),
        node: status.node.get(),
        moved: status.moved,
        pending: status.pending,
        discarded: status.discarded,
        remaining: status.remaining,
        collected: status.collected,
        ..link
    }
}

fn state_to_proto(state: LinkState) -> v1::LinkState {
    match state {
        LinkState::Starting => v1::LinkState::Starting,
        LinkState::Running => v1::LinkState::Running,
        LinkState::Waiting => v1::LinkState::Waiting,
        LinkState::Blocked => v1::LinkState::Blocked,
        LinkState::Paused => v1::LinkState::Paused,
        LinkState::Finished => v1::LinkState::Finished,
    }
}
