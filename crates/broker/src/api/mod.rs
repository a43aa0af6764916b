//! The entry points of protocols: [`Broker`], and the handles that it returns.

mod as_node;
mod broker;
mod calls;
mod proxy;
pub(crate) mod relay;
mod remedies;
mod replies;

pub use as_node::{PeerPortError, connect_as_node, connect_as_node_over};
pub use broker::Broker;
pub(crate) use broker::Services;
pub use calls::{Admin, HostReplicas, HostSummary, VirtualHost, definitions_requirements};
pub use proxy::Proxy;
pub use relay::{Handover, Opened, Relay};
