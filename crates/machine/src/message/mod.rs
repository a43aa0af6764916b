//! Data about messages: their options, their provenance, and how they left their queues.

pub(crate) mod added_headers;
pub(crate) mod block_slice;
pub(crate) mod cause;
pub(crate) mod counters;
pub(crate) mod event;
pub(crate) mod mqtt_options;
pub(crate) mod options;
pub(crate) mod provenance;
