//! The problems of the cluster and of its virtual hosts, each with its remedy.

use super::remedies;
use crate::diagnosis::{Explain, Outage, serving_nodes};
use crate::view::{Advice, Button, Count, Level, Sentence, Url, join_with_and, shorten};
use crate::visit::{ProblemCounts, Visit};
use quorate_client::stats::Backlog;
use quorate_client::v1::{self, Severity};
use quorate_types::mqtt::ClientId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The overview names this many queues. They often share one cause.
const QUEUES_NAMED_MAX: usize = 3;
/// The sentence about dead letters names at most this many queues.
const DEAD_LETTERS_NAMED_MAX: usize = 3;
/// The problems for which [`over_share`] and the [losses](super::losses) have their own rows.
const SHOWN_ELSEWHERE: [&str; 2] = ["SHARE_USED_UP", "SESSIONS_FULL"];

/// The problems that the nodes report, most severe first. Of several with the same code, only the first is listed.
/// `button_for` receives the code of a problem.
pub(super) fn of_cluster(
    status: &v1::StatusResponse,
    button_for: impl Fn(&str) -> Option<Button>,
) -> Vec<Advice> {
    let has = |code: &str| status.problems.iter().any(|problem| problem.code == code);
    // Report only causes. The banner names that of an outage.
    let symptoms = Outage::of(status).map(|outage| outage.symptoms).unwrap_or_default();
    let follows_from_other =
        |code: &str| symptoms.contains(&code) || (code == "NODE_UNREADY" && has("NO_LEADER"));

    let mut problems: Vec<(&v1::Problem, u64)> = Vec::new();
    for problem in status.problems.iter().filter(|problem| {
        !SHOWN_ELSEWHERE.contains(&problem.code.as_str()) && !follows_from_other(&problem.code)
    }) {
        match problems.iter_mut().find(|(first, _)| first.code == problem.code) {
            Some((_, others)) => *others += 1,
            None => problems.push((problem, 0)),
        }
    }
    let advise = |(problem, others): (&v1::Problem, u64)| {
        let level = match problem.severity() {
            Severity::Critical => Level::Bad,
            Severity::Warning => Level::Warning,
            Severity::Notice | Severity::Unspecified => Level::Fine,
        };
        let more = (others > 0).then(|| format!(" {} like this.", others.counted("more problem")));
        let advice = Sentence::from_message(&problem.advice).text(more.unwrap_or_default());
        Advice::new(Sentence::from_message(&problem.text), advice)
            .level(level)
            .button(button_for(&problem.code))
    };

    // The banner or a problem usually shows the next step already.
    let is_shown = |step: &&v1::Step| {
        !symptoms.is_empty() || problems.iter().any(|(problem, _)| problem.advice == step.text)
    };
    let step =
        status.next_step.as_ref().filter(|step| step.action() != v1::step::Action::Wait && !is_shown(step));
    let step = step.map(|step| {
        Advice::new("The nodes need your action.", Sentence::from_message(&step.text))
            .level(Level::Warning)
            .button(button_for(""))
    });

    let shares = over_share(status).into_iter().map(|advice| advice.button(button_for("SHARE_USED_UP")));
    let mut advice = Vec::from_iter(step.into_iter().chain(problems.into_iter().map(advise)).chain(shares));

    advice.sort_by_key(|advice| Reverse(advice.level));
    advice
}

/// The virtual hosts that have used up their share of a node's memory.
fn over_share(status: &v1::StatusResponse) -> Vec<Advice> {
    let mut nodes_by_vhost: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for node in serving_nodes(status) {
        for vhost in &node.vhosts_over_share {
            nodes_by_vhost.entry(vhost).or_default().push(node.id);
        }
    }

    let advise = |(vhost, nodes): (&str, Vec<u64>)| {
        let nodes = format!("{} {}", (nodes.len() as u64).choose("node", "nodes"), join_with_and(nodes));
        let fact =
            format!("The virtual host {} has used up its share of the memory of {nodes}.", shorten(vhost));
        let remedy = format!(
            "Its publishes through {nodes} are refused. Consume or purge its messages, delete queues or bindings, or add memory."
        );
        Advice::new(fact, remedy).level(Level::Bad)
    };
    nodes_by_vhost.into_iter().map(advise).collect()
}

/// The page on which a problem of the cluster can be ended.
fn button_for(visit: &Visit, code: &str) -> Button {
    let groups = visit.sample.status.groups.iter().filter(|group| visit.viewer.sees_vhost(&group.vhost));
    let in_vhost_with = |label: &str, path: &str, has_problem: fn(&v1::Group) -> bool| {
        let vhost =
            groups.clone().find(|group| has_problem(group)).map_or(&visit.vhost, |group| &group.vhost);
        Button::link(label, visit.link(path).with("vhost", vhost))
    };

    match code {
        "SUBSCRIBERS_ABSENT" | "DEVICES_HELD" => {
            in_vhost_with("See the sessions", "/mqtt-sessions", |group| {
                group.holds_devices || !group.absent_subscribers.is_empty()
            })
        }
        "SUBSCRIPTIONS_FORBIDDEN" => {
            in_vhost_with("See the sessions", "/mqtt-sessions", |group| !group.forbidden_sessions.is_empty())
        }
        "DEAD_LETTERS_FULL" | "DEAD_LETTERS_WAITING" | "MESSAGES_WITHHELD" => {
            in_vhost_with("Review the dead letters", "/dead-letters", |group| {
                !group.dead_letters_full.is_empty() || !group.stalls.is_empty()
            })
        }
        "LINK_BACKLOG" => in_vhost_with("Open the links", "/links", |group| !group.paused_links.is_empty()),
        "VHOST_RESTORING" | "VHOST_INCOMPLETE" | "VHOST_CLOSED" => {
            Button::link("See the virtual hosts", visit.link("/virtual-hosts"))
        }
        "LARGEST_BACKLOG" if let Some(url) = largest_backlog(visit) => Button::link("Open it", url),
        _ => Button::link("Check the nodes", visit.link("/nodes")),
    }
}

/// The page of the queue or MQTT session that takes the most disk space, if the viewer may see it.
fn largest_backlog(visit: &Visit) -> Option<Url> {
    let groups = visit.sample.status.groups.iter();
    let backlogs = groups.filter_map(|group| Some((&group.vhost, group.largest_backlog.as_ref()?)));
    let (vhost, backlog) = backlogs.max_by_key(|(_, backlog)| backlog.bytes)?;

    let url = match ClientId::of_queue(&backlog.queue) {
        Some(client) => visit.link_to("/mqtt-session", client.as_str()),
        None => visit.link_to("/queue", &backlog.queue),
    };
    visit.viewer.sees(vhost, &backlog.queue).then(|| url.with("vhost", vhost))
}

/// All problems that the viewer may see, most urgent first, apart from the [losses](super::losses).
pub(super) fn all(visit: &Visit) -> Vec<Advice> {
    let mut problems = of_cluster(&visit.sample.status, |code| Some(button_for(visit, code)));
    let (named, others) = of_queues(visit);
    problems.extend(named);
    problems.extend(dead_letters(visit));
    problems.extend(others);
    let others = visit.sample.vhosts.keys().filter(|name| **name != visit.vhost);
    problems.extend(others.filter_map(|vhost| in_other_vhost(visit, vhost)));
    problems.sort_by_key(|problem| Reverse(problem.level));
    problems
}

/// Names the worst queues that drop no messages, and counts the others.
fn of_queues(visit: &Visit) -> (Vec<Advice>, Option<Advice>) {
    let backlogs = visit.tracked(&visit.vhost).map(|stats| visit.backlog(stats.clone()));
    let (losing, troubled): (Vec<_>, Vec<_>) = backlogs
        .filter(|backlog| backlog.is_behind() || backlog.is_at_risk())
        .partition(|backlog| !backlog.drops.is_empty());
    let named =
        Vec::from_iter(troubled.iter().take(QUEUES_NAMED_MAX).map(|backlog| of_queue(visit, backlog)));

    let total = visit.problem_counts(&visit.vhost).behind + visit.at_risk().count() as u64;
    let others = total.saturating_sub((losing.len() + named.len()) as u64);
    let fact = format!("{} {} attention.", others.counted("more queue"), others.choose("needs", "need"));
    let rest = Advice::new(fact, "The list of queues gives the reason for each.").level(Level::Warning);

    (named, (others > 0).then(|| rest.button(Button::link("See the list", visit.link("/queues")))))
}

pub(super) fn of_queue(visit: &Visit, backlog: &Backlog) -> Advice {
    let name = &backlog.stats.name;
    let button = Button::link("See how to fix it", visit.link_to("/queue", name));
    Advice::new(shorten(name) + &backlog.verdict(visit.now()), remedies::evidence(backlog, visit.now()))
        .level(backlog.level())
        .button(button.about(format!("in {name}")))
}

fn dead_letters(visit: &Visit) -> Option<Advice> {
    let total @ 1.. = visit.problem_counts(&visit.vhost).dead_letters else { return None };
    let counts = visit.tracked(&visit.vhost).map(|stats| (Backlog::dead_letters(stats), &stats.name));
    let mut counts: Vec<_> = counts.filter(|(count, _)| *count > 0).collect();
    counts.sort_by_key(|(count, _)| Reverse(*count));
    counts.truncate(DEAD_LETTERS_NAMED_MAX);
    let mut explanation = Sentence::default();
    for (count, name) in &counts {
        let start = if explanation.is_empty() {
            format!("{} {} in ", count.shortened(), count.choose("is", "are"))
        } else {
            format!(", {} in ", count.shortened())
        };
        explanation = explanation.text(start).name(name);
    }
    let end = match total.saturating_sub(counts.iter().map(|(count, _)| count).sum()) {
        _ if counts.is_empty() => "They are not delivered until you retry them.".to_owned(),
        0 => ".".to_owned(),
        rest => format!(", and {} elsewhere.", rest.shortened()),
    };
    let state = total.choose("message failed and is a dead letter", "messages failed and are dead letters");
    let problem = Advice::new(format!("{} {state}.", total.shortened()), explanation.text(end));
    Some(problem.level(Level::Warning).button(Button::link("Review them", visit.link("/dead-letters"))))
}

fn in_other_vhost(visit: &Visit, vhost: &str) -> Option<Advice> {
    let ProblemCounts { poisoned, behind, dead_letters, .. } = visit.problem_counts(vhost);
    let facts = [
        (
            poisoned,
            format!("{} {} a poison message.", poisoned.counted("queue"), poisoned.choose("has", "have")),
        ),
        (behind, format!("{} {} behind.", behind.counted("queue"), behind.choose("is", "are"))),
        (dead_letters, format!("It has {}.", dead_letters.counted("dead letter"))),
    ];
    let facts: Vec<String> =
        facts.into_iter().filter(|(count, _)| *count > 0).map(|(_, fact)| fact).collect();
    let button = Button::link("Open the virtual host", visit.link("/").with("vhost", vhost)).about(vhost);
    let problem =
        Advice::new(format!("The virtual host {} needs attention.", shorten(vhost)), facts.join(" "));
    (!facts.is_empty()).then(|| problem.level(Level::Warning).button(button))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vhost_over_its_share_has_one_row_for_all_nodes() {
        let node = |id| v1::Node {
            id,
            reachable: true,
            vhosts_over_share: vec!["shop".into()],
            ..Default::default()
        };
        let problem = v1::Problem {
            code: "SHARE_USED_UP".into(),
            text: "virtual host shop".into(),
            ..Default::default()
        };
        let status = v1::StatusResponse {
            nodes: vec![node(1), node(3)],
            problems: vec![problem],
            ..Default::default()
        };

        let facts = Vec::from_iter(of_cluster(&status, |_| None).iter().map(|advice| advice.fact.plain()));

        assert_eq!(facts, ["The virtual host shop has used up its share of the memory of nodes 1 and 3."]);
    }
}
