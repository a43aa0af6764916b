//! The limits that slow down or refuse clients: shortages of disk space and memory, and quotas.

pub(crate) mod pressure;
pub(crate) mod quotas;
