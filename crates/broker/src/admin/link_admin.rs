//! Reads the links of a virtual host with their statuses, which only its leader knows.

use crate::cluster::peers::{Peers, await_remote};
use crate::data::gateway::Gateway;
use crate::vhost::links::{LinkReport, LinkServices, VhostLinks};
use quorate_consensus::Group;
use quorate_types::{GroupId, Reason, Refusal, Voter};
use quorate_wire::peer;
use quorate_wire::peer::query_request::Target;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A list of links waits this long for their statuses, so that a failed leader does not hide the links themselves.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The handles that the administration of links uses. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LinkAdmin {
    pub(crate) gateway: Gateway,
    pub(crate) peers: Peers,
    pub(crate) services: Arc<LinkServices>,
}

impl LinkAdmin {
    /// Reads the links of a virtual host, on this node or on another. The rows reflect every change that was confirmed before the
    /// call. They have no statuses if the leader does not answer.
    pub(crate) async fn query(&self, group: GroupId) -> Result<VhostLinks, Refusal> {
        match self.gateway.remote_node(group) {
            Some(remote) => {
                self.ask_for_links(remote.voter(), group, Target::Links(true), self.gateway.deadline()).await
            }
            None => self.local_links(group).await,
        }
    }

    /// Answers the query of another node.
    pub(crate) async fn answer_peer(
        &self,
        group: GroupId,
        target: Target,
    ) -> Result<peer::QueryResponse, Refusal> {
        let links = match target {
            Target::Links(_) => self.local_links(group).await?,
            Target::LinkStatuses(_) => {
                VhostLinks { reports: self.services.reports_of(group), ..VhostLinks::default() }
            }
        };

        Ok(peer::QueryResponse { links: serde_json::to_vec(&links).map_err(Refusal::invalid)?.into() })
    }

    async fn local_links(&self, group: GroupId) -> Result<VhostLinks, Refusal> {
        let replica = self.gateway.caught_up_replica(group, self.gateway.deadline()).await?;
        let links = replica
            .read(|machine| machine.vhost().map(|vhost| Arc::clone(vhost.links())))
            .unwrap_or_default();
        let is_cleaning_up = links.deleted().next().is_some();

        let reports = self.link_reports(&replica).await.unwrap_or_default();
        Ok(VhostLinks { rows: links.iter().cloned().collect(), reports, is_cleaning_up })
    }

    /// The statuses of a virtual host's links. Empty if its leader does not answer. If the local replica has no link, this
    /// asks no other node.
    pub(crate) async fn reports(&self, group: GroupId) -> Vec<LinkReport> {
        if self.gateway.node_with_replica(group).is_some() {
            return self.query(group).await.map(|links| links.reports).unwrap_or_default();
        }

        let Ok(replica) = self.gateway.local_group(group).map(|local| local.group) else { return Vec::new() };
        if replica.read(|machine| machine.vhost().is_none_or(|vhost| vhost.links().is_empty())) {
            return Vec::new();
        }
        self.link_reports(&replica).await.unwrap_or_default()
    }

    async fn link_reports(&self, replica: &Group) -> Option<Vec<LinkReport>> {
        let group = replica.id();
        let leadership = replica.leadership().borrow().clone();
        if leadership.is_leader {
            return Some(self.services.reports_of(group));
        }

        let deadline = Instant::now() + STATUS_TIMEOUT;
        let links = self.ask_for_links(leadership.leader?, group, Target::LinkStatuses(true), deadline).await;
        Some(links.ok()?.reports)
    }

    async fn ask_for_links(
        &self,
        node: Voter,
        group: GroupId,
        target: Target,
        deadline: Instant,
    ) -> Result<VhostLinks, Refusal> {
        let request = peer::QueryRequest {
            link: Some(self.peers.link(node)),
            group: group.get(),
            target: Some(target),
        };
        let response =
            await_remote(node.node, group, deadline, self.peers.client(node.node).query(request)).await?;

        serde_json::from_slice(&response.links)
            .map_err(|_| Refusal::new(Reason::Upgrading, "cannot read the links of another node"))
    }
}
