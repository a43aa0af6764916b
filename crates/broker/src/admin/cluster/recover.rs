//! `Cluster.RecoverGroup`: recovers one virtual host that has lost its majority, while the rest of the cluster keeps running.

use super::ClusterService;
use super::reports::{Reports, collect_reports_with_standbys};
use quorate_machine::{RecoverySource, System, SystemOp};
use quorate_types::{GroupId, NodeId, Refusal};
use quorate_wire::v1;

impl ClusterService {
    pub(crate) async fn recover_group(
        &self,
        request: &v1::RecoverGroupRequest,
    ) -> Result<v1::RecoverGroupResponse, Refusal> {
        let group = GroupId::new(request.group);
        let gateway = &self.local.gateway;
        if group == GroupId::SYSTEM {
            return Err(Refusal::invalid(
                "group 0 cannot be recovered in a running cluster: stop all nodes, and run `quorate cluster recover --data-dir` on one",
            ));
        }

        let system = gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await?;
        let mut reports = collect_reports_with_standbys(&self.local).await;
        let of_standbys = reports.nodes().filter(|node| self.local.state.is_standby(**node));
        let standby_log = of_standbys.filter_map(|node| reports.last_log_id(*node, group)).max();
        reports.by_node.retain(|node, _| !self.local.state.is_standby(*node));

        let plan = system.read(|machine| machine.system().map(|system| plan(system, group, &reports)));
        let (source, mut response) = plan.ok_or_else(|| not_found(group))??;
        if response.new_group == 0 && standby_log > reports.last_log_id(source.survivor.node, group) {
            return Err(Refusal::invalid(format!(
                "a standby has newer data of group {group}, which a recovery would delete: save it with \
                 `quorate backup --from-replica` on the standby, and stop the standby during the recovery"
            )));
        }
        if request.dry_run {
            return Ok(response);
        }

        gateway.call_as_node(SystemOp::RecoverGroup(source), gateway.deadline()).await?;
        let system = gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await?;
        let new_group = system.read(|machine| machine.system()?.recovered_as(group));
        response.new_group = new_group.ok_or_else(|| not_found(group))?.get();
        Ok(response)
    }
}

/// Chooses the replica to recover from. If the group was already recovered, repeats that choice, so that a retry succeeds.
fn plan(
    system: &System,
    group: GroupId,
    reports: &Reports,
) -> Result<(RecoverySource, v1::RecoverGroupResponse), Refusal> {
    let new_group = system.recovered_as(group);
    let placement = system.placement(new_group.unwrap_or(group)).ok_or_else(|| not_found(group))?;
    let vhost = system.vhosts().into_iter().find(|vhost| vhost.id == placement.vhost);

    let source = match placement.recovered_from.filter(|_| new_group.is_some()) {
        Some(source) => source,
        None => {
            let hosts = reports
                .nodes()
                .filter(|node| system.has_replica_on(group, **node) && !system.is_leaving(**node));
            check_replicas_answer(group, hosts.copied(), reports)?;

            let survivor = system.node(survivor(group, reports)?).ok_or_else(|| not_found(group))?;
            RecoverySource { group, survivor: survivor.voter() }
        }
    };

    let response = v1::RecoverGroupResponse {
        vhost: vhost.map(|vhost| vhost.name.to_string()).unwrap_or_default(),
        node: source.survivor.node.get(),
        last_index: reports.replica(source.survivor.node, group).map_or(0, |replica| replica.last_index),
        new_group: new_group.map_or(0, GroupId::get),
    };
    Ok((source, response))
}

/// A replica that does not answer may have the newest messages, and would delete them when it returns. Only an operator can
/// declare it lost, by starting its node without data or by removing that node. A diverged replica never answers, and keeps its data.
fn check_replicas_answer(
    group: GroupId,
    mut hosts: impl Iterator<Item = NodeId>,
    reports: &Reports,
) -> Result<(), Refusal> {
    let has_diverged =
        |node| reports.get(node).is_some_and(|report| report.diverged_groups.contains(&group.get()));

    match hosts.find(|node| reports.replica(*node, group).is_none() && !has_diverged(*node)) {
        Some(node) => Err(Refusal::invalid(format!(
            "the replica of group {group} on node {node} does not answer, and may have messages that a recovery would \
             delete: start that node if it is stopped. If its data is lost, start it with an empty data directory, or replace it"
        ))),
        None => Ok(()),
    }
}

/// Returns the node with the newest replica of a group that has no majority.
fn survivor(group: GroupId, reports: &Reports) -> Result<NodeId, Refusal> {
    let replicas = reports.nodes().filter_map(|node| Some((*node, reports.replica(*node, group)?)));
    let with_data: Vec<_> = replicas.filter(|(_, replica)| replica.last_index > 0).collect();

    let newest = with_data.iter().max_by_key(|(node, _)| reports.last_log_id(*node, group));
    let Some((node, newest)) = newest else {
        let text = format!(
            "group {group} cannot be recovered, because no node with its data answers: start such a node"
        );
        return Err(Refusal::invalid(text));
    };

    let answering =
        newest.voters.iter().filter(|voter| reports.is_voting(NodeId::new(**voter), group)).count();
    if answering > newest.voters.len() / 2 {
        let text = format!(
            "group {group} needs no recovery, because {answering} of its {} voters answer",
            newest.voters.len()
        );
        return Err(Refusal::invalid(text));
    }
    Ok(*node)
}

fn not_found(group: GroupId) -> Refusal {
    Refusal::invalid(format!("there is no group {group}: `quorate cluster status` lists the groups"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::LogId;
    use quorate_wire::peer::{ReplicaReport, ReportResponse};

    const GROUP: GroupId = GroupId::new(3);

    fn replica(last: LogId, applied_index: u64) -> ReplicaReport {
        ReplicaReport {
            group: GROUP.get(),
            role: v1::Role::Candidate as u32,
            voters: vec![1, 2, 3, 4, 5],
            last_term: last.term,
            last_index: last.index,
            applied_index,
            ..ReplicaReport::default()
        }
    }

    /// The replicas belong to the nodes 1 and 2.
    fn survivor_of(replicas: [ReplicaReport; 2]) -> u64 {
        let reports = replicas
            .map(|replica| Some(ReportResponse { replicas: vec![replica], ..ReportResponse::default() }));
        let by_node = (1..).map(NodeId::new).zip(reports).collect();

        survivor(GROUP, &Reports { by_node }).unwrap().get()
    }

    #[test]
    fn longer_log_survives_although_its_replica_has_applied_less() {
        let longer = replica(LogId { term: 2, index: 12 }, 4);
        let shorter = replica(LogId { term: 2, index: 10 }, 10);

        assert_eq!(survivor_of([longer, shorter]), 1);
    }

    #[test]
    fn log_of_a_later_term_survives_although_a_deposed_leader_has_more_entries() {
        let current = replica(LogId { term: 3, index: 12 }, 10);
        let deposed = replica(LogId { term: 2, index: 40 }, 10);

        assert_eq!(survivor_of([current, deposed]), 1);
    }

    #[test]
    fn replica_that_does_not_run_prevents_a_recovery_unless_it_has_diverged() {
        let node = NodeId::new(1);
        let check = |report| {
            let reports = Reports { by_node: [(node, report)].into() };
            check_replicas_answer(GROUP, [node].into_iter(), &reports)
        };
        let diverged = ReportResponse { diverged_groups: vec![GROUP.get()], ..ReportResponse::default() };

        assert!(check(None).is_err());
        assert!(check(Some(ReportResponse::default())).is_err());
        assert!(check(Some(diverged)).is_ok());
    }
}
