//! `Access.RenewToken`. The call is passed on to all nodes, because proxies and load balancers spread the streams of one client.

use crate::admin::node_status::NodeStatus;
use crate::cluster::peer_pool::PeerPool;
use futures::future::join_all;
use quorate_auth::{CALLER_HEADER, Caller};
use quorate_machine::NodeRecord;
use quorate_types::Refusal;
use quorate_wire::v1::access_client::AccessClient;
use quorate_wire::{Traffic, v1};
use std::time::Duration;
use tokio::time::timeout;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request};

/// A node that takes longer is reported as missed. The call needs no disk and no consensus.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn renew_token(
    local: &NodeStatus,
    request: &v1::RenewTokenRequest,
    caller: &Caller,
) -> Result<v1::RenewTokenResponse, Refusal> {
    caller.renew_calls(&request.renewal_id)?;

    let Some(identity) = caller.to_header().filter(|_| !request.this_node_only) else {
        return Ok(v1::RenewTokenResponse::default());
    };
    let mut headers = HeaderMap::new();
    headers.insert(CALLER_HEADER, identity);

    let mut others = local.state.read(|system| system.serving_nodes()).unwrap_or_default();
    others.retain(|record| record.node != local.me());
    let calls = others
        .iter()
        .map(|record| renew_on(&local.parts.peers.pool, record, &request.renewal_id, headers.clone()));
    let outcomes = join_all(calls).await;

    let missed = others.iter().zip(outcomes).filter(|(_, is_renewed)| !is_renewed);
    Ok(v1::RenewTokenResponse { missed_nodes: missed.map(|(record, _)| record.node.get()).collect() })
}

/// Returns whether the other node has accepted the token.
async fn renew_on(pool: &PeerPool, record: &NodeRecord, renewal_id: &str, headers: HeaderMap) -> bool {
    let channel = pool.channel(record.node, Traffic::Control);
    let message = v1::RenewTokenRequest { renewal_id: renewal_id.to_owned(), this_node_only: true };
    let request = Request::from_parts(MetadataMap::from_headers(headers), Extensions::new(), message);

    matches!(timeout(PEER_TIMEOUT, AccessClient::new(channel).renew_token(request)).await, Ok(Ok(_)))
}
