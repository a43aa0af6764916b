//! Describes nodes that do not answer: the cause, its effect and the remedy.
//!
//! A node cannot tell a stopped node from a broken network, and cannot see the disks of a node that does not answer. The
//! sentences therefore state only the observations of this node and their consequences.

use super::safety::serving_nodes;
use crate::view::{Count, Level, Sentence, join_with_and};
use quorate_client::v1;

/// The banner at the top of every page while a node or a majority is missing, or while a shortage blocks publishers.
#[derive(Debug)]
pub(crate) struct Outage {
    /// `Bad` if a group cannot work, and `Warning` if all groups still have a majority.
    pub(crate) level: Level,
    pub(crate) headline: String,
    pub(crate) effect: String,
    pub(crate) remedy: Sentence,
    /// Names what this node cannot know. Empty if that does not matter.
    pub(crate) caveat: String,
    /// The codes of the problems that this outage already explains.
    pub(crate) symptoms: &'static [&'static str],
}

impl Outage {
    /// `None` if all nodes except the standbys answer, and all groups have a majority.
    pub(crate) fn of(status: &v1::StatusResponse) -> Option<Self> {
        // A node that answers without serving counts as unreachable too.
        let silent: Vec<u64> = serving_nodes(status)
            .filter(|node| !node.reachable && !node.data_lost && node.not_ready_reason.is_empty())
            .map(|node| node.id)
            .collect();

        if status.groups.is_empty() {
            Some(Self::without_groups(status))
        } else if !status.groups.iter().all(v1::Group::has_majority) {
            Some(Self::without_majority(status, &silent))
        } else {
            (!silent.is_empty()).then(|| Self::with_majority(status, &silent))
        }
    }

    /// `None` unless a node is short of disk space or memory.
    pub(crate) fn of_shortage(status: &v1::StatusResponse) -> Option<Self> {
        let problem =
            status.problems.iter().find(|problem| ["DISK_LOW", "MEMORY_HIGH"].contains(&&*problem.code))?;

        Some(Self {
            level: Level::Warning,
            headline: Sentence::from_message(&problem.text).plain(),
            effect: "Publishers that need this node are blocked. Consumers continue.".to_owned(),
            remedy: Sentence::from_message(&problem.advice),
            caveat: String::new(),
            symptoms: &[],
        })
    }

    fn without_groups(status: &v1::StatusResponse) -> Self {
        Self {
            level: Level::Bad,
            headline: "This node cannot report the state of its cluster.".to_owned(),
            effect: "It is starting, has not joined its cluster yet, or is overloaded.".to_owned(),
            remedy: next_step(status),
            caveat: String::new(),
            symptoms: &["NOT_SERVING"],
        }
    }

    fn with_majority(status: &v1::StatusResponse, silent: &[u64]) -> Self {
        let is_electing = status.problems.iter().any(|problem| problem.code == "NO_LEADER");
        let refuses_publishes = serving_nodes(status).any(|node| node.disk_low || node.memory_high);
        let work =
            if refuses_publishes { "consuming continues" } else { "publishing and consuming continue" };
        let when = if is_electing { " after an election of a few seconds" } else { "" };
        let mut effect = format!("The other nodes have a majority, so {work}{when}.");

        if !serving_nodes(status).any(|node| node.data_lost || node.damaged_entries > 0) {
            effect += " Confirmed messages are safe.";
        }
        if status.fewest_spare_voters() == 0 {
            effect += " One more failure can cause an outage.";
        }

        Self {
            level: Level::Warning,
            headline: Sentence::from_message(&describe_silence(silent)).plain(),
            effect,
            remedy: next_step(status),
            caveat: String::new(),
            symptoms: &["NODE_DOWN", "NO_LEADER"],
        }
    }

    fn without_majority(status: &v1::StatusResponse, silent: &[u64]) -> Self {
        let me = status.node;
        let vhosts: Vec<_> = status.groups.iter().filter(|group| !group.vhost.is_empty()).collect();
        let stopped = match vhosts.iter().filter(|group| group.has_majority()).count() {
            0 => "accept or deliver messages",
            working if working < vhosts.len() => "accept or deliver messages in some virtual hosts",
            _ => "change virtual hosts, users or nodes",
        };
        let effect = format!(
            "Node {me}, which serves this page, cannot {stopped}, because it reaches too few nodes for a majority."
        );

        let would_restart_help = status.groups.iter().all(|group| {
            let returning = group.current_voters().iter().filter(|voter| silent.contains(voter)).count();
            group.running_voters().count() + returning >= group.majority()
        });
        if !would_restart_help {
            let has_lost_data = serving_nodes(status).any(|node| node.data_lost);
            let cause =
                if has_lost_data { "nodes have lost their data" } else { "too few replicas are running" };
            return Self {
                level: Level::Bad,
                headline: format!("Outage: {cause}."),
                effect,
                remedy: next_step(status),
                caveat: String::new(),
                symptoms: &["NODE_UNREADY", "NO_MAJORITY"],
            };
        }

        Self {
            level: Level::Bad,
            headline: format!("Outage: {}.", describe_silence(silent)),
            effect,
            remedy: next_step(status),
            caveat: format!(
                "Node {me} cannot tell a stopped node from a broken network. If it is only cut off, the others may still work: try their dashboards."
            ),
            symptoms: &["NODE_DOWN", "NODE_UNREADY", "NO_MAJORITY", "NO_LEADER"],
        }
    }
}

fn next_step(status: &v1::StatusResponse) -> Sentence {
    match &status.next_step {
        Some(step) => Sentence::from_message(&step.text),
        None => "Check the log of this node, or open the dashboard of another node.".into(),
    }
}

/// Such as "nodes 1 and 2".
fn name_nodes(ids: &[u64]) -> String {
    format!("{} {}", (ids.len() as u64).choose("node", "nodes"), join_with_and(ids))
}

fn describe_silence(ids: &[u64]) -> String {
    format!("{} {} not answer", name_nodes(ids), (ids.len() as u64).choose("does", "do"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::safety::tests::{cluster, with_failing_standby};

    #[test]
    fn headline_names_the_nodes_that_do_not_answer() {
        assert!(Outage::of(&cluster(&[], &[])).is_none());

        let one = Outage::of(&cluster(&[2], &[])).unwrap();
        assert_eq!((one.level, one.headline.as_str()), (Level::Warning, "Node 2 does not answer."));

        let two = Outage::of(&cluster(&[2, 3], &[])).unwrap();
        assert_eq!((two.level, two.headline.as_str()), (Level::Bad, "Outage: nodes 2 and 3 do not answer."));
    }

    #[test]
    fn standby_is_no_part_of_an_outage() {
        assert!(Outage::of(&with_failing_standby(cluster(&[], &[]))).is_none());

        let outage = Outage::of(&with_failing_standby(cluster(&[2], &[]))).unwrap();
        assert_eq!(outage.headline, "Node 2 does not answer.");
        assert!(outage.effect.contains("publishing and consuming continue"));
    }

    #[test]
    fn messages_are_called_safe_only_if_an_intact_majority_answers() {
        let mut damaged = cluster(&[2], &[]);
        damaged.nodes[0].damaged_entries = 1;

        let statuses = [cluster(&[2], &[]), damaged, cluster(&[2, 3], &[])];

        assert_eq!(
            statuses.map(|status| format!("{:?}", Outage::of(&status)).contains("safe")),
            [true, false, false]
        );
    }

    #[test]
    fn headline_names_lost_data_if_a_restart_cannot_help() {
        let mut status = cluster(&[2, 3], &[]);
        status.nodes[1].data_lost = true;
        assert_eq!(Outage::of(&status).unwrap().headline, "Outage: node 3 does not answer.");

        status.nodes[2].data_lost = true;
        assert_eq!(Outage::of(&status).unwrap().headline, "Outage: nodes have lost their data.");
    }

    #[test]
    fn remedy_of_every_outage_is_the_next_step() {
        let mut wiped = cluster(&[2, 3], &[]);
        wiped.nodes[1..].iter_mut().for_each(|node| node.data_lost = true);

        for mut status in [cluster(&[2], &[]), cluster(&[2, 3], &[]), wiped, v1::StatusResponse::default()] {
            status.next_step = Some(v1::Step { text: "do this".to_owned(), ..Default::default() });
            assert_eq!(Outage::of(&status).unwrap().remedy.plain(), "Do this.");
        }
    }
}
