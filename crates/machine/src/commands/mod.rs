//! The implementations of the operations, one file each, and the refusals that they share. `machine/dispatch.rs`
//! selects the implementation for each [`crate::Op`].

mod attach;
mod backfill;
mod bind;
mod bind_topic;
mod cancel;
mod cancel_namespace_deletion;
mod close_session;
mod close_shard;
mod commit;
mod compact;
mod configure_subscription;
mod configure_topic;
mod create_namespace;
mod create_subscription;
mod create_topic;
mod delete_mark;
mod delete_namespace;
mod delete_producer;
mod delete_quota;
mod delete_subscription;
mod delete_topic;
mod detach;
mod discard;
mod drain;
mod expire_node;
mod form_cluster;
mod join_node;
mod mark;
mod merge_blocks;
mod move_group;
mod open_node_session;
mod open_producer;
mod open_session;
mod open_shard;
mod publish;
mod publish_each;
mod purge;
mod put_quota;
mod raise_version;
mod redrive;
mod redrive_to_origin;
mod register_node;
mod remove_node;
mod restore_namespace;
mod roles;
mod seek;
mod set_credit;
mod settle;
mod tick;
mod unbind;
mod unbind_topic;
mod users;

pub(crate) use publish::{discarded_ranges, keyed_ranges};
pub use raise_version::UnsupportedVersion;

use crate::op_error::{Invalid, OpError};
use quorate_types::{MarkName, SubscriptionName};

fn mark_not_found(subscription: &SubscriptionName, mark: &MarkName) -> OpError {
    OpError::MarkNotFound { subscription: subscription.clone(), mark: mark.clone() }
}

/// Checks that a consumer's credit is in the range `1..=max`.
fn check_credit(credit: u32, max: u32) -> Result<(), OpError> {
    if (1..=max).contains(&credit) {
        return Ok(());
    }
    Err(Invalid::Credit { credit, max }.into())
}
