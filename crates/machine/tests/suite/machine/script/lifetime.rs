//! Parses the options for lifetimes, conditional deletes and consumer modes.

use super::{number, number_option, text_option};
use crate::common::queue_name;
use quorate_machine::{ConsumerMode, DeleteConditions, VhostOp};
use quorate_topology::{Lifetime, Owner};
use quorate_types::SessionId;
use std::time::Duration;

pub(super) fn parse(options: &[&str]) -> Lifetime {
    Lifetime {
        owner: owner(options),
        delete_when_unused: options.contains(&"delete-when-unused"),
        expires_after: number_option(options, "expires").map(Duration::from_millis),
    }
}

pub(super) fn delete(name: &str, options: &[&str]) -> VhostOp {
    let conditions = DeleteConditions {
        if_unused: options.contains(&"if-unused"),
        if_empty: options.contains(&"if-empty"),
        owner: owner(options),
    };
    VhostOp::DeleteQueue { queue: queue_name(name), conditions }
}

pub(super) fn consumer_mode(options: &[&str]) -> ConsumerMode {
    if options.contains(&"passive") {
        ConsumerMode::Passive
    } else if options.contains(&"exclusive") {
        ConsumerMode::Exclusive
    } else {
        ConsumerMode::Normal
    }
}

/// Parses `owner=SESSION.CONNECTION`.
fn owner(options: &[&str]) -> Option<Owner> {
    let (session, connection) = text_option(options, "owner")?.split_once('.').unwrap();
    Some(Owner { session: SessionId::new(number(session)), connection: number(connection) })
}
