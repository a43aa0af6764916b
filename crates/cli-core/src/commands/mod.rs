//! The commands that handle many messages.

pub mod bench;
pub mod consume;
pub mod export;
pub mod import;
pub mod move_messages;
pub mod prove;
pub mod publish;
pub mod read;
