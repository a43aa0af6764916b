//! Describes dead letters that cannot leave their queue.

use quorate_machine::Stall;
use quorate_types::QueueName;
use quorate_wire::v1;

pub(super) fn stall_to_proto(queue: &QueueName, stall: &Stall) -> v1::Stall {
    let (kind, destination) = match stall {
        Stall::Full(queue) => (v1::StallKind::Full, queue.as_str()),
        Stall::Unrouted(topic) => (v1::StallKind::Unrouted, topic.as_str()),
        Stall::Withheld => (v1::StallKind::Withheld, ""),
    };

    v1::Stall { queue: queue.to_string(), kind: kind.into(), destination: destination.to_owned() }
}
