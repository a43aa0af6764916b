//! Drains a node, so that it can be stopped without disrupting clients. A node always drains itself, even if another
//! node received the request, because only it knows what it has not written yet.
//!
//! Only one node can be drained at a time: the system group (group 0) records which one, and until when. The node waits
//! until each of its groups has a majority without it, transfers its leaderships, stops serving clients and writes
//! checkpoints. Its process can then be stopped. The node serves clients again when the drain is undone or expires, or
//! after a restart.

use super::ClusterService;
use super::reports::{Reports, collect_reports};
use crate::admin::remote_result;
use crate::cluster::health::Fault;
use crate::data::gateway::Gateway;
use quorate_consensus::Group;
use quorate_machine::{Op, SystemOp};
use quorate_types::{GroupId, LAG_MAX, NodeId, Reason, Refusal, simulation};
use quorate_wire::v1;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Default timeout of a drain. Long enough for elections, a checkpoint and another node that is just restarting.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// Default time after which a drain expires. Long enough for a slow restart.
const DRAIN_DURATION_DEFAULT: Duration = Duration::from_secs(600);
/// How often to check whether all groups have a majority without this node.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for a leadership transfer before trying another node.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether a leadership transfer has completed.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// After the caller has disconnected or received a retryable error, this node still reports for this long that it is
/// waiting to drain. Twice the longest pause between a client's attempts.
const RETRY_GRACE: Duration = Duration::from_secs(4);

impl ClusterService {
    pub(crate) async fn drain(&self, request: &v1::DrainRequest) -> Result<v1::DrainResponse, Refusal> {
        let me = self.local.me();
        if ![0, me.get()].contains(&request.node) {
            return remote_result(self.client_for(NodeId::new(request.node))?.drain(*request).await);
        }
        // No client and no majority needs a standby, so it can stop at any time.
        if self.local.parts.serving.is_standby() {
            return Ok(v1::DrainResponse { node: me.get(), handed_over: 0 });
        }

        let ms_or_default = |ms, default| if ms == 0 { default } else { Duration::from_millis(ms) };
        let timeout = ms_or_default(request.timeout_ms, DRAIN_TIMEOUT_DEFAULT);
        let duration = ms_or_default(request.duration_ms, DRAIN_DURATION_DEFAULT);
        let (this, caller_gone) = (self.clone(), CancellationToken::new());
        let _cancel_on_drop = caller_gone.clone().drop_guard();
        // Spawned, so that a drain is finished or undone even if the caller disconnects.
        let drained =
            tokio::spawn(async move { this.drain_self(timeout, duration, &caller_gone).await }).await;
        let handed_over =
            drained.map_err(|_| Refusal::new(Reason::Unavailable, "the node is stopping"))??;
        Ok(v1::DrainResponse { node: me.get(), handed_over })
    }

    pub(crate) async fn undrain(&self, request: &v1::UndrainRequest) -> Result<v1::UndrainResponse, Refusal> {
        let me = self.local.me();
        let node = Some(request.node).filter(|node| *node != 0).map_or(me, NodeId::new);
        // This call is not passed on, because the drained node may be down. If it is running, it sees the change in
        // group 0 and resumes serving.
        let result =
            if node == me { self.undo_drain().await } else { end_drain(&self.local.gateway, node).await };
        result.map(|()| v1::UndrainResponse {})
    }

    /// Drains this node and returns the number of groups whose leadership it transferred. `timeout` limits the waiting,
    /// but not the final checkpoints. The drain expires after `duration`.
    ///
    /// When `caller_gone` is cancelled, the drain stops waiting for a majority. Otherwise it could take effect minutes later, and
    /// until then the other nodes would believe that this node is about to stop.
    ///
    /// # Errors
    /// `DRAIN_BUSY` while another node is drained, or `QUORUM_AT_RISK` if a group would lose its majority. In both
    /// cases the node continues to serve.
    async fn drain_self(
        &self,
        timeout: Duration,
        duration: Duration,
        caller_gone: &CancellationToken,
    ) -> Result<u32, Refusal> {
        let deadline = Instant::now() + timeout;
        self.check_other_voters()?;
        let wait = &self.local.drain_wait;
        wait.set(Some(deadline));
        let mut drain = pin!(self.begin_and_leave(deadline, duration, caller_gone));
        let result = caller_gone.run_until_cancelled(&mut drain).await;
        let may_retry =
            result.as_ref().is_none_or(|result| result.as_ref().is_err_and(Refusal::is_retryable));
        wait.set(may_retry.then(|| Instant::now() + RETRY_GRACE));
        match result {
            Some(result) => result,
            None => drain.await,
        }
    }

    /// Records the drain in group 0, then calls [`Self::leave_groups`]. Undoes the drain if that fails.
    async fn begin_and_leave(
        &self,
        deadline: Instant,
        duration: Duration,
        caller_gone: &CancellationToken,
    ) -> Result<u32, Refusal> {
        let begin = Op::System(SystemOp::BeginDrain { node: self.local.me(), duration });
        self.local.gateway.call_as_node(begin, deadline).await?;
        simulation::reached("a node took the drain slot");
        let result = self.leave_groups(deadline, caller_gone).await;
        if result.is_err() {
            self.undo_drain().await?;
        }
        result
    }

    /// Serves clients again, and lets other nodes be drained.
    ///
    /// # Errors
    /// Retryable, if group 0 does not answer. The drain then ends when it expires.
    async fn undo_drain(&self) -> Result<(), Refusal> {
        self.local.parts.serving.resume();
        end_drain(&self.local.gateway, self.local.me()).await
    }

    /// # Errors
    /// `QUORUM_AT_RISK` if this node is the only voter of a group.
    fn check_other_voters(&self) -> Result<(), Refusal> {
        let me = self.local.me();
        let is_only_voter = |group: &Group| {
            let voters = group.voting_nodes();
            voters.contains(&me) && voters.iter().all(|node| *node == me)
        };
        let Some(group) = self.local.registry.groups().into_iter().find(is_only_voter) else { return Ok(()) };
        let text = format!(
            "node {me} is the only voter of group {}, which would become unavailable. Stop the node without draining it, or add two more nodes first",
            group.id()
        );
        Err(Refusal::new(Reason::QuorumAtRisk, text))
    }

    /// Waits for a majority without this node, transfers its leaderships, stops serving clients and writes checkpoints.
    /// The node stays a member of its groups. Returns the number of transfers.
    async fn leave_groups(&self, deadline: Instant, caller_gone: &CancellationToken) -> Result<u32, Refusal> {
        self.local.gateway.caught_up_replica(GroupId::SYSTEM, deadline).await?;
        while let Some(refusal) = self.quorum_at_risk().await {
            if caller_gone.is_cancelled() || Instant::now() + QUORUM_CHECK_INTERVAL >= deadline {
                return Err(refusal);
            }
            sleep(QUORUM_CHECK_INTERVAL).await;
        }
        let mut handed_over = 0;
        for group in self.local.registry.groups() {
            if group.leadership().borrow().is_leader {
                self.hand_over(&group, deadline).await?;
                handed_over += 1;
            }
        }
        self.local.gateway.pause(deadline).await;
        for group in self.local.registry.groups() {
            let failed =
                |error| Refusal::new(Reason::StorageFailed, format!("group {}: {error}", group.id()));
            group.checkpoint().await.map_err(failed)?;
        }
        tracing::info!(handed_over, "drained: this node may be stopped");
        Ok(handed_over)
    }

    /// Asks other voters to take over the group, until this node is not its leader or `deadline` passes.
    async fn hand_over(&self, group: &Group, deadline: Instant) -> Result<(), Refusal> {
        while group.leadership().borrow().is_leader {
            if Instant::now() >= deadline {
                let (id, me) = (group.id(), self.local.me());
                let text = format!("no node took over group {id} in time: node {me} is still its leader");
                return Err(Refusal::new(Reason::QuorumAtRisk, text));
            }
            self.handover.to_any(group).await;
            let attempt_deadline = deadline.min(Instant::now() + TRANSFER_TIMEOUT);
            while group.leadership().borrow().is_leader && Instant::now() < attempt_deadline {
                sleep(LEADERSHIP_CHECK_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Why a group would have no majority without this node. `None` if all groups would have one.
    async fn quorum_at_risk(&self) -> Option<Refusal> {
        let reports = collect_reports(&self.local).await;
        self.local.registry.groups().iter().find_map(|group| self.group_at_risk(group, &reports))
    }

    fn group_at_risk(&self, group: &Group, reports: &Reports) -> Option<Refusal> {
        let (id, members, me) = (group.id(), group.members(), self.local.me());
        let refusal = |text| Some(Refusal::new(Reason::QuorumAtRisk, text));
        if !members.voters.contains(&self.local.gateway.me()) {
            return None;
        }
        if members.is_changing {
            return refusal(format!(
                "the voters of group {id} are changing: wait until the change is complete"
            ));
        }
        let voters = members.voting_nodes();
        let commit_index =
            voters.iter().filter_map(|n| reports.replica(*n, id)).map(|r| r.commit_index).max()?;
        let others = voters.iter().filter(|node| **node != me);
        let (caught_up_voters, lagging_voters): (Vec<NodeId>, Vec<NodeId>) = others.partition(|node| {
            reports.replica(**node, id).is_some_and(|replica| {
                self.local
                    .parts
                    .health
                    .fault_of(**node)
                    .is_none_or(|fault| matches!(fault, Fault::Slow | Fault::ShortOfCpu))
                    && reports.is_leader_or_follower(**node, id)
                    && replica.last_index + LAG_MAX >= commit_index
            })
        });
        let needed = voters.len() / 2 + 1;
        if caught_up_voters.len() >= needed {
            return None;
        }
        let lagging_voters: Vec<String> = lagging_voters.iter().map(ToString::to_string).collect();
        refusal(format!(
            "without node {me} group {id} would have {} of the {needed} voters that a majority needs: nodes {} are unreachable, faulty or lagging; bring them back first",
            caught_up_voters.len(),
            lagging_voters.join(", ")
        ))
    }
}

/// Ends the drain of a node, so that another one can be drained.
///
/// # Errors
/// Retryable, if group 0 does not answer.
pub(crate) async fn end_drain(gateway: &Gateway, node: NodeId) -> Result<(), Refusal> {
    gateway.call_as_node(SystemOp::EndDrain { node }, gateway.deadline()).await.map(drop)
}
