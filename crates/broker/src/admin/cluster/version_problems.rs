//! Reports an upgrade that has not finished.

use super::problems::problem;
use quorate_types::GroupId;
use quorate_wire::v1::{Node, Problem, Severity, StatusResponse};

/// Names the nodes that run an older release than another node, and those whose silence keeps the cluster at its old version.
pub(super) fn unfinished_upgrade(status: &StatusResponse) -> Option<Problem> {
    let reachable = || status.nodes.iter().filter(|node| node.reachable);
    let newest = reachable().max_by_key(|node| release_of(node))?;

    let system = status.groups.iter().find(|group| group.id == GroupId::SYSTEM.get());
    let awaits_raise =
        system.is_some_and(|group| (1..newest.machine_version).contains(&group.machine_version));

    let behind = Vec::from_iter(reachable().filter(|node| release_of(node) < release_of(newest)));
    let silent = Vec::from_iter(status.nodes.iter().filter(|node| awaits_raise && !node.reachable));
    if behind.is_empty() && silent.is_empty() {
        return None;
    }

    let causes = Vec::from_iter(
        (behind.iter().map(|node| format!("node {} runs {}", node.id, node.version)))
            .chain(silent.iter().map(|node| format!("node {} does not report its version", node.id))),
    );
    let text = format!("the upgrade to {} is not finished: {}", newest.version, causes.join(", "));

    let ids = Vec::from_iter(behind.iter().chain(&silent).map(|node| format!("node {}", node.id)));
    let mut advice = format!("start {} with {}, one at a time", ids.join(" and "), newest.version);
    if !silent.is_empty() {
        advice += ", or remove a node that is lost";
    }
    if awaits_raise {
        advice += ". Until then, new features are refused with UPGRADING, and a node can go back";
    }
    Some(problem(Severity::Notice, "VERSIONS_MIXED", text, advice))
}

/// Orders the releases of nodes.
fn release_of(node: &Node) -> (u32, Option<semver::Version>) {
    (node.machine_version, node.version.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire::v1::Group;

    /// Each node has its release and the version that it supports, or is down.
    fn problem_of(cluster_version: u32, nodes: [Option<(&str, u32)>; 3]) -> Option<Problem> {
        let nodes = (1..).zip(nodes).map(|(id, report)| {
            let (version, machine_version) = report.unwrap_or_default();
            Node {
                id,
                reachable: report.is_some(),
                version: version.to_owned(),
                machine_version,
                ..Node::default()
            }
        });
        let groups = vec![Group { id: 0, machine_version: cluster_version, ..Group::default() }];

        unfinished_upgrade(&StatusResponse { nodes: nodes.collect(), groups, ..StatusResponse::default() })
    }

    const OLD: Option<(&str, u32)> = Some(("0.1.0", 2));
    const NEW: Option<(&str, u32)> = Some(("0.2.0", 3));

    #[test]
    fn nodes_that_are_behind_are_named() {
        let problem = problem_of(2, [OLD, NEW, OLD]).unwrap();

        assert_eq!(
            problem.text,
            "the upgrade to 0.2.0 is not finished: node 1 runs 0.1.0, node 3 runs 0.1.0"
        );
        assert!(problem.advice.starts_with("start node 1 and node 3 with 0.2.0, one at a time. Until then"));
    }

    #[test]
    fn node_that_is_down_is_named_only_while_it_prevents_the_raise() {
        let problem = problem_of(2, [NEW, None, NEW]).unwrap();
        assert!(problem.text.ends_with("node 2 does not report its version"));
        assert!(problem.advice.contains("remove a node that is lost"));

        assert_eq!(problem_of(3, [NEW, None, NEW]), None);
        assert_eq!(problem_of(2, [OLD, None, OLD]), None);
    }

    #[test]
    fn releases_with_the_same_state_machine_are_ordered_by_number() {
        let problem = problem_of(3, [Some(("0.2.10", 3)), Some(("0.2.9", 3)), None]).unwrap();

        assert_eq!(problem.text, "the upgrade to 0.2.10 is not finished: node 2 runs 0.2.9");
        assert_eq!(problem.advice, "start node 2 with 0.2.10, one at a time");
    }
}
