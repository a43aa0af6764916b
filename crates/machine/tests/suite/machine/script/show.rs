//! Formats replies, effects and state as the output lines of the golden scenarios.

use super::{annotations, number_option};
use crate::common::Driver;
use quorate_machine::{
    Answer, Appended, Applied, BlockSlice, ConsumerMode, Death, Deletion, Effect, EventKind, LeaseRun,
    Machine, MessageCounters, MessageRef, OpError, PeekStates, PeekedRun, PeekedState, Place, Reply, Scan,
    System, VhostState,
};
use quorate_types::{FailureText, NodeId, QueueName, TopicName};
use std::fmt::Display;

/// Ids of the nodes whose consumers `show` lists.
const NODES: std::ops::Range<u64> = 1..6;

/// One line per reply, followed by one line per effect.
pub(super) fn applied(applied: &Applied) -> Vec<String> {
    applied.replies.iter().map(reply).chain(applied.effects.iter().map(effect)).collect()
}

fn reply(reply: &Reply) -> String {
    match reply {
        Ok(
            Answer::Done
            | Answer::Created { is_new: true }
            | Answer::Configured(Deletion { messages: 0, .. }),
        ) => "done".to_owned(),
        Ok(Answer::SessionOpened { session }) => format!("session {session}"),
        Ok(Answer::ProducerOpened { session, epoch, last_sequence }) => {
            format!("producer in session {session}: epoch {epoch} last sequence {last_sequence}")
        }
        Ok(Answer::Published { outcomes, .. }) => {
            let each = |o: &Result<Appended, OpError>| match o {
                Ok(appended) => published(appended),
                Err(error) => refused(error),
            };
            join(outcomes.iter().map(each), " / ")
        }
        Ok(Answer::Committed { appended, .. }) => {
            join(std::iter::once("committed".to_owned()).chain(appended.iter().map(published)), " / ")
        }
        Ok(Answer::Settled { results }) => {
            let results = results.iter().map(|r| format!("settled {} stale {}", r.settled, r.stale));
            join(results, ", ")
        }
        Ok(Answer::Configured(Deletion { messages, bytes })) => {
            format!("deletes {messages} messages, {bytes} bytes")
        }
        Ok(Answer::Created { is_new: false }) => "already exists".to_owned(),
        Ok(Answer::Pulled { run: Some(pulled), remaining }) => {
            format!("pulled {}, {remaining} remain", run(pulled))
        }
        Ok(Answer::Pulled { run: None, .. }) => "nothing to pull".to_owned(),
        Ok(Answer::Resumed { kept }) => format!("kept {kept}"),
        Ok(Answer::Connected { is_resumed, .. }) => format!("connected, resumed: {is_resumed}"),
        Ok(Answer::Purged { messages }) => format!("purged {messages}"),
        Ok(Answer::Cancelled { queues }) => format!("cancelled in {queues} queues"),
        Ok(Answer::VhostCreated { id, group, revision }) => {
            format!("virtual host {id}: group {group} revision {revision}")
        }
        Ok(Answer::DeadLetters { messages, remaining }) => {
            let more =
                remaining.map(|left| format!(", remaining {}-{}", left.first, left.last)).unwrap_or_default();
            format!("{messages} dead letters{more}")
        }
        Ok(Answer::Restored { next, hash }) => format!("restored, next step {next}, hash {hash}"),
        Err(error) => refused(error),
    }
}

pub(super) fn refused(error: &OpError) -> String {
    format!("refused {}: {error}", error.reason())
}

fn published(appended: &Appended) -> String {
    let duplicate = appended.duplicate_of.map(|log_id| format!(" (duplicate of entry {})", log_id.index));
    let (offsets, routed) = (span(appended.first_offset, u64::from(appended.count)), appended.routed);
    let discarded = appended.discarded.iter().map(|d| span(d.first.into(), d.count.into()));
    let discarded = if appended.discarded.is_empty() {
        String::new()
    } else {
        format!(", discarded {}", join(discarded, " "))
    };
    format!("published {offsets} routed {routed}{}{discarded}", duplicate.unwrap_or_default())
}

fn effect(effect: &Effect) -> String {
    match effect {
        Effect::Deliver(d) => {
            format!("deliver {} on node {}: {}", d.consumer, d.node, join(d.runs.iter().map(run), ", "))
        }
        Effect::CloseConsumer { node, consumer, refusal } => {
            format!("close {consumer} on node {node}: {}: {refusal}", refusal.reason())
        }
        Effect::DropBlock { index } => format!("drop block {index}"),
        Effect::PlacementChanged => "placement changed".to_owned(),
        Effect::RecordAck { node, consumer } => format!("record ack of {consumer} on node {node}"),
        Effect::RequestFlush { node, consumer } => format!("request flush of {consumer} on node {node}"),
    }
}

/// Formats a lease as its positions, its topic id and offsets, and its attempt.
fn run(run: &LeaseRun) -> String {
    let (positions, offsets) = (span(run.position, run.count), span(run.offset, run.count));
    format!("{positions} (topic {} {offsets}) attempt {}", run.topic, run.attempt)
}

fn span(first: u64, count: u64) -> String {
    match count {
        1 => first.to_string(),
        _ => format!("{first}-{}", first + count - 1),
    }
}

fn join<T: Display>(parts: impl IntoIterator<Item = T>, by: &str) -> String {
    parts.into_iter().map(|p| p.to_string()).collect::<Vec<_>>().join(by)
}

/// The output of `show`: a summary of the whole state.
pub(super) fn state(driver: &Driver) -> Vec<String> {
    let machine = &driver.machine;
    let mut lines = Vec::new();
    machine.vhost().into_iter().for_each(|s| vhost(s, &mut lines));
    machine.system().into_iter().for_each(|s| system(s, &mut lines));
    lines.extend(
        machine
            .node_sessions()
            .iter()
            .map(|s| format!("session {}: node {} boot {}", s.session, s.node, s.boot)),
    );
    lines.extend(machine.producers().map(|p| {
        let idle_ms = machine.now().get() - p.last_active.get();
        format!(
            "producer {}: session {} epoch {} last sequence {} idle for {idle_ms} of {} ms",
            p.name,
            p.session,
            p.epoch,
            p.last_sequence,
            p.timeout.as_millis()
        )
    }));
    if machine.vhost().is_some() {
        lines.push(format!("blocks: {}", join(machine.live_blocks(), " ")));
        let waste = machine.vhost().map_or(0, VhostState::compactable_bytes);
        lines.extend((waste > 0).then(|| format!("compaction would free {waste} bytes")));
        lines.push(due(machine));
    }
    lines
}

fn due(machine: &Machine) -> String {
    match machine.next_due().map(|at| at.get().checked_sub(machine.now().get())) {
        None => "due: never".to_owned(),
        Some(None | Some(0)) => "due: now".to_owned(),
        Some(Some(ms)) => format!("due: in {ms} ms"),
    }
}

fn vhost(vhost: &VhostState, lines: &mut Vec<String>) {
    lines.extend(vhost.is_closed().then(|| "closed".to_owned()));
    for topic in vhost.topics() {
        let (first, next, messages, unrouted) =
            (topic.first_offset, topic.next_offset, topic.messages, topic.unrouted);
        lines.push(format!(
            "topic {}: first {first} next {next} stored {messages} unrouted {unrouted}",
            topic.name
        ));
        lines.extend(annotations::lines(vhost.topic_declaration(topic.name.as_str())));
        if topic.keys > 0 {
            lines.push(format!("  compacted: {} keys, {} bytes", topic.keys, topic.newest_bytes));
        }
        if topic.message_ids > 0 {
            lines.push(format!("  message ids: {}", topic.message_ids));
        }
        lines.extend(topic.bindings.iter().map(|b| format!("  {} -> {}", b.selector, b.queue)));
        lines.extend(topic.topic_bindings.iter().map(|b| format!("  {} -> topic {}", b.selector, b.to)));
        lines.extend(topic.config.alternate_topic.iter().map(|to| format!("  alternate topic {to}")));
    }
    for queue in vhost.queues() {
        let oldest = queue.oldest_unsettled.map_or("none".to_owned(), |p| p.to_string());
        lines.push(format!(
            "queue {}: {} oldest {oldest}",
            queue.stats.name,
            format_counters(&queue.stats.counters)
        ));
        lines.extend(annotations::lines(vhost.queue_declaration(queue.stats.name.as_str())));
        if let Some(pause) = &queue.stats.pause {
            let user = pause.user.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
            lines.push(format!("  paused{user} at {}", pause.at.get()));
        }
        if queue.stats.dead_letters.is_full {
            lines.push("  dead letters are full".to_owned());
        }
        if let Some(bytes) = queue.stats.backlog_bytes {
            lines.push(format!("  backlog {bytes} bytes"));
        }
        for at in &queue.backfills {
            lines.push(format!("  backfill of {} from {} to {}", at.topic, at.offset, at.next_offset));
        }
        if let Some(active) = queue.active {
            let line = vhost.consumers_of_queue(&queue.stats.name).into_iter().map(|c| c.consumer);
            lines.push(format!("  active {active} of {}", join(line, " ")));
        }
    }
    if let Some(scan) = vhost.scans(None, 1).pop() {
        let Scan { topic, queue, version, from, to, selectors } = scan;
        let selectors = join(selectors, " ");
        lines.push(format!(
            "scan: topic {topic} for queue {queue} from {from} to {to}, version {version}: {selectors}"
        ));
    }
    for view in NODES.flat_map(|n| vhost.consumers_on_node(NodeId::new(n))) {
        let (id, name, held, credit) = (view.consumer, view.queue_name, view.outstanding, view.credit);
        lines.push(match view.mode {
            ConsumerMode::Normal => format!("consumer {id} of {name}: holds {held} of {credit}"),
            ConsumerMode::Exclusive => format!("exclusive consumer {id} of {name}: holds {held} of {credit}"),
            ConsumerMode::Mover => format!("mover {id} of {name}: holds {held} of {credit}"),
            ConsumerMode::Link => format!("link {id} of {name}: holds {held} of {credit}"),
            ConsumerMode::Passive | ConsumerMode::PassiveLink => {
                format!("passive consumer {id} of {name}: holds {held}")
            }
        });
        lines.extend(vhost.leases_of(id).iter().map(|lease| format!("  {}", run(lease))));
    }
}

/// The output of `blocks`: for each block of a topic, its offsets, its location in the log, its origin and why it was
/// dead-lettered.
pub(super) fn blocks(vhost: &VhostState, name: &TopicName) -> Vec<String> {
    let topic = vhost.topic(name).unwrap();
    let slices = vhost.locate(topic.id, topic.first_offset, topic.next_offset);
    let line = |slice: &BlockSlice| {
        let (offsets, at) = (span(slice.offset, u64::from(slice.count)), slice.timestamp.get());
        let location = format!("entry {} byte {}", slice.index, slice.start);
        let origin = slice.provenance.as_ref().map_or("published here".to_owned(), |from| {
            let (origin_offsets, stored) = (span(from.offset, u64::from(slice.count)), from.stored.get());
            let death = |(nth, death): (usize, &Death)| {
                let (by, reason, attempts) = (&death.queue, death.reason.code(), death.attempts);
                let times = if death.count > 1 { format!(" {} times", death.count) } else { String::new() };
                let before = if nth > 0 { ", earlier" } else { "" };
                format!(
                    "{before} by {by} {reason} attempts {attempts}{times}{}",
                    failure_suffix(death.failure.as_ref())
                )
            };
            let death: String = from.deaths.iter().enumerate().map(death).collect();
            format!("{} {origin_offsets}{death} stored {stored}", from.topic)
        });
        format!("{offsets} at {at} ({location}): {origin}")
    };
    slices.iter().map(line).collect()
}

/// The output of `peek`: the messages of a queue, and the position of the next page.
pub(super) fn peek(vhost: &VhostState, name: &QueueName, options: &[&str]) -> Vec<String> {
    let has = |state| options.contains(&state);
    let states =
        PeekStates { ready: has("ready"), leased: has("leased"), delayed: has("delayed"), dead: has("dead") };
    let none = PeekStates { ready: false, leased: false, delayed: false, dead: false };
    let states = if states == none { PeekStates::ALL } else { states };
    let (from, limit) =
        (number_option(options, "from").unwrap_or(0), number_option(options, "limit").unwrap_or(u64::MAX));
    match vhost.peek(name, from, limit, states) {
        Err(error) => vec![refused(&error)],
        Ok(found) => {
            let more = found.next.map(|next| format!("more from {next}"));
            found.runs.iter().map(peeked).chain(more).collect()
        }
    }
}

fn peeked(run: &PeekedRun) -> String {
    let (positions, offsets) = (span(run.position, run.count), span(run.offset, run.count));
    let state = match run.state {
        PeekedState::Ready => "ready".to_owned(),
        PeekedState::Leased { consumer, node, until } => {
            let node = node.map_or("none".to_owned(), |node| node.to_string());
            let until = until.map_or("it is settled".to_owned(), |until| until.get().to_string());
            format!("leased to {consumer} on node {node} until {until}")
        }
        PeekedState::Delayed { until } => format!("delayed until {}", until.get()),
        PeekedState::Dead { reason, dead_lettered_at, until } => {
            let outlook =
                until.map_or("on its way".to_owned(), |until| format!("kept until {}", until.get()));
            format!("dead since {}: {}, {outlook}", dead_lettered_at.get(), reason.code())
        }
    };
    let failure = failure_suffix(run.failure.as_ref());

    format!("{positions} ({} {offsets}) attempts {}: {state}{failure}", run.topic_name, run.attempts)
}

fn failure_suffix(failure: Option<&FailureText>) -> String {
    failure.map(|failure| format!(" ({failure})")).unwrap_or_default()
}

/// The output of `trace`: the events of a message in one topic, and then its state in each queue.
pub(super) fn trace(driver: &Driver, name: &TopicName, offset: u64) -> Vec<String> {
    let message = MessageRef { topic: driver.state().topic(name).unwrap().id, offset };
    let events =
        driver.events.iter().filter(|event| (event.first..event.first.after(event.count)).contains(&message));

    let past = events.map(|event| {
        let place = match &event.place {
            Place::Topic(_, name) => name.as_str(),
            Place::Queue(_, name) => name.as_str(),
        };
        let kind = match &event.kind {
            EventKind::Published { .. } => "published".to_owned(),
            EventKind::Forwarded(to) => format!("received at {}", to.offset + offset - event.first.offset),
            EventKind::Requeued(_) => "requeued".to_owned(),
            EventKind::Died(cause, _) => format!("died: {}", cause.code()),
            EventKind::Removed(cause, _) => cause.code().to_owned(),
            other => format!("{other:?}").to_lowercase(),
        };

        let attempt = event.kind.attempt();
        let by = attempt.consumer.map(|consumer| format!(" in attempt {} of {consumer}", attempt.number));
        format!("{place}: {kind}{}", by.unwrap_or_default())
    });

    let present = driver.state().trace(message).into_iter().map(|route| {
        let backfill = route.awaits_backfill.then(|| "awaits backfill".to_owned());
        format!(
            "{} now: {}",
            route.queue,
            join(route.occurrences.iter().map(peeked).chain(backfill), " and ")
        )
    });
    past.chain(present).collect()
}

/// Formats `routed` and all other counters that are not 0.
fn format_counters(all: &MessageCounters) -> String {
    let counters = [
        ("routed", all.routed),
        ("ready", all.ready),
        ("leased", all.leased),
        ("delayed", all.delayed),
        ("dead", all.dead),
        ("acked", all.acked),
        ("expired", all.expired),
        ("dead-lettered", all.dead_lettered),
        ("dropped", all.dropped),
        ("purged", all.purged),
        ("redelivered", all.redelivered),
    ];
    let counters = counters.iter().enumerate().filter(|(i, (_, n))| *i == 0 || *n > 0);
    join(counters.map(|(_, (name, n))| format!("{name} {n}")), " ")
}

fn system(system: &System, lines: &mut Vec<String>) {
    lines.extend(
        system
            .nodes()
            .iter()
            .map(|n| format!("node {}/{:x} at {}", n.node, n.incarnation.get(), n.peer_address)),
    );
    for vhost in system.vhosts() {
        lines.push(format!(
            "virtual host {} {}: group {} revision {}",
            vhost.id, vhost.name, vhost.group, vhost.revision
        ));
    }
    for placement in system.groups() {
        let (nodes, voters) = (join(placement.nodes, " "), join(placement.initial_voters, " "));
        lines.push(format!("group {}: nodes {nodes}, initial voters {voters}", placement.group));
    }
}
