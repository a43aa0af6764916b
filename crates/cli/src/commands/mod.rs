//! The commands of the binary, which `crate::app::run` dispatches to, in one folder per subject. Most modules hold the arguments
//! of one command and its `run` function. The private modules here are helpers that several folders share.

pub(crate) mod access;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod messages;
pub(crate) mod topology;
pub(crate) mod transfer;

mod choices;
mod configure;
mod queue_state;
mod time;
