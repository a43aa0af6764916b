//! The one path on which every protocol publishes, consumes and settles.
//!
//! A protocol finds a [`Vhost`], and opens a [`VhostClient`] for it. The methods of that client apply permissions, quotas
//! and shortages, and record metrics, spans and the audit log. [`OpenOptions`] names each way in which protocols differ.

mod change_checks;
mod changes;
mod consumer;
mod holders;
pub(crate) mod mqtt;
mod options;
mod outcome;
mod permissions;
mod publish;
mod session_check;
pub(crate) mod session_ids;
pub(crate) mod sessions;
mod settle;
mod vhost;
mod vhost_client;

pub use consumer::{AttachRequest, Consumer, DeliveryRun, PullRequest, Pulled, ReadLimits};
pub use holders::Holders;
pub use mqtt::MqttSession;
pub use options::OpenOptions;
pub use outcome::{PendingPublish, Published};
pub use permissions::Denial;
pub use publish::{EncodedPublish, Sequence, Shortage};
pub(crate) use session_check::SessionCheck;
pub use settle::PendingSettle;
pub(crate) use vhost::MessagingParts;
pub use vhost::Vhost;
pub use vhost_client::VhostClient;
