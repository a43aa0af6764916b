//! [`Client`] methods that show the state of the cluster and manage its nodes, leaders and connections.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use crate::options::millis;
use quorate_types::{Reason, Refusal};
use quorate_wire::{status_of, v1};
use std::time::Duration;

/// Added to the timeout of a drain, so that the node's response arrives before the client times out.
const DRAIN_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// One step of a recovery or a rebuild waits several times for silent nodes.
const REMEDY_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

impl Client {
    /// Returns the state and the problems of the cluster, as seen by the responding node.
    ///
    /// A node that cannot serve answers too, with the next step but without groups.
    ///
    /// # Errors
    /// [`CallError::TimedOut`] when no node answers.
    pub async fn status(&self) -> Result<v1::StatusResponse, CallError> {
        self.call(v1::StatusRequest {}, async |node, r| node.cluster().status(r).await).await
    }

    /// Like [`Self::status`], but only accepts the answer of a node that serves.
    ///
    /// # Errors
    /// [`CallError::TimedOut`] when no such node answers.
    pub async fn serving_status(&self) -> Result<v1::StatusResponse, CallError> {
        self.call(v1::StatusRequest {}, async |node, request| {
            let response = node.cluster().status(request).await?;
            if response.get_ref().groups.is_empty() {
                let text = "the node does not serve: see `quorate cluster status`";
                return Err(status_of(&Refusal::new(Reason::NotReady, text)));
            }
            Ok(response)
        })
        .await
    }

    /// Returns the statistics of every node. Each node reports up to `limit` topics and as many queues, divided evenly
    /// among the groups that it leads: the oldest topics, and the queues that are furthest behind.
    ///
    /// The maximum is 1,000, and 0 selects the maximum. To
    /// compute rates, subtract the results of two calls.
    ///
    /// # Errors
    /// [`CallError::TimedOut`] when no node answers.
    pub async fn stats(&self, limit: u32) -> Result<Vec<v1::NodeStats>, CallError> {
        Ok(self.call(v1::StatsRequest { limit }, async |node, r| node.cluster().stats(r).await).await?.nodes)
    }

    /// Transfers the leadership of a group to `node`, or to the most up-to-date voter. Returns the ID of the new
    /// leader.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the group does not exist or the node is not one of its voters; [`CallError::TimedOut`].
    pub async fn transfer_leader(&self, group: u64, node: Option<u64>) -> Result<u64, CallError> {
        let request = v1::TransferLeaderRequest { group, node: node.unwrap_or_default() };
        Ok(self.call(request, async |node, r| node.cluster().transfer_leader(r).await).await?.node)
    }

    /// Spreads leaders evenly over the nodes. Replicas move automatically: this call only reports which are moving.
    ///
    /// # Errors
    /// [`CallError::TimedOut`].
    pub async fn rebalance(&self) -> Result<v1::RebalanceResponse, CallError> {
        self.call(v1::RebalanceRequest {}, async |node, r| node.cluster().rebalance(r).await).await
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
        let request = v1::DrainRequest { node, timeout_ms: millis(timeout), duration_ms: millis(duration) };
        let client = self.with_timeout(timeout + DRAIN_TIMEOUT_MARGIN);
        client.call(request, async |node, r| node.cluster().drain(r).await).await
    }

    /// Makes a drained node serve clients again.
    ///
    /// # Errors
    /// [`CallError::TimedOut`].
    pub async fn undrain(&self, node: u64) -> Result<(), CallError> {
        let request = v1::UndrainRequest { node };
        self.call(request, async |node, r| node.cluster().undrain(r).await).await.map(drop)
    }

    /// Returns the plan of a recovery without the nodes in `lost`, and changes nothing. If that recovery is done already, the
    /// response has a `new_cluster_id`. Waits up to `time_limit` for nodes that are starting.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if no recovery is needed, or if `lost` is not exactly the nodes without data; `PERMISSION_DENIED` for
    /// any user; [`CallError::TimedOut`].
    pub async fn plan_recovery(
        &self,
        lost: &[u64],
        time_limit: Duration,
    ) -> Result<v1::RecoverResponse, CallError> {
        let request = v1::RecoverRequest { lost: lost.to_vec(), ..v1::RecoverRequest::default() };

        self.with_call_timeout(time_limit)
            .call(request, async |node, r| node.cluster().recover(r).await)
            .await
    }

    /// Recovers the cluster of a [plan](Self::plan_recovery), and returns the plan that all survivors have applied. Confirmed
    /// messages of a group without a majority can be lost. `start_empty` accepts virtual hosts without any replica.
    ///
    /// After an error or a cancellation, nodes may stay halted until the call is repeated.
    ///
    /// # Errors
    /// As [`Self::plan_recovery`].
    pub async fn recover(
        &self,
        plan: &v1::RecoverResponse,
        start_empty: bool,
        time_limit: Duration,
    ) -> Result<v1::RecoverResponse, CallError> {
        let request =
            v1::RecoverRequest { lost: plan.lost.clone(), start_empty, cluster_id: plan.cluster_id.clone() };

        self.with_call_timeout(time_limit)
            .call(request, async |node, r| node.cluster().recover(r).await)
            .await
    }

    /// Makes a node move its data to a subdirectory. Returns when it has, and copies all data from the other nodes.
    ///
    /// # Errors
    /// `QUORUM_AT_RISK` if a group has no majority without the node; `NODE_NOT_FOUND` if the node does not answer;
    /// [`CallError::TimedOut`] after `time_limit`.
    pub async fn rebuild(&self, node: u64, time_limit: Duration) -> Result<(), CallError> {
        let client = self.with_call_timeout(time_limit);
        let call = async |incarnation| {
            let request = v1::RebuildRequest { node, incarnation };
            client.call(request, async |node, r| node.cluster().rebuild(r).await).await
        };

        // With the incarnation, a retry cannot rebuild the node twice.
        call(call(String::new()).await?.incarnation).await.map(drop)
    }

    /// A client for a call that fails with `UNAVAILABLE` until its work is done.
    fn with_call_timeout(&self, call_timeout: Duration) -> Self {
        self.with_timeouts(REMEDY_ATTEMPT_TIMEOUT, call_timeout)
    }

    /// Starts moving all replicas off a node. [`Self::status`] lists the node until it has none left.
    ///
    /// # Errors
    /// `QUORUM_AT_RISK` if too few nodes would remain or another node is down; `NODE_NOT_FOUND`;
    /// [`CallError::TimedOut`].
    pub async fn remove_node(&self, node: u64) -> Result<(), CallError> {
        let request = v1::RemoveNodeRequest { node };
        self.call(request, async |node, r| node.cluster().remove_node(r).await).await.map(drop)
    }

    /// Sets the replica count of a virtual host, or without one that of the cluster. `replicas` is 3 or 5, or 0 for the default.
    /// Returns when the count is stored. The replicas are added or removed in the background.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for another count, or if too few nodes can vote; `VHOST_NOT_FOUND`; [`CallError::TimedOut`].
    pub async fn set_replicas(&self, vhost: Option<&str>, replicas: u32) -> Result<(), CallError> {
        let request = v1::SetReplicasRequest { vhost: vhost.map(str::to_owned), replicas };
        self.call(request, async |node, r| node.cluster().set_replicas(r).await).await.map(drop)
    }

    /// Returns one page of the client connections of all nodes. `request.queue` refers to this client's virtual host,
    /// and `request.vhost` is ignored.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a malformed name or ID; [`CallError::TimedOut`].
    pub async fn list_connections(
        &self,
        request: v1::ListConnectionsRequest,
    ) -> Result<v1::ListConnectionsResponse, CallError> {
        let request = v1::ListConnectionsRequest { vhost: self.vhost_name(), ..request };
        self.call(request, async |node, r| node.cluster().list_connections(r).await).await
    }

    /// Closes a client connection. The messages that its consumers hold are requeued. An AMQP client receives `reason`,
    /// which may be empty.
    ///
    /// # Errors
    /// `CONNECTION_NOT_FOUND` if the connection is already closed; [`CallError::TimedOut`] if its node does not respond.
    pub async fn close_connection(&self, id: &str, reason: &str) -> Result<(), CallError> {
        let request = v1::CloseConnectionRequest { id: id.to_owned(), reason: reason.to_owned() };
        let (result, retried) = self
            .call_reporting_retry(request, async |node, r| node.cluster().close_connection(r).await)
            .await;
        // An earlier attempt may have closed the connection.
        if retried && is_refused(&result, Reason::ConnectionNotFound) { Ok(()) } else { result.map(drop) }
    }
}
