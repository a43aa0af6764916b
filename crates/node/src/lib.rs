//! One node of a cluster, as a library.

pub use quorate_broker::*;
