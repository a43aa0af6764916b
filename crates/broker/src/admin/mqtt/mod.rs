//! `quorate.v1.Mqtt`: shows and deletes sessions and retained messages.
//!
//! The calls read the local replica. A node without one passes them on to another node.

pub(crate) mod retained;
pub(crate) mod sessions;

use crate::data::gateway::{Gateway, LocalGroup};
use quorate_machine::VhostState;
use quorate_types::Refusal;

/// The replica of the virtual host, after it has applied all confirmed entries.
async fn current_replica(gateway: &Gateway, vhost: &str) -> Result<LocalGroup, Refusal> {
    let group = gateway.group_of(vhost).await?;
    let replica = gateway.serving_group(group)?;

    gateway.caught_up_replica(group, gateway.deadline()).await?;
    Ok(replica)
}

fn read<T: Default>(replica: &LocalGroup, query: impl FnOnce(&VhostState) -> T) -> T {
    replica.group.read(|machine| machine.vhost().map(query)).unwrap_or_default()
}
