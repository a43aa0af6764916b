//! The commands that copy or move messages and definitions between queues, files, clusters and other systems.

pub(crate) mod backup;
pub(crate) mod definitions;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod link;
pub(crate) mod migrate;
pub(crate) mod move_messages;
pub(crate) mod restore;
mod saved_access;
pub(crate) mod webhook;
