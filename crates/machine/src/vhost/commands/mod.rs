//! The operations of a virtual host. `machine/dispatch.rs` selects one for each [`crate::VhostOp`].
//!
//! A large operation has a file of its own. Most operations are only a few lines, so related ones share a file.

mod backfill;
mod bindings;
mod cancel;
mod commit;
mod consumers;
mod dead_letters;
mod declare;
mod links;
mod measure;
mod move_dead_letters;
mod mqtt;
mod publish;
mod queues;
mod rewrite;
mod seek;
mod settle;
mod timeline;
mod topics;
