//! The implementations of the operations. `machine/dispatch.rs` selects one for each [`crate::Op`].
//!
//! A large operation has a file of its own. Most operations are only a few lines, so related ones share a file.

mod backfill;
mod bindings;
mod cancel;
mod commit;

mod consumers;
mod dead_letters;
mod declare;
mod drain;
mod kept_leases;
mod links;
mod measure;
mod move_dead_letters;
mod move_group;
mod mqtt;
mod nodes;
mod pause;
mod producers;
mod publish;
mod pull;
mod queues;
mod quotas;
mod raise_version;
mod recover_group;
mod replicas;
mod restore_vhost;
mod rewrite;
mod seek;
mod sessions;
mod settle;
mod tick;
mod timeline;
mod topics;
mod users;
mod vhosts;

pub(crate) use consumers::NewConsumer;
