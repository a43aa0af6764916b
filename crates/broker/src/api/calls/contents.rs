//! Reads the contents of virtual hosts, on any node.
//!
//! A virtual host that was deleted since it was looked up reads as empty, so that it fails no answer about all of them.

use super::{Admin, VirtualHost};
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::listing::figures::{figures, names, summary};
use crate::admin::topology::listing::source::{HOST_TIMEOUT, HOSTS_AT_ONCE, Source, unless_deleted};
use crate::vhost::host_settings::HostSettings;
use futures::{FutureExt, StreamExt, stream};
use quorate_machine::{QueueFigures, VhostTotals};
use quorate_types::Refusal;
use tokio::time::timeout;

/// A virtual host in an overview.
pub struct HostSummary {
    /// The virtual host.
    pub host: VirtualHost,
    /// Its settings, and the sums of its visible objects. `None` if it is unavailable.
    pub contents: Option<(HostSettings, VhostTotals)>,
}

impl Admin {
    /// Reads objects as they are stored. Show the client only the objects that are [visible](VirtualHost::visible).
    pub async fn catalog(
        &self,
        host: &VirtualHost,
        topics: Names,
        queues: Names,
    ) -> Result<Catalog, Refusal> {
        self.catalog_with_routes_to(host, topics, queues, None).await
    }

    /// Like [`Self::catalog`]. With a `destination`, the topics need not have their other bindings.
    pub async fn catalog_with_routes_to(
        &self,
        host: &VirtualHost,
        topics: Names,
        queues: Names,
        destination: Option<&str>,
    ) -> Result<Catalog, Refusal> {
        let vhost = host.name.as_str();

        self.read_host(host, || {
            Catalog::fetch_routes_to(self.gateway(), vhost, topics.clone(), queues.clone(), destination)
        })
        .await
    }

    /// Reads the policies, limits and description of a virtual host.
    pub async fn host_settings(&self, host: &VirtualHost) -> Result<HostSettings, Refusal> {
        self.read_host(host, || Catalog::fetch_settings(self.gateway(), host.name.as_str())).await
    }

    /// The sorted names of the visible queues and streams, without the queues of the broker.
    pub async fn queue_names(&self, host: &VirtualHost) -> Result<Vec<String>, Refusal> {
        self.read_host(host, || async { names(&self.source(host).await?, &host.visible).await }).await
    }

    /// The figures of those queues and streams that exist.
    pub async fn figures(
        &self,
        host: &VirtualHost,
        names: &[String],
    ) -> Result<Vec<(String, QueueFigures)>, Refusal> {
        self.read_host(host, || async { figures(&self.source(host).await?, names).await }).await
    }

    /// Sums up virtual hosts, and leaves out the deleted ones.
    pub async fn summaries(&self, hosts: Vec<VirtualHost>) -> Vec<HostSummary> {
        let summaries = Vec::from_iter(hosts.into_iter().map(|host| self.summary(host).boxed()));

        stream::iter(summaries)
            .buffered(HOSTS_AT_ONCE)
            .boxed()
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn summary(&self, host: VirtualHost) -> Option<HostSummary> {
        let read = || async { summary(&self.source(&host).await?, &host.visible).await };
        let read = unless_deleted(self.gateway(), host.name.as_str(), read);

        let contents = match timeout(HOST_TIMEOUT, read).await {
            Ok(Ok(found)) => Some(found?),
            Ok(Err(_)) | Err(_) => None,
        };
        Some(HostSummary { host, contents })
    }

    async fn source(&self, host: &VirtualHost) -> Result<Source<'_>, Refusal> {
        Source::find(self.gateway(), host.name.as_str()).await
    }

    pub(super) async fn read_host<T: Default, F: Future<Output = Result<T, Refusal>>>(
        &self,
        host: &VirtualHost,
        read: impl Fn() -> F,
    ) -> Result<T, Refusal> {
        Ok(unless_deleted(self.gateway(), host.name.as_str(), read).await?.unwrap_or_default())
    }
}
