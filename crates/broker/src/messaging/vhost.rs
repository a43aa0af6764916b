//! A virtual host that a client may use.

use super::{OpenOptions, ShardClient};
use crate::auth::Requirement;
use crate::data::gateway::{Gateway, ShardLocation, VhostShards};
use crate::net::Client;
use futures::future::BoxFuture;
use quorate_types::{Reason, Refusal, TopicName, VhostName};
use std::sync::Arc;

/// A virtual host in which a client has a permission to publish, consume or configure.
pub struct Vhost {
    pub(crate) gateway: Gateway,
    pub(crate) client: Client,
    pub(crate) name: VhostName,
    shards: VhostShards,
}

impl Vhost {
    /// The permission is checked first, so that strangers cannot learn which virtual hosts exist, or use up their quotas.
    pub(crate) async fn find(gateway: Gateway, client: Client, name: &str) -> Result<Self, Refusal> {
        let name = quorate_wire::vhost(name)?;
        if let Err(refusal) = client.caller.check(Requirement::MessagingIn(name.as_str())) {
            if refusal.reason == Reason::PermissionDenied {
                client.audit("open_vhost", name.as_str(), Some(&refusal));
            }
            return Err(refusal);
        }

        let shards = gateway.shards(name.as_str()).await?;
        Ok(Self { gateway, client, name, shards })
    }

    /// The shards, as this node last knew them.
    pub fn shards(&self) -> &VhostShards {
        &self.shards
    }

    /// Whether a topic exists and is spread over all shards.
    ///
    /// # Errors
    /// A retryable refusal if the topic's home shard does not answer.
    pub async fn is_spread(&self, topic: &TopicName) -> Result<bool, Refusal> {
        self.gateway.is_spread(&self.shards, topic).await
    }

    /// Opens a shard that has a replica on this node.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED` at the virtual host's limit on connections. Other retryable refusals mean that the client should use
    /// another node.
    pub fn open(
        self,
        location: ShardLocation,
        options: OpenOptions,
    ) -> BoxFuture<'static, Result<Arc<ShardClient>, Refusal>> {
        Box::pin(ShardClient::open(self, location, options))
    }
}
