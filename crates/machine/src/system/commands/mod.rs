//! The operations of the system group. `machine/dispatch.rs` selects one for each [`crate::SystemOp`].

mod drain;
mod move_group;
mod nodes;
mod quotas;
mod recover_group;
mod replicas;
mod restore_vhost;
mod users;
mod vhosts;
