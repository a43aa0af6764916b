//! Purges the ready and delayed messages of a queue. Messages that arrive after the dialog was shown are kept.

use super::dialog::Dialog;
use super::{Done, queue_to_change, require_typed_name};
use crate::diagnosis::describe_retention;
use crate::view::{Count, shorten};
use crate::visit::{Failure, Visit};
use futures::future::join_all;
use quorate_client::{PeekOptions, Start, v1};
use std::collections::BTreeSet;

/// The dialog checks the retention of this many topics. It does not promise that messages of further topics can be restored.
const TOPICS_CHECKED_MAX: usize = 100;

/// Whether a seek can bring the purged messages back. The text says why.
#[derive(Debug, PartialEq, Eq)]
enum Undo {
    Possible(String),
    Impossible(String),
}

pub(super) async fn dialog(visit: &Visit) -> Result<Dialog, Failure> {
    let queue = queue_to_change(visit).await?;
    let name = visit.name();
    let counters = queue.counters();
    let count = counters.ready + counters.delayed;
    let leased = counters.leased;

    let oldest_ms = oldest_waiting_ms(visit).await.or(queue.oldest_stored_ms).filter(|_| count > 0);
    let oldest = visit.oldest_from(oldest_ms);
    let held = if leased == 0 {
        String::new()
    } else {
        format!("the {} that consumers hold, and ", leased.counted_exactly("message"))
    };
    let dead = match counters.dead {
        0 => String::new(),
        // The messages of a delayed exchange count as dead letters from when they are due until they are routed.
        dead if queue.settings().queue_type().is_internal() => {
            format!("the {} that {} due, and ", dead.counted_exactly("message"), dead.choose("is", "are"))
        }
        dead => format!("its {}, and ", dead.counted_exactly("dead letter")),
    };
    let consequence = format!("{} will never process them. Other queues keep their copies.", shorten(name));
    let mut dialog = Dialog::of_queue(visit, "Purge")
        .asking(format!("Delete {} from {}?", count.counted_exactly("message"), shorten(name)), consequence)
        .fact("Deleted", format!("all ready and delayed messages: {} now{oldest}", count.grouped()))
        .fact("Kept", format!("{held}{dead}every message that arrives from now on"))
        .dangerous(visit, "name of the queue", format!("Delete {}", count.counted_exactly("message")));

    if !queue.backfills.is_empty() {
        dialog = dialog
            .fact("Still to come", "It is still catching up with a topic, so more old messages will arrive.");
    }
    let age_ms = visit.now().0.saturating_sub(oldest_ms.unwrap_or(u64::MAX));
    let mut undo_time_ms = None;
    dialog = match undo(&bound_topics(visit, &queue).await, age_ms) {
        Undo::Impossible(why) => dialog.fact("Undo", format!("This cannot be undone: {why}.")),
        Undo::Possible(how) => {
            undo_time_ms = queue.oldest_stored_ms;
            let how = how + &beyond_replay(visit).await;
            let text = format!(
                "Seek to the time of the oldest message. {how}. The seek also repeats later messages that were acknowledged."
            );
            dialog.fact("Undo", text)
        }
    };

    // The purge stops at the current end position, so messages that arrive later are kept.
    let end = queue.next_position;
    // The target omits the dialog's other query parameters, so that a crafted link cannot choose the time of the undo.
    dialog.target = visit
        .link_to("/actions/purge", name)
        .with("counted", count)
        .with("held", leased)
        .with("returned", counters.redelivered)
        .with("before", end)
        .with("undo", undo_time_ms.map(|ms| ms.to_string()).unwrap_or_default());
    Ok(dialog.command(visit.command("queue purge", name).option("before-position", end).flag("yes", true)))
}

pub(super) async fn purge(visit: &Visit) -> Result<Done, Failure> {
    require_typed_name(visit)?;
    let name = visit.name();
    let end = visit.params.number("before").ok_or(Failure::Unconfirmed)?;

    let queue = visit.client.describe_queue(name).await?;
    let counters = queue.counters();
    let shown = |name| visit.params.number::<u64>(name).unwrap_or_default();
    let has_lost_holder = counters.leased < shown("held") && counters.redelivered > shown("returned");
    if has_lost_holder || waiting_before(&queue, end) > shown("counted") {
        return Err(Failure::invalid(
            "nothing was changed: consumers have returned messages that were not counted. Check the new number",
        ));
    }

    let count = visit.client.purge_queue_before(name, end).await?;

    let text = format!(
        "{} {} deleted from {}.",
        count.counted_exactly("message"),
        count.choose("was", "were"),
        shorten(name)
    );
    let mut done = Done::new(visit.link_to("/queue", name), text);
    if let Some(time_ms) = visit.params.number::<u64>("undo") {
        done.notice.undo =
            visit.link_to("/actions/seek", name).with("to", format!("time:{time_ms}")).to_string();
    }
    Ok(done)
}

/// Warns of messages that no bound topic has, for example because they were sent to the name of the queue.
async fn beyond_replay(visit: &Visit) -> String {
    match visit.client.preview_seek(visit.name(), Start::Earliest).await {
        Ok(0) => String::new(),
        Ok(count) => format!(". Only some can be restored: up to {} are deleted for good", count.grouped()),
        Err(_) => ". Only some can be restored, if any".to_owned(),
    }
}

/// Counts the ready and delayed messages before the position `end`.
///
/// The result is a lower bound, because it assumes that all later messages are still ready or delayed.
fn waiting_before(queue: &v1::Queue, end: u64) -> u64 {
    let counters = queue.counters();
    let later = queue.next_position.saturating_sub(end);

    (counters.ready + counters.delayed).saturating_sub(later)
}

/// When the first ready or delayed message was stored. `None` without such a message, or if the messages cannot be peeked,
/// for example for lack of permission.
async fn oldest_waiting_ms(visit: &Visit) -> Option<u64> {
    let options = PeekOptions {
        limit: 1,
        states: vec![v1::PeekState::Ready, v1::PeekState::Delayed],
        ..Default::default()
    };
    let page = visit.client.peek(visit.name(), options).await.ok()?;

    page.messages.first().map(|first| first.stored.timestamp.get())
}

/// The topics that a queue is bound to, each with its description. The description is `None` if the viewer may
/// not see it, if the call fails, and after the first [`TOPICS_CHECKED_MAX`] topics.
pub(super) async fn bound_topics(visit: &Visit, queue: &v1::Queue) -> Vec<(String, Option<v1::Topic>)> {
    let names: BTreeSet<String> = queue.bindings.iter().map(|binding| binding.topic.clone()).collect();
    let describe = async |(index, name): (usize, String)| {
        let details =
            if index < TOPICS_CHECKED_MAX { visit.client.describe_topic(&name).await.ok() } else { None };
        (name, details.and_then(|details| details.topic))
    };
    join_all(names.into_iter().enumerate().map(describe)).await
}

/// Decides from the retention of the bound topics whether a purge can be undone.
/// `age_ms` is the age of the oldest message that would be purged.
fn undo(topics: &[(String, Option<v1::Topic>)], age_ms: u64) -> Undo {
    let (mut retaining, mut losses) = (Vec::new(), Vec::new());
    for (name, topic) in topics {
        let name = shorten(name);
        let Some(topic) = topic else {
            losses.push(format!("it is not known whether {name} retains messages"));
            continue;
        };
        let config = topic.config();
        let retention = format!("{name} {}", describe_retention(&config));
        match (config.retention_age, config.retention_bytes) {
            (None, None) => losses.push(retention),
            // Unsettled messages are kept beyond both limits, but only until they are purged.
            (age_max, bytes_max)
                if age_max.is_some_and(|max| max.as_millis() <= age_ms.into())
                    || bytes_max.is_some_and(|max| max < topic.bytes) =>
            {
                retaining.push(retention + ", so the oldest cannot be restored")
            }
            _ => retaining.push(retention),
        }
    }
    match (retaining.first(), losses.first()) {
        (None, None) => Undo::Impossible("the queue is not bound to a topic".to_owned()),
        (None, Some(loss)) => Undo::Impossible(loss.clone()),
        (Some(_), Some(loss)) => Undo::Possible(format!("Only some can be restored: {loss}")),
        (Some(_), None) => Undo::Possible(retaining.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_topology::Declaration;
    use quorate_topology::Settings;

    fn topic(name: &str, retention_ms: Option<u64>) -> (String, Option<v1::Topic>) {
        let declaration =
            Some((&Declaration::new(&Settings::new().with("retention-age", retention_ms))).into());
        (name.to_owned(), Some(v1::Topic { declaration, ..Default::default() }))
    }

    #[test]
    fn returned_messages_count_as_waiting_and_new_ones_do_not() {
        let queue = |ready, next_position| {
            let counters = Some(v1::QueueCounters { ready, ..Default::default() });
            let stats = Some(v1::QueueStats { counters, ..Default::default() });
            v1::Queue { stats, next_position, ..Default::default() }
        };
        // The dialog has shown no ready and 57 leased messages.
        assert_eq!(waiting_before(&queue(10, 67), 57), 0);
        assert_eq!(waiting_before(&queue(67, 67), 57), 57);
    }

    #[test]
    fn way_back_is_promised_only_for_retained_messages() {
        let possible = |text: &str| Undo::Possible(text.to_owned());
        let (orders, clicks) = (topic("orders", Some(60_000)), topic("clicks", None));
        assert_eq!(undo(std::slice::from_ref(&orders), 1_000), possible("orders retains messages for 1m"));
        let too_old = possible("orders retains messages for 1m, so the oldest cannot be restored");
        assert_eq!(undo(std::slice::from_ref(&orders), 90_000), too_old);
        let declaration = Some((&Declaration::new(&Settings::new().retention_bytes(1_000))).into());
        let too_large =
            ("logs".to_owned(), Some(v1::Topic { declaration, bytes: 5_000, ..Default::default() }));
        assert_eq!(
            undo(&[too_large], 0),
            possible("logs retains the newest 1 kB of messages, so the oldest cannot be restored")
        );
        assert!(matches!(undo(std::slice::from_ref(&clicks), 0), Undo::Impossible(_)));
        assert!(matches!(undo(&[("hidden".to_owned(), None)], 0), Undo::Impossible(_)));
        assert!(matches!(undo(&[orders, clicks], 0), Undo::Possible(text) if text.starts_with("Only some")));
    }
}
