//! The forwarder sends this node's operations for one group to the group's current leader.
//!
//! Each group has one ordered queue. An operation stays in it until it is answered. Whenever the link to the leader is
//! lost, all unanswered operations are resent in their original order and with the same sequence numbers. The state
//! machine answers a retry with the original result, so no numbered operation is applied twice.
//!
//! The forwarder also maintains this node's own session with the group, the *gateway's session*, which numbers the
//! operations that have no client session. Only operations that open or close a session have no number.

mod budget;
mod handle;
mod link;
mod queue;
mod routes;
mod task;

#[cfg(test)]
mod overload_tests;
#[cfg(test)]
mod split_tests;
#[cfg(test)]
pub(crate) mod test_support;

pub(crate) use handle::{
    Completion, Forwarder, ForwarderOptions, ForwarderParts, Numbering, Operation, Reservation, Submitted,
};
pub(crate) use routes::{GroupRoutes, reply_from_peer};
