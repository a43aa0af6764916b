//! The rules for consumers that all client protocols share.
//!
//! A connection opens a [`crate::VhostClient`], and attaches any number of [`Consumer`]s through it.
//! The state machine grants messages to a consumer, up to the consumer's credit. The connection waits for
//! grants, reads the messages, and sends them in its own protocol.
//!
//! Granted messages are numbered per consumer (`LeaseRun::granted_before`), so a single count says how many of them
//! have been sent. When the consumer detaches, only those use up a delivery attempt.

mod attach;
mod granted_runs;
mod handle;
mod pull;
mod reading;
mod registration;
mod unsent;
mod window;

pub use attach::AttachRequest;
pub use handle::Consumer;
pub use pull::{PullRequest, Pulled};
pub use reading::{DeliveryRun, ReadLimits};
