//! The operations that every group has, or that concern its sessions.

mod producers;
mod raise_version;
mod sessions;
mod tick;
