//! [`Coordinator`]: serves the calls `Cluster.Recover` and `Cluster.Rebuild`.
//!
//! A call takes one step, and fails with `UNAVAILABLE` until the work is done. The client repeats it. So a command outlives the
//! restart of the node that it calls.

use super::plan::{Outcome, PlanError};
use super::{Order, Orders, Plan};
use crate::cluster::advice::named;
use crate::cluster::dialler::Dialler;
use crate::cluster::halt::Halt;
use crate::cluster::survey::{Survey, Surveyor, nodes_of};
use futures::future::join_all;
use quorate_types::{ClusterId, Entropy, GroupId, NodeId, Reason, Refusal};
use quorate_wire::v1;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Steers recoveries and rebuilds. It works in every state of a node.
pub(crate) struct Coordinator {
    pub(crate) surveyor: Surveyor,
    pub(crate) orders: Orders,
    pub(crate) dialler: Dialler,
    pub(crate) entropy: Arc<dyn Entropy>,
}

impl Coordinator {
    /// Returns the plan. If the request names the cluster, takes the next step towards it, and returns only the finished plan.
    ///
    /// # Errors
    /// As `Cluster.Recover` in `cluster.proto`.
    pub(crate) async fn recover(&self, request: &v1::RecoverRequest) -> Result<v1::RecoverResponse, Refusal> {
        let survey = self.settled_survey().await?;
        let lost: BTreeSet<NodeId> = request.lost.iter().copied().map(NodeId::new).collect();
        let is_confirmed = !request.cluster_id.is_empty();
        if is_confirmed && ClusterId::parse(&request.cluster_id) != survey.cluster {
            return self.finished_plan(&survey, |plan| plan.from.to_string() == request.cluster_id).await;
        }

        let plan = match Plan::new(&survey, &lost, ClusterId::random(&*self.entropy)) {
            Ok(plan) => plan,
            Err(PlanError::NotNeeded) => return self.finished_plan(&survey, |plan| plan.lost == lost).await,
            // The survivors restart in order to halt.
            Err(error @ (PlanError::Missing(_) | PlanError::NoData)) if is_confirmed => {
                return Err(Refusal::new(Reason::Unavailable, error.to_string()));
            }
            Err(error @ PlanError::OtherVersion(_)) => {
                return Err(Refusal::new(Reason::Upgrading, error.to_string()));
            }
            Err(error) => return Err(Refusal::invalid(error.to_string())),
        };
        self.check_gone(&lost & &survey.silent).await?;
        if !is_confirmed {
            return self.preview(survey, &plan).await;
        }

        let empty = plan.groups.values().filter(|group| group.outcome == Outcome::Empty).count();
        if empty > 0 && !request.start_empty {
            return Err(Refusal::invalid(format!(
                "{empty} virtual host(s) have no replica left: add --start-empty to continue without their queues and messages"
            )));
        }
        Err(self.advance(&survey, plan).await)
    }

    /// Returns the node's incarnation. If the request names it, orders the rebuild, and returns only once the node has another.
    ///
    /// # Errors
    /// As `Cluster.Rebuild` in `cluster.proto`.
    pub(crate) async fn rebuild(&self, request: &v1::RebuildRequest) -> Result<v1::RebuildResponse, Refusal> {
        let survey = self.settled_survey().await?;
        let node = NodeId::new(request.node);
        let is_confirmed = !request.incarnation.is_empty();
        if survey.other_version.contains(&node) {
            let text = format!(
                "node {node} runs another version of quorate: start all nodes with the newest release that any of them runs"
            );
            return Err(Refusal::new(Reason::Upgrading, text));
        }

        let Some(report) = survey.reports.get(&node) else {
            let reason = if is_confirmed { Reason::Unavailable } else { Reason::NodeNotFound };
            let text = format!("node {node} does not answer this node: start it, or run the command there");
            return Err(Refusal::new(reason, text));
        };

        let incarnation = format!("{:x}", report.voter.incarnation.get());
        if is_confirmed && request.incarnation != incarnation {
            return Ok(v1::RebuildResponse { incarnation });
        }

        // A node that has taken the order asks the others itself, and continues when they agree. A refusal would hide that.
        if !(is_confirmed && report.halt == Some(Halt::Rebuild)) {
            check_can_rebuild(&survey, node)?;
        }
        if !is_confirmed {
            return Ok(v1::RebuildResponse { incarnation });
        }

        self.orders.send(report.voter, Order::Rebuild).await;
        Err(waiting("the other nodes to agree to the rebuild of", &[node].into()))
    }

    /// Plans again with the entries that the survivors would keep. The ordinary report of a running node has the end of its log,
    /// which damage can make unusable, and the time of its state, which can be older.
    async fn preview(&self, mut survey: Survey, rough: &Plan) -> Result<v1::RecoverResponse, Refusal> {
        let at_risk = rough.groups.iter().filter(|(_, group)| group.outcome != Outcome::Kept);
        let at_risk = Vec::from_iter(at_risk.map(|(id, _)| *id));
        let verified = self.surveyor.forecast(&mut survey, &at_risk, self.orders.me()).await;

        // Halted nodes are recovered even if their damage turns out to be harmless.
        for report in survey.reports.values_mut().filter(|report| verified.contains(&report.voter.node)) {
            report.halt = Some(Halt::Recovery);
        }

        let plan = Plan::new(&survey, &rough.lost, rough.to.cluster).map_err(Refusal::invalid)?;
        let mut preview = plan.to_proto(false);
        for group in &mut preview.groups {
            group.is_verified =
                verified.contains(&NodeId::new(group.source)) && at_risk.contains(&GroupId::new(group.id));
        }
        Ok(preview)
    }

    async fn settled_survey(&self) -> Result<Survey, Refusal> {
        let survey = self.surveyor.collect().await.of_current_cluster().into_owned();
        let unsettled = survey.unsettled();

        if unsettled.is_empty() { Ok(survey) } else { Err(waiting("the start of", &unsettled)) }
    }

    async fn check_gone(&self, silent: BTreeSet<NodeId>) -> Result<(), Refusal> {
        let checks =
            silent.iter().map(async |node| self.dialler.may_be_running(*node).await.then_some(*node));
        let running: BTreeSet<NodeId> = join_all(checks).await.into_iter().flatten().collect();
        if running.is_empty() {
            return Ok(());
        }

        // These nodes may have started since the survey.
        if running.is_disjoint(&self.surveyor.collect().await.silent) {
            return Err(waiting("the start of", &running));
        }
        Err(Refusal::invalid(format!(
            "the address of {} accepts connections, but does not say whether its data is lost: stop that process or block the access to it, and repeat the command",
            named(&running)
        )))
    }

    /// Sends the orders that are due, and returns what the caller waits for.
    async fn advance(&self, survey: &Survey, plan: Plan) -> Refusal {
        let running: Vec<_> =
            survey.survivors().filter(|report| report.halt != Some(Halt::Recovery)).collect();
        if !running.is_empty() {
            let halt = Order::Halt(plan.from.to_string());
            join_all(running.iter().map(|report| self.orders.send(report.voter, halt.clone()))).await;
            return waiting("the halt of", &nodes_of(running.into_iter()));
        }

        // Two commands may run at once. They agree on this node, which takes only one of their plans.
        if let Some(first) = plan.survivors.first().copied() {
            self.orders.send(first, Order::Adopt(Box::new(plan))).await;
        }
        waiting("the plan to reach", &nodes_of(survey.survivors()))
    }

    /// The plan from which the present cluster has come, if it is the wanted one and all its survivors have applied it.
    async fn finished_plan(
        &self,
        survey: &Survey,
        is_wanted: impl Fn(&Plan) -> bool,
    ) -> Result<v1::RecoverResponse, Refusal> {
        let mut plans = self.orders.stored_plans().await.into_iter();
        let plan = plans.find(|plan| Some(plan.to.cluster) == survey.cluster && is_wanted(plan));
        let plan = plan.ok_or_else(|| Refusal::invalid(PlanError::NotNeeded.to_string()))?;

        let survivors: BTreeSet<NodeId> = plan.survivors.iter().map(|voter| voter.node).collect();
        let restarting = &(&survivors & &survey.silent) & &survey.members();
        if restarting.is_empty() {
            Ok(plan.to_proto(true))
        } else {
            Err(waiting("the start of", &restarting))
        }
    }
}

/// Checks that the node has data to set aside, and that every group has a majority without it.
///
/// # Errors
/// `QUORUM_AT_RISK` or `INVALID_ARGUMENT`.
fn check_can_rebuild(survey: &Survey, node: NodeId) -> Result<(), Refusal> {
    if survey.reports.get(&node).is_some_and(|report| report.is_empty() || survey.is_foreign(report)) {
        return Err(Refusal::invalid(format!(
            "node {node} has no data of this cluster, so it needs no rebuild"
        )));
    }

    let text = if survey.view().is_none() || !survey.halted(Halt::Recovery).is_empty() {
        format!("node {node} keeps its data, because the cluster does not serve")
    } else if let Some(group) = survey.group_needing(node) {
        format!("node {node} keeps its data, because group {group} has no majority without it")
    } else {
        return Ok(());
    };
    Err(Refusal::new(Reason::QuorumAtRisk, format!("{text}: see `quorate cluster status`")))
}

fn waiting(event: &str, nodes: &BTreeSet<NodeId>) -> Refusal {
    Refusal::new(Reason::Unavailable, format!("waiting for {event} {}", named(nodes)))
}
