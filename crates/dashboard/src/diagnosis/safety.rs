//! Decides whether the messages are safe, and whether the cluster can lose a node.

use super::Outage;
use crate::view::{Level, Sentence, format_rough_duration, shorten};
use quorate_client::v1::{self, Severity};

/// The answer to "Is everything safe?".
#[derive(Debug)]
pub(crate) struct Safety {
    /// Whether the answer reports no outage or danger. The overview then appends whether the messages flow.
    pub(crate) is_safe: bool,
    pub(crate) answer: String,
    pub(crate) evidence: String,
}

impl Safety {
    /// `None` if an [`Outage`] is the answer.
    pub(crate) fn of(status: &v1::StatusResponse) -> Option<Self> {
        let find = |code: &str| status.problems.iter().find(|problem| problem.code == code);
        // `NO_LEADER` does not count, because an election needs no action. `LOG_DAMAGED` counts even though it is only
        // a warning, because a copy is missing.
        let is_dangerous = |problem: &&v1::Problem| {
            (problem.severity() == Severity::Critical && problem.code != "NO_LEADER")
                || problem.code == "LOG_DAMAGED"
        };
        let danger = status.problems.iter().find(is_dangerous).or_else(|| find("DATA_LOST"));

        if Outage::of(status).is_some_and(|outage| outage.level == Level::Bad || danger.is_none()) {
            return None;
        }

        Some(if let Some(problem) = danger {
            Self::new(
                Sentence::from_message(&problem.text).plain(),
                Sentence::from_message(&problem.advice).plain(),
            )
        } else if find("NO_LEADER").is_some() {
            Self::new(
                "A group has no leader. Confirmed messages are safe.",
                "Its clients wait for the election, which usually takes a few seconds.",
            )
        } else if status.problems.iter().any(|problem| problem.severity() == Severity::Warning) {
            let evidence = if fewest_copies(status) > 1 {
                "All nodes that serve clients answer, and confirmed messages are safe."
            } else {
                "All nodes that serve clients answer, but some messages are confirmed by one disk only."
            };
            Self { is_safe: true, ..Self::new("The cluster needs attention.", evidence) }
        } else {
            Self { is_safe: true, ..Self::healthy(status) }
        })
    }

    fn new(answer: impl Into<String>, evidence: impl Into<String>) -> Self {
        Self { is_safe: false, answer: answer.into(), evidence: evidence.into() }
    }

    fn healthy(status: &v1::StatusResponse) -> Self {
        let copies = fewest_copies(status);
        let (answer, evidence) = match (serving_nodes(status).count(), copies) {
            (_, ..=1) if status.nodes.iter().any(|node| node.standby) => (
                "The nodes are up.",
                "Some messages are confirmed by one disk only, and reach the standby later.".to_owned(),
            ),
            (1, _) => {
                ("The node is up.", "Every confirmed message is on its disk, and nowhere else.".to_owned())
            }
            (nodes, ..=1) => {
                ("The nodes are up.", format!("All {nodes} answer, but some messages are on one disk only."))
            }
            (nodes, _) => (
                "The cluster is healthy.",
                format!("All {nodes} nodes are up, and every confirmed message goes to {copies} disks."),
            ),
        };
        Self::new(answer, evidence)
    }
}

/// The smallest number of running voters in any group.
fn fewest_copies(status: &v1::StatusResponse) -> usize {
    status.groups.iter().map(|group| group.running_voters().count()).min().unwrap_or_default()
}

/// All nodes except the standbys, on which no client depends.
pub(crate) fn serving_nodes(status: &v1::StatusResponse) -> impl Iterator<Item = &v1::Node> {
    status.nodes.iter().filter(|node| !node.standby)
}

/// The groups that would have no majority of healthy replicas if `lost` failed now.
pub(crate) fn blocked_groups(status: &v1::StatusResponse, lost: u64) -> Vec<&v1::Group> {
    let is_blocked = |group: &&v1::Group| {
        status.healthy_voters(group).filter(|node| *node != lost).count() < group.majority()
    };
    status.groups.iter().filter(is_blocked).collect()
}

/// The name of a group in a sentence.
pub(crate) fn group_name(group: &v1::Group) -> String {
    if group.vhost.is_empty() { "the system group".to_owned() } else { shorten(&group.vhost) }
}

/// The state of a node in a few words.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(crate) text: String,
    /// How far a standby is behind. `None` for other nodes.
    pub(crate) lag: Option<String>,
    pub(crate) level: Level,
}

impl NodeState {
    pub(crate) fn of(node: &v1::Node) -> Self {
        let states = [
            (node.data_lost, "data lost", Level::Bad),
            (!node.reachable && !node.not_ready_reason.is_empty(), "not serving", Level::Bad),
            (!node.reachable, "no answer", Level::Bad),
            (node.disk_low, "disk low", Level::Bad),
            (node.memory_high, "memory high", Level::Bad),
            (node.draining, "draining", Level::Warning),
            (node.leaving, "leaving", Level::Warning),
            (!node.not_ready_reason.is_empty(), "not ready", Level::Warning),
        ];
        let (_, text, level) =
            states.into_iter().find(|(applies, ..)| *applies).unwrap_or((true, "up", Level::Fine));
        if !node.standby {
            return Self { text: text.to_owned(), lag: None, level };
        }

        let lag = match node.standby_lag_ms {
            None => "unknown".to_owned(),
            Some(..1_000) => "under 1 second".to_owned(),
            Some(ms) => format_rough_duration(ms),
        };
        Self { text: format!("standby, {text}"), lag: Some(lag), level: level.min(Level::Warning) }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use quorate_client::v1::Role;
    use quorate_types::LAG_MAX;

    /// Three nodes with one virtual host. `problems` are the codes that the node would report.
    pub(crate) fn cluster(down: &[u64], problems: &[(&str, Severity)]) -> v1::StatusResponse {
        let node = |id| v1::Node { id, reachable: !down.contains(&id), ..Default::default() };
        let role = |node| if down.contains(&node) { Role::Unknown } else { Role::Follower };
        let replica = |node| v1::Replica { node, role: role(node).into(), ..Default::default() };
        let problem = |(code, severity): &(&str, Severity)| v1::Problem {
            code: (*code).to_owned(),
            severity: (*severity).into(),
            text: "node 1 is low on disk space".to_owned(),
            ..Default::default()
        };
        let (replicas, target_voters) = ([1, 2, 3].map(replica).into(), vec![1, 2, 3]);
        v1::StatusResponse {
            nodes: [1, 2, 3].map(node).into(),
            groups: vec![v1::Group {
                vhost: "shop".to_owned(),
                replicas,
                target_voters,
                ..Default::default()
            }],
            problems: problems.iter().map(problem).collect(),
            ..Default::default()
        }
    }

    /// Adds node 9, a standby that does not answer and is low on disk space.
    pub(crate) fn with_failing_standby(mut status: v1::StatusResponse) -> v1::StatusResponse {
        status.nodes.push(v1::Node { id: 9, standby: true, disk_low: true, ..Default::default() });
        status.groups[0].replicas.push(v1::Replica { node: 9, ..Default::default() });
        status
    }

    #[test]
    fn failing_standby_is_only_a_warning() {
        let status = with_failing_standby(cluster(&[], &[("STANDBY_DOWN", Severity::Warning)]));
        let state = NodeState::of(&status.nodes[3]);

        assert!(Safety::of(&status).unwrap().is_safe);
        assert_eq!(status.fewest_spare_voters(), 1);
        assert_eq!((state.text.as_str(), state.level), ("standby, no answer", Level::Warning));
        assert_eq!(state.lag.unwrap(), "unknown");
    }

    #[test]
    fn worst_problem_is_the_answer() {
        let answer = |down, problems| Safety::of(&cluster(down, problems)).map(|safety| safety.answer);

        assert_eq!(answer(&[], &[]).unwrap(), "The cluster is healthy.");
        assert_eq!(answer(&[2], &[("NO_LEADER", Severity::Critical)]), None);
        assert_eq!(
            answer(&[2], &[("DISK_LOW", Severity::Critical)]).unwrap(),
            "Node 1 is low on disk space."
        );
        assert_eq!(answer(&[2, 3], &[("NO_MAJORITY", Severity::Critical)]), None);
    }

    #[test]
    fn messages_are_not_called_safe_if_a_needed_copy_may_be_lost() {
        let damaged = Safety::of(&cluster(&[], &[("LOG_DAMAGED", Severity::Warning)])).unwrap();
        assert!(!(damaged.answer + &damaged.evidence).contains("safe"));
    }

    #[test]
    fn down_full_drained_and_lagging_nodes_do_not_count_towards_a_majority() {
        let can_lose =
            |status: &v1::StatusResponse| [1, 2, 3].map(|node| blocked_groups(status, node).is_empty());
        assert_eq!(can_lose(&cluster(&[], &[])), [true; 3]);
        assert_eq!(can_lose(&cluster(&[2], &[])), [false, true, false]);
        let (mut drained, mut lagging) = (cluster(&[], &[]), cluster(&[], &[]));
        let mut full = cluster(&[], &[]);
        full.nodes[1].disk_low = true;
        assert_eq!(can_lose(&full), [false, true, false]);
        drained.nodes[0].draining = true;
        lagging.groups[0].replicas[2].lag = LAG_MAX + 1;
        assert_eq!((can_lose(&drained), can_lose(&lagging)), ([true, false, false], [false, false, true]));
    }
}
