//! Turns the cluster's status and statistics into the sentences at the top of the pages. This module does no I/O.

mod backlog;
mod fates;
mod outage;
mod retention;
mod safety;

pub(crate) use backlog::Explain;
pub(crate) use fates::{Wording, describe_fate, describe_fates, is_dropped, losses};
pub(crate) use outage::Outage;
pub(crate) use retention::describe_retention;
pub(crate) use safety::{NodeState, Safety, blocked_groups, group_name, serving_nodes};
