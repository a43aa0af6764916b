//! The nodes and their groups: "Can I lose a node now?"

use super::{Page, problems};
use crate::diagnosis::{NodeState, blocked_groups, group_name, serving_nodes};
use crate::view::{
    Advice, Button, Count, Level, Pager, UNKNOWN, Verdict, format_rough_duration, join_with_and,
};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::v1::{self, Role};
use quorate_types::LAG_MAX;
use std::collections::BTreeSet;

/// A sentence lists at most this many names of groups. With more, it gives only their number.
const GROUPS_NAMED_MAX: usize = 2;
/// A smaller lag is not shown. The nodes report at slightly different moments, so a busy group always seems to have some.
const LAG_SHOWN_MIN: u64 = 10;
/// A certificate that expires within seven days is highlighted, as `quorate cluster status` reports it.
const CERTIFICATE_WARNING_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Template)]
#[template(path = "pages/nodes.html")]
struct Nodes<'a> {
    visit: &'a Visit,
    status: &'a v1::StatusResponse,
    problems: Vec<Advice>,
    heading: String,
    groups: Vec<&'a v1::Group>,
    pager: Pager,
}

pub(super) fn page(visit: &Visit) -> Result<Page, Failure> {
    let status = &visit.sample.status;
    let after = visit.params.number::<u64>("after");
    let skipped = status.groups.iter().take_while(|group| Some(group.id) <= after).count();
    let groups: Vec<_> = status.groups.iter().skip(skipped).take(Pager::ROWS as usize).collect();
    let ids: Vec<String> = groups.iter().map(|group| group.id.to_string()).collect();
    let body = Nodes {
        visit,
        status,
        problems: problems::of_cluster(status, |_| None),
        heading: heading(status),
        groups,
        pager: Pager::new(
            visit.url.clone(),
            ids.iter().map(String::as_str),
            (skipped as u64, status.groups.len() as u64),
            "group",
        ),
    };
    let (answer, mut evidence) = answer(status);
    if !visit.viewer.is_administrator() && visit.require_current_users().is_ok() {
        evidence += " To change nodes, you need the permission administer.";
    }
    Page::new(Verdict::new("Can I lose a node now?", answer, evidence), &body)
}

/// Such as "3 nodes in 3 zones, and 1 standby".
fn heading(status: &v1::StatusResponse) -> String {
    let zones: BTreeSet<&str> =
        serving_nodes(status).map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    let serving = serving_nodes(status).count() as u64;
    let standbys = status.nodes.len() as u64 - serving;

    let mut heading = serving.counted("node");
    if !zones.is_empty() {
        heading += &format!(" in {}", (zones.len() as u64).counted("zone"));
    }
    if standbys > 0 {
        heading += &format!(", and {standbys} {}", standbys.choose("standby", "standbys"));
    }
    heading
}

/// The answer and the evidence.
fn answer(status: &v1::StatusResponse) -> (String, String) {
    if status.groups.is_empty() || !status.groups.iter().all(v1::Group::has_majority) {
        return ("No. Keep the remaining nodes running.".to_owned(), String::new());
    }

    if let tolerated @ 1.. = status.fewest_spare_voters() {
        let up = serving_nodes(status).filter(|node| node.reachable).count();
        let (count, next) = if tolerated == 1 { ("one", "second") } else { ("two", "third") };
        let evidence = format!(
            "Publishing and consuming would continue, and no message would be lost. If a {next} node failed too, they could stop until one of the failed nodes is back."
        );
        return (format!("Yes. You can lose any {count} of the {up} nodes now."), evidence);
    }

    let cause = match serving_nodes(status).find_map(|node| Some((node.id, node.impairment()?))) {
        _ if serving_nodes(status).count() < 3 => {
            "A cluster needs three nodes to survive the loss of one.".to_owned()
        }
        Some((node, impairment)) => format!("Node {node} {impairment}."),
        None => "A replica is still catching up.".to_owned(),
    };
    let needed: Vec<String> = serving_nodes(status)
        .filter(|node| !blocked_groups(status, node.id).is_empty())
        .map(|node| node.id.to_string())
        .collect();
    let evidence = format!(
        "If node {} failed now, publishing and consuming could stop until it is back.",
        needed.join(" or ")
    );
    (format!("No. {cause}"), evidence)
}

/// Names some groups, such as "shop and the system group" or "12 groups".
fn name_groups(groups: &[&v1::Group]) -> String {
    let names: BTreeSet<String> = groups.iter().map(|group| group_name(group)).collect();
    if names.len() > GROUPS_NAMED_MAX { (groups.len() as u64).counted("group") } else { join_with_and(names) }
}

impl Nodes<'_> {
    fn if_it_fails(&self, node: &v1::Node) -> (Level, String) {
        let mut blocked = blocked_groups(self.status, node.id);
        // A group without a majority has stopped already.
        blocked.retain(|group| group.has_majority());

        let led: Vec<_> = self.status.groups.iter().filter(|group| group.leader == node.id).collect();
        let stats = self.visit.sample.nodes.iter().find(|stats| stats.node == node.id);
        let connections =
            stats.filter(|_| self.visit.viewer.observes_cluster()).map(|stats| stats.client_connections);
        let effects = [
            (!led.is_empty()).then(|| format!("new leader for {}", name_groups(&led))),
            connections
                .filter(|count| *count > 0)
                .map(|count| format!("{} {}", count.counted("connection"), count.choose("moves", "move"))),
        ];
        match effects.into_iter().flatten().collect::<Vec<_>>() {
            _ if !node.reachable || !self.can_change() => (Level::Fine, UNKNOWN.to_owned()),
            _ if node.standby => (Level::Fine, "clients are not affected".to_owned()),
            _ if !blocked.is_empty() => (Level::Warning, format!("{} would stop", name_groups(&blocked))),
            effects if effects.is_empty() => (Level::Fine, "no election is needed".to_owned()),
            effects => (Level::Fine, effects.join(", ")),
        }
    }

    /// The time since this node last heard from a node that does not answer.
    fn silent_for(&self, node: &v1::Node) -> Option<String> {
        node.since_last_contact_ms.filter(|_| !node.reachable).map(format_rough_duration)
    }

    fn certificate(&self, node: &v1::Node) -> (Level, String) {
        match node.certificate_expires_at_ms.map(|at| at.saturating_sub(self.visit.now().0)) {
            None if node.reachable => (Level::Fine, "none".to_owned()),
            None => (Level::Fine, UNKNOWN.to_owned()),
            Some(0) => (Level::Bad, "expired".to_owned()),
            Some(ms) => (
                Level::Warning.when(ms < CERTIFICATE_WARNING_MS),
                format!("{} left", format_rough_duration(ms)),
            ),
        }
    }

    /// Drains and rebalancing need a majority in the system group.
    fn can_change(&self) -> bool {
        self.status.groups.iter().filter(|group| group.vhost.is_empty()).all(v1::Group::has_majority)
    }

    /// Whether a drain could succeed. Only one node can be drained at a time, and a standby has nothing to drain.
    fn can_drain(&self, node: &v1::Node) -> bool {
        node.reachable
            && !node.standby
            && !self.status.nodes.iter().any(|other| other.draining)
            && blocked_groups(self.status, node.id).is_empty()
    }

    fn node_button(&self, node: &v1::Node) -> Option<Button> {
        let url = |path| self.visit.link_to(path, &node.id.to_string());
        let button = match (node.draining, self.can_drain(node)) {
            (true, _) => Button::post("Undrain", url("/actions/undrain")),
            (false, true) => Button::link("Drain", url("/actions/drain")),
            (false, false) => return None,
        };
        self.visit.viewer.is_administrator().then(|| button.about(format!("node {}", node.id)))
    }

    fn rebalance_button(&self) -> Button {
        Button::post("Rebalance leaders", self.visit.link("/actions/rebalance"))
    }

    /// The CSS classes, the role and the lag of a group's replica on a node.
    fn replica(&self, group: &v1::Group, node: &v1::Node) -> (&'static str, &'static str, u64) {
        let Some(replica) = group.replicas.iter().find(|replica| replica.node == node.id) else {
            return ("soft", "no replica", 0);
        };
        match replica.role() {
            Role::Leader | Role::Follower | Role::Candidate if !group.has_majority() => {
                ("warn state", "waiting", 0)
            }
            Role::Leader => ("lead state", "leader", 0),
            Role::Follower if replica.lag > LAG_MAX => ("warn state", "follower", replica.lag),
            Role::Follower => ("state off", "follower", replica.lag),
            Role::Learner => ("state off", "learner", replica.lag),
            Role::Candidate => ("warn state", "candidate", replica.lag),
            Role::Unknown if node.standby => ("warn state", "no answer", 0),
            Role::Unknown => ("bad state", "no answer", 0),
        }
    }
}
