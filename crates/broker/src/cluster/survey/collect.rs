//! Asks all nodes for their reports, and answers the same question of other nodes.

use super::{NodeReport, Survey, nodes_of};
use crate::cluster::node_version::{own_version, version_of_peer};
use crate::cluster::peer_pool::PeerPool;
use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quorate_consensus::StartError;
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::peer::{InspectRequest, InspectResponse};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The format version of a [`NodeReport`].
const VERSION: u32 = 2;
/// A node that takes longer to answer counts as silent.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit of a forecast. A client waits twice as long for the plan of a recovery.
const FORECAST_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes the disk of this node.
pub(crate) trait ReportSource: Send + Sync {
    /// The current report.
    fn report(&self) -> BoxFuture<'_, NodeReport>;

    /// The report that the node would give for these groups after a halt.
    fn forecast<'a>(&'a self, groups: &'a [GroupId]) -> BoxFuture<'a, Result<NodeReport, StartError>>;

    /// The version of the cluster, if this node runs the system group.
    fn cluster_version(&self) -> Option<u32> {
        None
    }
}

/// The disk of a halted node does not change.
impl ReportSource for NodeReport {
    fn report(&self) -> BoxFuture<'_, NodeReport> {
        Box::pin(async { self.clone() })
    }

    fn forecast<'a>(&'a self, _: &'a [GroupId]) -> BoxFuture<'a, Result<NodeReport, StartError>> {
        Box::pin(async { Ok(self.clone()) })
    }
}

/// The result of asking one node.
#[derive(Debug, PartialEq, Eq)]
enum Inspection {
    Report(Box<NodeReport>),
    OtherVersion,
    Silent,
}

/// Makes surveys. It works in every state of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Surveyor {
    source: Arc<Mutex<Arc<dyn ReportSource>>>,
    pool: Arc<PeerPool>,
}

impl Surveyor {
    pub(crate) fn new(source: Arc<dyn ReportSource>, pool: Arc<PeerPool>) -> Self {
        Self { source: Arc::new(Mutex::new(source)), pool }
    }

    /// Replaces the source of this node's report.
    pub(crate) fn set_source(&self, source: Arc<dyn ReportSource>) {
        *self.source.lock() = source;
    }

    /// This node's report.
    pub(crate) async fn own_report(&self) -> NodeReport {
        let source = Arc::clone(&self.source.lock());
        source.report().await
    }

    /// This node's answer to the call `Inspect`.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the report cannot be made.
    pub(crate) async fn answer(&self, request: &InspectRequest) -> Result<InspectResponse, Refusal> {
        let source = Arc::clone(&self.source.lock());
        let groups = Vec::from_iter(request.forecast_groups.iter().copied().map(GroupId::new));
        let own = source.forecast(&groups).await;
        let own = own.map_err(|error| Refusal::new(Reason::Unavailable, error.to_string()))?;

        let report = serde_json::to_vec(&own);
        let report = report.map_err(|error| Refusal::new(Reason::Unavailable, error.to_string()))?;

        Ok(InspectResponse {
            version: VERSION,
            report: report.into(),
            machine_version: own_version(own.voter.node),
            is_forecast: !groups.is_empty(),
        })
    }

    /// Asks all nodes that this node knows, and all that their answers name.
    pub(crate) async fn collect(&self) -> Survey {
        let own = self.own_report().await;

        // The address book may still list nodes that were removed, so it counts only if the node knows no better.
        let knows_cluster = own.halt.is_none() && own.view.is_complete();
        let mut wanted = if knows_cluster { Vec::new() } else { self.pool.dialler().known_nodes() };
        wanted.extend(own.known_nodes());

        let mut asked = BTreeSet::from([own.voter.node]);
        let mut survey = Survey {
            cluster: own.cluster,
            reports: [(own.voter.node, own)].into(),
            addresses: self.pool.dialler().addresses(),
            ..Survey::default()
        };

        let mut calls = FuturesUnordered::new();
        loop {
            for node in wanted.drain(..).filter(|node| asked.insert(*node)) {
                calls.push(async move { (node, self.inspect(node).await) });
            }

            let Some((node, answer)) = calls.next().await else { return survey };
            let report = match answer {
                Inspection::Report(report) => *report,
                Inspection::OtherVersion => {
                    survey.other_version.insert(node);
                    continue;
                }
                Inspection::Silent => {
                    survey.silent.insert(node);
                    survey.strangers.extend(self.pool.dialler().stranger_at(node).map(|_| node));
                    continue;
                }
            };
            if survey.cluster.is_none() || report.cluster == survey.cluster || report.succeeds(survey.cluster)
            {
                wanted.extend(report.known_nodes());
            }
            survey.reports.insert(node, report);
        }
    }

    /// Replaces the survivors' reports by the reports that they would give for these groups after a halt. Returns the nodes that have
    /// done so. `me` is this node.
    pub(crate) async fn forecast(
        &self,
        survey: &mut Survey,
        groups: &[GroupId],
        me: NodeId,
    ) -> BTreeSet<NodeId> {
        let request = InspectRequest { forecast_groups: groups.iter().map(|group| group.get()).collect() };
        let survivors = Vec::from_iter(survey.survivors().map(|report| report.voter));
        let forecasts = survivors.into_iter().map(async |voter| {
            let report =
                timeout(FORECAST_TIMEOUT, self.forecast_of(voter.node, me, request.clone())).await.ok()?;
            report.filter(|report| report.voter == voter && !report.is_starting)
        });
        let reports = Vec::from_iter(join_all(forecasts).await.into_iter().flatten());

        let nodes = nodes_of(reports.iter());
        survey.reports.extend(reports.into_iter().map(|report| (report.voter.node, report)));
        nodes
    }

    async fn forecast_of(&self, node: NodeId, me: NodeId, request: InspectRequest) -> Option<NodeReport> {
        let answer = if node == me {
            self.answer(&request).await.ok()?
        } else {
            self.pool.client(node).inspect(request).await.ok()?.into_inner()
        };

        match Inspection::of(node, &answer) {
            Inspection::Report(report) if answer.is_forecast => Some(*report),
            _ => None,
        }
    }

    async fn inspect(&self, node: NodeId) -> Inspection {
        let mut client = self.pool.client(node);
        let needed = self.source.lock().cluster_version().unwrap_or_default();

        match timeout(INSPECT_TIMEOUT, client.inspect(InspectRequest::default())).await {
            // The cluster refuses such a node, so no advice about its disk would work.
            Ok(Ok(answer)) if version_of_peer(answer.get_ref().machine_version) < needed => {
                Inspection::OtherVersion
            }
            Ok(Ok(answer)) => Inspection::of(node, answer.get_ref()),
            Ok(Err(_)) | Err(_) => Inspection::Silent,
        }
    }
}

impl Inspection {
    fn of(node: NodeId, answer: &InspectResponse) -> Self {
        if answer.version != VERSION {
            return Self::OtherVersion;
        }

        match serde_json::from_slice::<Box<NodeReport>>(&answer.report) {
            Ok(report) if report.voter.node == node => Self::Report(report),
            Ok(_) => Self::Silent,
            // The format number stays the same when a release adds a variant, such as a cause of a halt.
            Err(_) => Self::OtherVersion,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::survey::fixture::released_report;

    fn inspect(version: u32, report: &[u8]) -> Inspection {
        Inspection::of(
            NodeId::new(1),
            &InspectResponse { version, report: report.to_vec().into(), ..InspectResponse::default() },
        )
    }

    quorate_fuzz::frozen_format!(
        survey_report,
        write: || serde_json::to_vec(&released_report()).unwrap(),
        read: |bytes| assert_eq!(inspect(2, bytes), Inspection::Report(Box::new(released_report()))),
    );

    #[test]
    fn unreadable_report_is_from_another_version() {
        let report = serde_json::to_string(&released_report()).unwrap();

        assert_eq!(inspect(VERSION + 1, report.as_bytes()), Inspection::OtherVersion);
        assert_eq!(
            inspect(VERSION, report.replace("Damaged", "Unheard").as_bytes()),
            Inspection::OtherVersion
        );
    }
}
