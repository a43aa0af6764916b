//! Finds the queues to which one message of a tail was routed.

use quorate_auth::VisibleNames;
use quorate_machine::{Cause, EventKind, MessageEvent, MessageRef, Place};
use quorate_topology::{is_stream_reader, stream_name};
use quorate_types::HIDDEN_NAME;
use quorate_wire::v1;

/// A message lists at most this many queues.
const ROUTES_MAX: usize = 100;

/// Fills the fields about routes. `message` is in any topic of the routing, and the queues of all its topics count.
pub(super) fn routes_of(
    message: MessageRef,
    routing: &[MessageEvent],
    visible: &VisibleNames,
) -> v1::TailedMessage {
    let copies = copies_of(message, routing);
    let mut shown = v1::TailedMessage::default();

    for event in routing.iter().filter(|event| copies.iter().any(|copy| number_in(event, *copy).is_some())) {
        let Some(mut route) = route_of(event) else { continue };
        if !route.queue.is_empty() && !visible.contains(&route.queue) {
            HIDDEN_NAME.clone_into(&mut route.queue);
        }

        if shown.routes.len() == ROUTES_MAX {
            shown.omitted_routes += 1;
        } else if !shown.routes.contains(&route) {
            shown.routes.push(route);
        }
    }
    shown
}

/// The message in each topic that it has entered. Every forwarding refers to the topic in which the routing began.
fn copies_of(message: MessageRef, routing: &[MessageEvent]) -> Vec<MessageRef> {
    let forwardings = routing.iter().filter_map(|event| match (&event.kind, &event.arrival) {
        (EventKind::Forwarded(to), Some(arrival)) if arrival.continues_routing => Some((event, *to)),
        _ => None,
    });

    let original = forwardings
        .clone()
        .find(|(event, to)| (*to..to.after(event.count)).contains(&message))
        .map_or(message, |(event, to)| event.first.after(message.offset - to.offset));
    let forwarded = forwardings.filter_map(|(event, to)| Some(to.after(number_in(event, original)?)));

    [original].into_iter().chain(forwarded).collect()
}

fn number_in(event: &MessageEvent, message: MessageRef) -> Option<u64> {
    (event.first..event.first.after(event.count))
        .contains(&message)
        .then(|| message.offset - event.first.offset)
}

/// A stream counts as a queue, and the internal queues of its readers do not.
fn route_of(event: &MessageEvent) -> Option<v1::TailRoute> {
    let name = event.place.name();
    let (queue, cause) = match (&event.place, &event.kind) {
        (Place::Queue(..), _) if is_stream_reader(name) => return None,
        (Place::Queue(..), EventKind::Enqueued) => (name, None),
        (Place::Queue(..), EventKind::Declined(cause)) => (name, Some(*cause)),
        (Place::Topic(..), EventKind::Declined(cause)) => ("", Some(*cause)),
        (Place::Topic(..), EventKind::Unrouted(_)) => ("", Some(Cause::Unrouted)),
        _ => (stream_name(name)?, None),
    };

    Some(v1::TailRoute { queue: queue.to_owned(), cause: cause.map_or("", Cause::code).to_owned() })
}
