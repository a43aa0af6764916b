//! The places in which messages are being lost. The overview names them before all other problems, and never folds them away.

use super::problems::of_queue;
use super::topics::discarding;
use crate::view::{Advice, Button, Count, Level, Sentence, Url, shorten};
use crate::visit::Visit;

/// This many queues get a row of their own. One more row lists the others.
const QUEUE_ROWS_MAX: usize = 3;

/// A row names this many queues or virtual hosts.
const NAMED_MAX: usize = 10;

/// The losses that the viewer may see, the worst first.
pub(super) fn all(visit: &Visit) -> Vec<Advice> {
    let mut queues = visit.dropping(&visit.vhost);
    let worst = queues.by_ref().take(QUEUE_ROWS_MAX);
    let mut losses = Vec::from_iter(worst.map(|stats| of_queue(visit, &visit.backlog(stats.clone()))));

    let others =
        Vec::from_iter(queues.map(|stats| (stats.name.as_str(), visit.link_to("/queue", &stats.name))));
    losses.extend(summarize("more queue", &others));
    losses.extend(summarize("other virtual host", &other_vhosts(visit)));
    losses.extend(unrouted(visit));
    losses
}

/// One sentence about the worst loss.
pub(super) fn headline(visit: &Visit) -> Option<Sentence> {
    let start = Sentence::default();

    if let Some(stats) = visit.dropping(&visit.vhost).next() {
        return Some(start.link(&stats.name, visit.link_to("/queue", &stats.name)).text(" drops messages."));
    }
    if let Some((name, url)) = other_vhosts(visit).into_iter().next() {
        return Some(start.text("Messages are dropped in ").link(name, url).text("."));
    }

    let topic = discarding(visit).next()?;
    Some(start.link(&topic.name, visit.link_to("/topic", &topic.name)).text(" discards messages."))
}

/// The other virtual hosts in which queues drop messages, each with its overview.
fn other_vhosts(visit: &Visit) -> Vec<(&str, Url)> {
    let others = visit.sample.vhosts.keys().filter(|name| **name != visit.vhost);
    let dropping = others.filter(|name| visit.dropping(name).next().is_some());

    dropping.map(|name| (name.as_str(), visit.link("/").with("vhost", name))).collect()
}

fn summarize(noun: &str, places: &[(&str, Url)]) -> Option<Advice> {
    let count @ 1.. = places.len() as u64 else { return None };

    let mut names = Sentence::default();
    for (name, url) in places.iter().take(NAMED_MAX) {
        let separator = if names.is_empty() { "" } else { ", " };
        names = names.text(separator).link(name, url.clone());
    }
    let end = if places.len() > NAMED_MAX { ", and others." } else { "." };

    let fact = format!("{} {} messages.", count.counted(noun), count.choose("drops", "drop"));
    Some(Advice::new(fact, names.text(end)).level(Level::Bad))
}

/// Names a topic that has discarded messages in the last minute.
fn unrouted(visit: &Visit) -> Option<Advice> {
    let topic = discarding(visit).next()?;
    let fact = format!("{} discards messages.", shorten(&topic.name));
    let explanation = format!(
        "No binding matches them, and it does not retain them: {} so far.",
        topic.unrouted.shortened()
    );

    let button = Button::link("See their keys", visit.link_to("/topic", &topic.name));
    Some(Advice::new(fact, explanation).level(Level::Warning).button(button))
}
