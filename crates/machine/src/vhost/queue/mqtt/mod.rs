//! The part of a queue that makes it an MQTT session. `vhost/mqtt` has the state that sessions share.

mod absence;
mod connection;
mod filters;
mod lag;
mod parked;
mod retained_copies;
mod session;
mod subscriptions;
mod unknown_ids;
mod view;

pub(crate) use absence::Absence;
pub(crate) use filters::{Filters, SessionFilter};
pub(super) use lag::Milestones;
pub(crate) use session::Session;
pub use session::{SESSION_PACKET_IDS, session_packet_id};
pub use unknown_ids::UnknownIds;
