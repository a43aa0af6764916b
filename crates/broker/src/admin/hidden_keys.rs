//! Removes routing keys from responses that are not about messages.
//!
//! A routing key is a part of a message, and can contain a secret. So it needs the same permissions as the payload.

use super::links::LinkList;
use quorate_auth::Caller;
use quorate_auth::Requirement::{self, ChangePolicies, OnAllNames, OnName, Unrestricted};
use quorate_types::Permission::Consume;
use quorate_types::{DEFAULT_EXCHANGE, HIDDEN_NAME, UserName};
use quorate_wire::v1;

/// Whether the caller may read all messages of a topic.
pub(crate) fn may_read_topic(caller: &Caller, vhost: &str, topic: &str) -> bool {
    Requirement::to_read(vhost, topic).all(|need| caller.may(need))
}

/// Whether the caller may read the messages that are published to an address. The default exchange routes by the name of a queue.
pub(crate) fn may_read_address(caller: &Caller, address: &v1::PublishAddress) -> bool {
    let v1::PublishAddress { vhost, topic, routing_key } = address;

    (topic == DEFAULT_EXCHANGE && caller.may(OnName(Consume, vhost, routing_key)))
        || may_read_topic(caller, vhost, topic)
}

/// Hides the routing keys with which a client has published.
pub(crate) fn hide_in_connection(connection: &mut v1::ClientConnection, caller: &Caller) {
    for address in connection.last_publish.iter_mut().chain(&mut connection.last_unrouted) {
        if !may_read_address(caller, address) {
            HIDDEN_NAME.clone_into(&mut address.routing_key);
        }
    }
}

/// Cuts the refusal of a link's destination after its reply code, because the text can quote a routing key. A user who may change the
/// link could also redirect its messages, and so sees the text.
pub(crate) fn hide_in_links(list: &mut LinkList, caller: &Caller, vhost: &str) {
    let reads_all = caller.may(OnAllNames(Consume, vhost)) && caller.may(Unrestricted(vhost));
    if reads_all || caller.may(ChangePolicies(vhost)) {
        return;
    }

    let of_others =
        list.links.iter_mut().filter(|link| link.owner.as_ref().map(UserName::as_str) != caller.user());
    let statuses = of_others.filter_map(|link| link.status.as_mut());

    for status in statuses.chain(list.others.iter_mut().map(|report| &mut report.status)) {
        if let Some((start, _)) = status.reason.split_once(" - ")
            && start.starts_with("destination: ")
        {
            status.reason = format!("{start} - {HIDDEN_NAME}");
        }
    }
}
