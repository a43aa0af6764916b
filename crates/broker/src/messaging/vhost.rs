//! A virtual host that a client may use.

use super::{OpenOptions, VhostClient};
use crate::cluster::health::Health;
use crate::cluster::liveness::Liveness;
use crate::cluster::serving::Serving;
use crate::data::gateway::{Gateway, RequestLimits};
use crate::limits::pressure::Pressure;
use crate::limits::quotas::Quotas;
use crate::messaging::SessionCheck;
use crate::net::Client;
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::Traces;
use futures::future::BoxFuture;
use quorate_auth::Requirement;
use quorate_journal::Journal;
use quorate_types::{GroupId, Reason, Refusal, VhostName};
use std::sync::Arc;

/// The parts of a node that limit, watch and record what its clients do.
pub(crate) struct MessagingParts {
    pub(crate) serving: Serving,
    pub(crate) limits: RequestLimits,
    pub(crate) pressure: Arc<Pressure>,
    pub(crate) quotas: Quotas,
    pub(crate) liveness: Liveness,
    pub(crate) health: Arc<Health>,
    pub(crate) sessions: SessionCheck,
    pub(crate) metrics: DataMetrics,
    pub(crate) traces: Traces,
    pub(crate) journal: Arc<Journal>,
}

/// A virtual host in which a client has a permission to publish, consume or configure.
pub struct Vhost {
    pub(crate) gateway: Gateway,
    pub(crate) parts: Arc<MessagingParts>,
    pub(crate) client: Client,
    pub(crate) name: VhostName,
    pub(crate) group: GroupId,
}

impl Vhost {
    /// The permission is checked first, so that strangers cannot learn which virtual hosts exist, or use up their quotas.
    pub(crate) async fn find(
        gateway: Gateway,
        parts: Arc<MessagingParts>,
        client: Client,
        name: &str,
    ) -> Result<Self, Refusal> {
        let name = quorate_wire::vhost(name)?;
        let need = Requirement::MessagingIn(name.as_str());

        // A denial is final for a client, but another node may have granted the permission a moment ago.
        if client.caller.check(need).is_err() {
            Box::pin(gateway.catch_up_with_users()).await?;
        }
        if let Err(refusal) = client.caller.check(need) {
            if refusal.reason == Reason::PermissionDenied {
                client.audit("open_vhost", name.as_str(), Some(&refusal));
            }
            return Err(refusal);
        }

        let group = gateway.group_of(name.as_str()).await?;
        Ok(Self { gateway, parts, client, name, group })
    }

    /// The Raft group of the virtual host, as this node last knew it.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Opens the virtual host, which must have a replica on this node.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED` at the virtual host's limit on connections. Other retryable refusals mean that the client should use
    /// another node.
    pub fn open(self, options: OpenOptions) -> BoxFuture<'static, Result<Arc<VhostClient>, Refusal>> {
        Box::pin(VhostClient::open(self, options))
    }
}
