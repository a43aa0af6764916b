//! [`Client`] methods that show the state of the cluster and manage its nodes and leaders.

use crate::channel::Channel;
use crate::client::Client;
use crate::error::CallError;
use quorate_wire::v1::cluster_client::ClusterClient;
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use std::time::Duration;

/// Added to the timeout of a drain, so that the node's response arrives before the client times out.
const DRAIN_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

fn cluster(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel).max_decoding_message_size(CLIENT_BYTES_MAX)
}

impl Client {
    /// Returns the state and the problems of the cluster, as seen by the responding node.
    ///
    /// # Errors
    /// [`CallError::TimedOut`] when no node answers.
    pub async fn status(&self) -> Result<v1::StatusResponse, CallError> {
        self.call(v1::StatusRequest {}, async |channel, r| cluster(channel).status(r).await).await.result
    }

    /// Returns the statistics of every node, each with its `limit` oldest topics and subscriptions. To compute rates,
    /// subtract the results of two calls.
    ///
    /// # Errors
    /// [`CallError::TimedOut`] when no node answers.
    pub async fn stats(&self, limit: u32) -> Result<Vec<v1::NodeStats>, CallError> {
        let call = self.call(v1::StatsRequest { limit }, async |channel, r| cluster(channel).stats(r).await);
        call.await.result.map(|response| response.nodes)
    }

    /// Transfers the leadership of a group to `node`, or to the most up-to-date voter. Returns the ID of the new
    /// leader.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the group does not exist or the node is not one of its voters; [`CallError::TimedOut`].
    pub async fn transfer_leader(&self, group: u64, node: Option<u64>) -> Result<u64, CallError> {
        let request = v1::TransferLeaderRequest { group, node: node.unwrap_or_default() };
        let call = self.call(request, async |channel, r| cluster(channel).transfer_leader(r).await);
        call.await.result.map(|answer| answer.node)
    }

    /// Spreads leaders evenly over the nodes, and reports which replicas are moving.
    ///
    /// # Errors
    /// [`CallError::TimedOut`].
    pub async fn rebalance(&self) -> Result<v1::RebalanceResponse, CallError> {
        let call = self.call(v1::RebalanceRequest {}, async |channel, r| cluster(channel).rebalance(r).await);
        call.await.result
    }

    /// Prepares a node for shutdown: moves leadership and clients to other nodes, and checks that each of its groups
    /// has a majority without it. The drain stays in effect for `duration`.
    ///
    /// # Errors
    /// `QUORUM_AT_RISK` if a group would still lose its majority after `timeout`; `NODE_NOT_FOUND`;
    /// [`CallError::TimedOut`] if another node is being drained for the entire time (`DRAIN_BUSY`), or if the node does
    /// not respond.
    pub async fn drain(
        &self,
        node: u64,
        timeout: Duration,
        duration: Duration,
    ) -> Result<v1::DrainResponse, CallError> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let request = v1::DrainRequest { node, timeout_ms: ms(timeout), duration_ms: ms(duration) };
        let client = self.with_timeout(timeout + DRAIN_TIMEOUT_MARGIN);
        client.call(request, async |channel, r| cluster(channel).drain(r).await).await.result
    }

    /// Makes a drained node serve clients again.
    ///
    /// # Errors
    /// [`CallError::TimedOut`].
    pub async fn undrain(&self, node: u64) -> Result<(), CallError> {
        let call =
            self.call(v1::UndrainRequest { node }, async |channel, r| cluster(channel).undrain(r).await);
        call.await.result.map(drop)
    }

    /// Starts moving all replicas off a node. [`Self::status`] lists the node until it has none left.
    ///
    /// # Errors
    /// `QUORUM_AT_RISK` if too few nodes would remain or another node is down; `NODE_NOT_FOUND`;
    /// [`CallError::TimedOut`].
    pub async fn remove_node(&self, node: u64) -> Result<(), CallError> {
        let call = self
            .call(v1::RemoveNodeRequest { node }, async |channel, r| cluster(channel).remove_node(r).await);
        call.await.result.map(drop)
    }
}
