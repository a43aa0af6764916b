//! The places in which messages are being lost. The overview names them before all other problems, and never folds them away.

use super::problems::of_queue;
use super::topics::discarding;
use crate::view::{Advice, Count, Level, Sentence, Url};
use crate::visit::Visit;
use quorate_types::mqtt::ClientId;

/// This many queues get a row of their own. One more row lists the others.
const QUEUE_ROWS_MAX: usize = 3;

/// A row names this many places.
const NAMED_MAX: usize = 10;

/// A queue, a topic, an MQTT session or a virtual host, and its page.
struct Place {
    name: String,
    url: Url,
}

/// The losses that the viewer may see, the worst first.
pub(super) fn all(visit: &Visit) -> Vec<Advice> {
    let worst = visit.dropping(&visit.vhost).take(QUEUE_ROWS_MAX);
    let mut losses = Vec::from_iter(worst.map(|stats| of_queue(visit, &visit.backlog(stats.clone()))));

    let other_queues = Vec::from_iter(queues(visit).skip(QUEUE_ROWS_MAX));
    losses.extend(summarize("more queue", &other_queues, ""));
    losses.extend(summarize(
        "MQTT session",
        &full_sessions(visit),
        " Delete a session if its device is retired, or raise its length limit with a policy.",
    ));
    losses.extend(summarize("other virtual host", &other_vhosts(visit), ""));

    let unrouted =
        summarize("topic", &topics(visit), " No binding matches them. A topic's page lists their keys.");
    losses.extend(unrouted.map(|advice| advice.level(Level::Warning)));
    losses
}

/// One sentence about the worst loss.
pub(super) fn headline(visit: &Visit) -> Option<Sentence> {
    let worst = visit.dropping(&visit.vhost).next();
    let verb = worst.map_or("drops", |stats| visit.backlog(stats.clone()).verb_for_drops());
    let candidates = [
        ("", queues(visit).next(), &*format!(" {verb} messages.")),
        ("The MQTT session ", full_sessions(visit).into_iter().next(), " drops messages."),
        ("Messages are dropped in ", other_vhosts(visit).into_iter().next(), "."),
        ("", topics(visit).into_iter().next(), " discards messages."),
    ];

    candidates.into_iter().find_map(|(start, place, end)| {
        place.map(|place| Sentence::from(start).link(&place.name, place.url).text(end))
    })
}

fn queues(visit: &Visit) -> impl Iterator<Item = Place> {
    let dropping = visit.dropping(&visit.vhost);

    dropping.map(|stats| Place { name: stats.name.clone(), url: visit.link_to("/queue", &stats.name) })
}

fn topics(visit: &Visit) -> Vec<Place> {
    let topics = discarding(visit, &visit.vhost);

    topics
        .map(|topic| Place { name: topic.name.clone(), url: visit.link_to("/topic", &topic.name) })
        .collect()
}

/// The sessions of all virtual hosts that miss new messages.
fn full_sessions(visit: &Visit) -> Vec<Place> {
    let mut places = Vec::new();

    for group in &visit.sample.status.groups {
        let visible = group.full_sessions.iter().filter(|queue| visit.viewer.sees(&group.vhost, queue));

        for client in visible.filter_map(|queue| ClientId::of_queue(queue)) {
            let url = visit.link_to("/mqtt-session", client.as_str()).with("vhost", &group.vhost);
            places.push(Place { name: client.into(), url });
        }
    }
    places
}

/// The other virtual hosts in which queues or topics drop messages.
fn other_vhosts(visit: &Visit) -> Vec<Place> {
    let others = visit.sample.vhosts.keys().filter(|name| **name != visit.vhost);
    let losing = others
        .filter(|name| visit.dropping(name).next().is_some() || discarding(visit, name).next().is_some());

    losing.map(|name| Place { name: name.clone(), url: visit.link("/").with("vhost", name) }).collect()
}

fn summarize(noun: &str, places: &[Place], remedy: &str) -> Option<Advice> {
    let count @ 1.. = places.len() as u64 else { return None };

    let mut names = Sentence::default();
    for Place { name, url } in places.iter().take(NAMED_MAX) {
        let separator = if names.is_empty() { "" } else { ", " };
        names = names.text(separator).link(name, url.clone());
    }
    let end = if places.len() > NAMED_MAX { ", and others." } else { "." };

    let fact = format!("{} {} messages.", count.counted(noun), count.choose("drops", "drop"));
    Some(Advice::new(fact, names.text(end).text(remedy)).level(Level::Bad))
}
