//! Turns the cluster's status and statistics into the sentences at the top of the pages. This module does no I/O.

mod backlog;
mod retention;
mod safety;

pub(crate) use backlog::{Backlog, Condition};
pub(crate) use retention::describe_retention;
pub(crate) use safety::{LAG_MAX, NodeState, Safety, blocked_groups, group_name, impairment};
