//! The part of the cluster status that comes from a survey. It is the whole status of a node that does not serve.

use super::problems::{absence, data_problems, problem, step_advice};
use crate::cluster::advice::advise;
use crate::cluster::survey::{NodeReport, Survey};
use quorate_types::{GroupId, NodeId};
use quorate_wire::v1::{Node, Severity, StatusResponse};
use std::collections::BTreeSet;

/// The status according to the node `me`, which cannot read the system group. It has no groups.
pub(crate) fn status_of_survey(survey: &Survey, me: NodeId) -> StatusResponse {
    let survey = &*survey.of_current_cluster();
    let mut ids = match survey.view() {
        Some(view) => view.nodes.clone(),
        None => survey
            .reports
            .keys()
            .chain(&survey.silent)
            .chain(&survey.other_version)
            .copied()
            .collect::<BTreeSet<_>>(),
    };
    ids.insert(me);

    let mut status = StatusResponse {
        cluster_id: survey.cluster.map(|cluster| cluster.to_string()).unwrap_or_default(),
        node: me.get(),
        nodes: ids.into_iter().map(|id| describe_node(survey, id)).collect(),
        next_step: advise(survey).map(|step| step.to_proto()),
        ..StatusResponse::default()
    };

    let advice = step_advice(&status);
    let reason = survey.reports.get(&me).and_then(|report| why_not_serving(survey, report));
    let text =
        format!("node {me} does not serve: {}", reason.unwrap_or("it has not loaded the system group yet"));
    let mut problems = vec![problem(Severity::Critical, "NOT_SERVING", text, advice)];

    problems.extend(status.nodes.iter().flat_map(|node| data_problems(node, advice)));

    let others = status.nodes.iter().filter(|node| node.id != me.get());
    problems.extend(others.filter_map(|node| absence(node, advice)));
    status.problems = problems;
    status
}

/// Adds what the survey knows of a node that does not serve.
pub(super) fn explain_absence(node: &mut Node, survey: &Survey) {
    if survey.strangers.contains(&NodeId::new(node.id)) {
        "its address leads to a node of another cluster".clone_into(&mut node.not_ready_reason);
    }
    if survey.other_version.contains(&NodeId::new(node.id)) {
        "it runs another version".clone_into(&mut node.not_ready_reason);
    }
    let Some(report) = survey.reports.get(&NodeId::new(node.id)) else { return };

    // A founder is empty too, until it has received its first entry.
    let mut system_voters = survey.replicas(GroupId::SYSTEM).flat_map(|(_, replica)| &replica.voters);
    let is_founder = system_voters.any(|voters| voters.contains(&report.voter));
    let is_member =
        survey.view().is_some_and(|view| view.is_complete() && view.nodes.contains(&report.voter.node));

    node.data_lost = report.is_empty() && is_member && !is_founder;
    node.not_ready_reason = why_not_serving(survey, report).unwrap_or("it is starting").to_owned();

    let diverged = report.replicas.iter().filter(|(_, replica)| replica.is_diverged);
    node.diverged_groups = diverged.map(|(group, _)| group.get()).collect();
}

fn describe_node(survey: &Survey, id: NodeId) -> Node {
    let view = survey.view();
    let report = survey.reports.get(&id);
    let mut node = Node {
        id: id.get(),
        incarnation: report.map(|report| format!("{:x}", report.voter.incarnation.get())).unwrap_or_default(),
        peer_address: survey.addresses.get(&id).cloned().unwrap_or_default(),
        standby: view.is_some_and(|view| view.standbys.contains(&id)),
        reachable: report.is_some_and(|report| why_not_serving(survey, report).is_none()),
        ..Node::default()
    };

    if !node.reachable {
        explain_absence(&mut node, survey);
    }
    node
}

fn why_not_serving(survey: &Survey, report: &NodeReport) -> Option<&'static str> {
    let is_system_damaged =
        report.replicas.get(&GroupId::SYSTEM).is_some_and(|system| system.damaged_entries > 0);

    Some(match report.halt {
        _ if survey.is_foreign(report) => "it has the data of another cluster",
        Some(cause) => cause.reason(),
        None if report.is_empty() => "it has no data",
        None if report.view.is_complete() => return None,
        None if is_system_damaged => "its replica of the system group waits for a repair",
        None => "it is starting",
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::survey::fixture::healthy;

    #[test]
    fn node_with_an_unreadable_report_is_not_shown_as_down() {
        let status = status_of_survey(&healthy().with_other_version(&[3]), NodeId::new(1));

        assert_eq!(status.nodes[2].not_ready_reason, "it runs another version");
        assert!(status.problems.iter().all(|problem| problem.code != "NODE_DOWN"));
    }
}
