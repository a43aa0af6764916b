//! `quorate.v1.Mqtt`: shows and deletes sessions and retained messages.
//!
//! The calls read the local replica. A node without one passes them on to another node.

pub(crate) mod retained;
pub(crate) mod sessions;

use crate::data::gateway::{Gateway, LocalGroup};
use quorate_machine::Shard;
use quorate_types::Refusal;

/// The replica of the virtual host's only shard, after it has applied all confirmed entries.
async fn current_replica(gateway: &Gateway, vhost: &str) -> Result<LocalGroup, Refusal> {
    let group = gateway.shard(vhost, None).await?.group;
    let replica = gateway.serving_group(group)?;

    gateway.caught_up_replica(group, gateway.deadline()).await?;
    Ok(replica)
}

fn read<T: Default>(replica: &LocalGroup, query: impl FnOnce(&Shard) -> T) -> T {
    replica.group.read(|machine| machine.shard().map(query)).unwrap_or_default()
}
