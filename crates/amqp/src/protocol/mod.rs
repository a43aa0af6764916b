//! The parts of a server's connection that AMQP 0-9-1 and AMQP 1.0 share.
//!
//! The node drives both versions through the trait [`Protocol`]. Each version owns a [`Context`], which collects its output and its
//! requests. A *channel* is a channel of 0-9-1, or a session of 1.0.

mod batch;
mod client_properties;
mod closing;
mod context;
mod handshake;
mod interface;
mod message;
mod operations;
mod settings;
mod targets;
mod timers;
mod unacked;

pub(crate) use batch::Batch;
pub use batch::{Publish, SubmittedBatch};
pub use client_properties::ClientProperties;
pub use closing::{Closing, Ending, State};
pub use context::{Block, Context, Failure};
pub use handshake::{FRAME_MAX, Handshake, INITIAL_FRAME_MAX, plain_credentials};
pub use interface::{CHANNEL_BYTES_MAX, DEFERRED_BYTES_MAX, Outcomes, Protocol};
pub use message::{BODY_BYTES_MAX, Message, PROPERTIES_BYTES_MAX};
pub(crate) use operations::append_settlement;
pub use operations::{Operations, Unanswered};
pub use settings::Settings;
pub use targets::Targets;
pub use timers::{Heartbeats, Timers};
pub use unacked::{TagRun, Unacked};
