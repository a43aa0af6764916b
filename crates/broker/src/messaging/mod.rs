//! The rules for publishers and consumers.

pub(crate) mod consumer;
