//! `Cluster.RecoverGroup`: recovers one shard that has lost its majority, while the rest of the cluster keeps running.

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
        let standby_index =
            of_standbys.filter_map(|node| Some(reports.replica(*node, group)?.applied_index)).max();
        reports.by_node.retain(|node, _| !self.local.state.is_standby(*node));

        let plan = system.read(|machine| machine.system().map(|system| plan(system, group, &reports)));
        let (source, mut response) = plan.ok_or_else(|| not_found(group))??;
        if response.last_index > 0 && standby_index > Some(response.last_index) {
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
    let current = system.recovered_as(group).unwrap_or(group);
    let placement = system.placement(current).ok_or_else(|| not_found(group))?;
    let vhost = system.vhosts().into_iter().find(|vhost| vhost.id == placement.vhost);

    let source = match placement.recovered_from.filter(|_| current != group) {
        Some(source) => source,
        None => {
            let survivor = system.node(survivor(group, reports)?).ok_or_else(|| not_found(group))?;
            RecoverySource { group, survivor: survivor.voter() }
        }
    };

    let response = v1::RecoverGroupResponse {
        vhost: vhost.map(|vhost| vhost.name.to_string()).unwrap_or_default(),
        node: source.survivor.node.get(),
        last_index: reports.replica(source.survivor.node, group).map_or(0, |replica| replica.last_index),
        new_group: 0,
    };
    Ok((source, response))
}

/// Returns the node with the newest replica of a group that has no majority.
fn survivor(group: GroupId, reports: &Reports) -> Result<NodeId, Refusal> {
    let replicas = reports.nodes().filter_map(|node| Some((*node, reports.replica(*node, group)?)));
    let with_data: Vec<_> = replicas.filter(|(_, replica)| replica.last_index > 0).collect();

    let newest = with_data.iter().max_by_key(|(_, replica)| (replica.applied_index, replica.last_index));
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
