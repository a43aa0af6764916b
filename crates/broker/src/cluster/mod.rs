//! The node's knowledge about itself and the other nodes: identity, addresses, connections, liveness and clocks.

pub(crate) mod advice;
pub(crate) mod dialler;
pub(crate) mod drain_wait;
pub(crate) mod exit_watch;
pub(crate) mod formation;
pub(crate) mod halt;
pub(crate) mod health;
pub(crate) mod identity;
pub(crate) mod identity_file;
pub(crate) mod leader_clock;
pub(crate) mod liveness;
pub(crate) mod node_version;
pub(crate) mod peer_pool;
pub(crate) mod peers;
pub(crate) mod recovery;
pub(crate) mod relays;
pub(crate) mod serving;
pub(crate) mod state;
pub(crate) mod survey;
