//! Lists and closes the client connections of all nodes. Connections are not replicated, so each node answers for its own.

mod id;
mod local;
mod page;
#[cfg(test)]
mod tests;

pub(crate) use local::LocalConnections;

use super::ClusterService;
use super::reports::call_peer;
use crate::admin::hidden_keys::hide_in_connection;
use crate::admin::node_status::NodeStatus;
use futures::future::join_all;
use id::ConnectionId;
use local::Query;
use page::Page;
use prost::Message as _;
use quorate_auth::Caller;
use quorate_machine::{NodeRecord, VhostState};
use quorate_types::{ConsumerId, GroupId, Reason, Refusal};
use quorate_wire::{peer, v1};

impl ClusterService {
    pub(crate) async fn list_connections(
        &self,
        request: &v1::ListConnectionsRequest,
        caller: &Caller,
    ) -> Result<v1::ListConnectionsResponse, Refusal> {
        let query = Query::new(request)?;
        let mut records = self.local.state.read(|system| system.serving_nodes()).unwrap_or_default();
        records.retain(|record| query.id.is_none_or(|id| id.node == record.node));
        records.sort_by_key(|record| record.node);
        let mut pages =
            join_all(records.iter().map(|record| self.connections_of(record, request, caller))).await;
        for connection in pages.iter_mut().flatten().flat_map(|page| &mut page.connections) {
            hide_in_connection(connection, caller);
        }
        let pages = records.iter().map(|record| record.node).zip(pages);

        let mut merged = Page::new(request.limit);
        if query.ranking != v1::ConnectionRanking::Unspecified {
            return Ok(merged.merge_ranked(pages.collect(), query.ranking));
        }

        pages.for_each(|(node, page)| merged.append(node, page));
        Ok(merged.response)
    }

    /// One node's page. `None` if the node did not answer.
    async fn connections_of(
        &self,
        record: &NodeRecord,
        request: &v1::ListConnectionsRequest,
        caller: &Caller,
    ) -> Option<v1::ListConnectionsResponse> {
        if record.node == self.local.me() {
            return list_local(&self.local, request, caller.clone()).await.ok();
        }
        let request = request.encode_to_vec().into();
        let caller = caller.to_header().map(|header| header.as_bytes().to_vec()).unwrap_or_default().into();
        let pending = call_peer(&self.local, record, |mut peer, link| async move {
            peer.list_connections(peer::ListConnectionsRequest { link, request, caller }).await
        });
        v1::ListConnectionsResponse::decode(pending.await.ok()?.page).ok()
    }

    /// Closes a connection on the node that serves it. A node that only relays the bytes cannot tell the client the reason.
    pub(crate) async fn close_at_server(
        &self,
        request: &v1::CloseConnectionRequest,
    ) -> Result<v1::CloseConnectionResponse, Refusal> {
        let id = Box::pin(self.relayed_as(&request.id)).await.unwrap_or_else(|| request.id.clone());

        self.close_connection(&v1::CloseConnectionRequest { id, reason: request.reason.clone() }).await
    }

    /// The ID that a relayed connection has on the node that serves it.
    async fn relayed_as(&self, id: &str) -> Option<String> {
        let by_id = v1::ListConnectionsRequest { id: id.to_owned(), ..Default::default() };
        let mut found =
            self.list_connections(&by_id, &Caller::Unrestricted).await.ok()?.connections.into_iter();
        let first =
            found.find(|one| one.id == id && !one.virtual_host.is_empty() && one.channels_total == 0)?;

        let by_address = v1::ListConnectionsRequest { contains: first.address.clone(), ..Default::default() };
        let mut found =
            self.list_connections(&by_address, &Caller::Unrestricted).await.ok()?.connections.into_iter();
        found.find(|one| one.relayed_for == first.address).map(|one| one.id)
    }

    pub(crate) async fn close_connection(
        &self,
        request: &v1::CloseConnectionRequest,
    ) -> Result<v1::CloseConnectionResponse, Refusal> {
        let id: ConnectionId = request.id.parse()?;
        if id.node == self.local.me() {
            return self
                .local
                .connections
                .close(&request.id, &request.reason)
                .map(|()| v1::CloseConnectionResponse {});
        }
        let record = self.local.record_of(id.node).ok_or_else(|| id.not_found())?;
        let reason = request.reason.clone();
        let pending = call_peer(&self.local, &record, |mut peer, link| async move {
            peer.close_connection(peer::CloseConnectionRequest { link, id: id.to_string(), reason }).await
        });
        match pending.await {
            Ok(_) => Ok(v1::CloseConnectionResponse {}),
            Err(Some(Reason::ConnectionNotFound)) => Err(id.not_found()),
            Err(_) => {
                let text = format!("cannot close connection {id}, because node {} does not answer", id.node);
                Err(Refusal::new(Reason::Unavailable, text))
            }
        }
    }
}

/// One page of this node's connections.
///
/// # Errors
/// `INVALID_ARGUMENT` for a malformed name or ID.
pub(crate) async fn list_local(
    status: &NodeStatus,
    request: &v1::ListConnectionsRequest,
    caller: Caller,
) -> Result<v1::ListConnectionsResponse, Refusal> {
    let mut query = Query::new(request)?;
    query.caller = caller;
    if request.with_publishers {
        query.reaches_queue = Some(Box::new(routes_to_queue(status, request)));
    }

    let outstanding = |group: GroupId, consumers: &[ConsumerId]| -> Vec<u64> {
        let Some(replica) = status.registry.group(group) else { return Vec::new() };
        replica.read(|machine| match machine.vhost() {
            Some(state) => consumers.iter().map(|id| state.outstanding_of(*id)).collect(),
            None => Vec::new(),
        })
    };
    Ok(status.connections.list(&query, status.wall_clock(), outstanding).await)
}

/// Asks this node's replica whether an address leads to the queue of a request. A node without a replica passes its
/// publishers on to another node, which lists them.
fn routes_to_queue(
    status: &NodeStatus,
    request: &v1::ListConnectionsRequest,
) -> impl Fn(&v1::PublishAddress) -> bool + use<> {
    let vhost = quorate_wire::vhost(&request.vhost).ok();
    let group = vhost.and_then(|name| status.state.read(|system| Some(system.vhost(&name)?.group)).flatten());
    let replica = group.and_then(|id| status.registry.group(id));
    let queue = request.queue.clone();

    move |address: &v1::PublishAddress| {
        let routes = |state: &VhostState| state.may_route_to(&address.topic, &address.routing_key, &queue);
        replica.as_ref().is_some_and(|replica| replica.read(|machine| machine.vhost().is_some_and(routes)))
    }
}
