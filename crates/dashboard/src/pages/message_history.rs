//! The history of one message in all queues, and in the dead-letter topics to which it was moved.

use super::message_row::added_header;
use crate::view::{Button, Count, Level, Sentence, join_with_and, shorten};
use crate::visit::{Failure, Selection, Visit};
use quorate_client::v1::{self, FinishOutcome, TraceOutcome};
use quorate_client::{ClientNames, MessageTrace, PeekedState, StoredMessage, TraceRoute};
use quorate_types::HIDDEN_NAME;
use quorate_types::Permission::Configure;

/// The history follows at most this many moves to dead-letter topics. The last event links to the next topic.
const HOPS_MAX: usize = 4;
/// A topic can have thousands of queues. The history keeps the most urgent events.
const EVENTS_MAX: usize = 50;

/// One line of the history.
pub(super) struct Event {
    /// `None` for the current state.
    pub(super) at_ms: Option<u64>,
    pub(super) time: String,
    pub(super) level: Level,
    pub(super) text: Sentence,
    pub(super) note: String,
}

/// The events of a message, and the answer that follows from them.
pub(super) struct MessageHistory<'a> {
    visit: &'a Visit,
    shard: u32,
    client_names: ClientNames,
    /// `None` if it is no longer retained.
    pub(super) message: Option<StoredMessage>,
    /// Oldest first.
    pub(super) events: Vec<Event>,
    /// The start of the node's record of settlements, if the message may be older.
    pub(super) known_since: Option<u64>,
    /// Retry and discard, if it is a dead letter.
    pub(super) buttons: Vec<Button>,
    pub(super) is_unsettled: bool,
    /// The queues that have acknowledged it.
    acked_by: Vec<String>,
    /// Whether the queue in which the message had failed has acknowledged it after a retry from a dead-letter
    /// topic.
    is_repaired: bool,
    /// The most urgent fact, with its rank.
    answer: Option<(Rank, String)>,
}

/// The move of a message to a dead-letter topic.
struct Hop {
    topic: String,
    offset: u64,
    /// The queue in which the message failed.
    origin: String,
}

/// Which fact becomes the answer of the page, if several apply. The last is the most urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// It left a queue without an ack.
    Removed,
    /// It was moved to a dead-letter topic.
    Moved,
    Unsettled,
    DeadLetter,
}

impl<'a> MessageHistory<'a> {
    pub(super) async fn load(
        visit: &'a Visit,
        topic: &str,
        shard: u32,
        offset: u64,
    ) -> Result<Self, Failure> {
        let client = visit.shard_client();
        let trace = client.trace(topic, offset, true).await?;
        let (message, since) = (trace.message.clone(), trace.history_since.get());
        // Zero means that the record is complete.
        let known_since =
            Some(since).filter(|since| message.as_ref().map_or(0, |stored| stored.timestamp.get()) < *since);
        let (events, buttons, acked_by) = Default::default();
        let mut history = Self {
            visit,
            shard,
            message,
            events,
            known_since,
            buttons,
            client_names: ClientNames::default(),
            is_unsettled: false,
            acked_by,
            is_repaired: false,
            answer: None,
        };
        history.client_names.look_up_trace(&client, &trace, shard).await;
        history.add_arrival(topic, offset);
        let mut hops = history.add(&trace, None);
        for _ in 0..HOPS_MAX {
            let Some(Hop { topic, offset, origin }) = hops.pop() else { break };
            // The viewer may lack the permission for the dead-letter topic. The history then ends with the link to it.
            if let Ok(trace) = client.trace(&topic, offset, false).await {
                history.client_names.look_up_trace(&client, &trace, shard).await;
                hops.extend(history.add(&trace, Some(&origin)));
            }
        }
        if history.events.len() > EVENTS_MAX {
            history.events[1..].sort_by_key(|event| (std::cmp::Reverse(event.level), event.at_ms));
            history.events.truncate(EVENTS_MAX);
        }
        history.events.sort_by_key(|event| event.at_ms.unwrap_or(u64::MAX));
        Ok(history)
    }

    /// The answer and the evidence.
    pub(super) fn verdict(&self) -> (String, String) {
        let acked = match self.acked_by.len() {
            0 => String::new(),
            1..=3 => format!("{} acknowledged it.", join_with_and(&self.acked_by)),
            count => format!("{} acknowledged it.", (count as u64).counted("queue")),
        };
        let (answer, evidence) = match (&self.answer, self.known_since) {
            (Some((Rank::Moved, moved)), _) if self.is_repaired => (acked.as_str(), moved.as_str()),
            (Some((Rank::Removed, removed)), _) if !acked.is_empty() => (acked.as_str(), removed.as_str()),
            (Some((Rank::DeadLetter, answer)), _) => {
                return (
                    answer.clone(),
                    format!("{acked} A retry sends it only to the queue where it failed."),
                );
            }
            (Some((_, answer)), _) => (answer.as_str(), acked.as_str()),
            (None, _) if !acked.is_empty() => {
                (acked.as_str(), "No queue of this topic still has to process it.")
            }
            (None, Some(_)) => {
                ("No queue of this topic has it any more.", "This node has no record of how it was settled.")
            }
            (None, None) => (
                "No queue of this topic received it.",
                "No binding to a queue matched it. The topic may have forwarded it to other topics.",
            ),
        };
        (answer.to_owned(), evidence.to_owned())
    }

    fn add_arrival(&mut self, topic: &str, offset: u64) {
        let message = self.message.as_ref().map(|stored| &stored.message);
        let source = |kind: &str, verb: &str| {
            let header = |name| added_header(message?, &format!("{kind}-{name}"));
            let (topic, offset) = (header("topic")?, header("offset")?.parse().ok()?);
            let label = if topic == HIDDEN_NAME { topic.to_owned() } else { format!("{topic}@{offset}") };
            Some(
                Sentence::from(verb)
                    .link(&label, self.visit.link_to_message(topic, self.shard, offset))
                    .text(" to "),
            )
        };
        let start =
            source("dead-letter", "Dead-lettered from ").or_else(|| source("origin", "Forwarded from "));
        let text = start.unwrap_or_else(|| "Published to ".into()).name(topic);
        let at_ms = self.message.as_ref().map(|stored| stored.timestamp.get());
        let time = at_ms.map_or("earlier".to_owned(), |at| self.visit.now().time(at));
        self.events.push(Event {
            at_ms: at_ms.or(Some(0)),
            time,
            level: Level::Fine,
            text,
            note: format!("offset {offset}"),
        });
    }

    /// Adds the events of one topic. Returns the moves to dead-letter topics.
    ///
    /// `origin` is the queue from which the message came to this topic, if the caller knows it. The message's header says
    /// the same, but only while the message is retained.
    fn add(&mut self, trace: &MessageTrace, origin: Option<&str>) -> Vec<Hop> {
        let origin = trace
            .message
            .as_ref()
            .and_then(|stored| added_header(&stored.message, "dead-letter-queue"))
            .or(origin);
        let mut hops = Vec::new();
        for route in &trace.routes {
            for record in &route.history {
                self.is_repaired |=
                    origin == Some(route.queue.as_str()) && record.outcome() == FinishOutcome::Acked;
                self.add_settlement(&route.queue, record, origin.is_some());
                hops.extend((!record.dead_letter_topic.is_empty()).then(|| Hop {
                    topic: record.dead_letter_topic.clone(),
                    offset: record.dead_letter_offset,
                    origin: route.queue.clone(),
                }));
            }
            for (position, attempts, state) in &route.statuses {
                self.add_state(route, (*position, *attempts, state), origin);
            }
            if matches!(route.outcome, TraceOutcome::NotReached | TraceOutcome::Unknown) {
                let text = if route.backfill_pending {
                    " has not reached it yet"
                } else {
                    " has too many messages to search"
                };
                self.push(None, Level::Fine, self.link(&route.queue).text(text), String::new());
                self.propose(Rank::Unsettled, format!("{}{text}.", shorten(&route.queue)));
            }
        }
        hops
    }

    fn add_settlement(&mut self, name: &str, record: &v1::FinishRecord, is_dead_letter: bool) {
        let (level, mut text) = match record.outcome() {
            FinishOutcome::Acked => (Level::Fine, self.link(name).text(" acknowledged it")),
            FinishOutcome::Expired => {
                (Level::Warning, Sentence::from("It expired in ").then(self.link(name)))
            }
            FinishOutcome::Purged if is_dead_letter => {
                (Level::Fine, Sentence::from("It was retried or removed from ").then(self.link(name)))
            }
            FinishOutcome::Purged => (
                Level::Warning,
                Sentence::from("It was removed from ").then(self.link(name)).text(" by an operator"),
            ),
            FinishOutcome::Redriven => return self.add_retry(name, record),
            FinishOutcome::Dropped => (Level::Warning, self.link(name).text(" dropped it")),
            FinishOutcome::DeadLettered
                if self.visit.health_of(name).purpose() == v1::QueuePurpose::Delay =>
            {
                (Level::Fine, Sentence::from("It waited in ").then(self.link(name)))
            }
            FinishOutcome::DeadLettered | FinishOutcome::Unspecified => {
                (Level::Warning, self.failure(name, &record.reason, record.attempts))
            }
        };
        if !record.dead_letter_topic.is_empty() {
            let url =
                self.visit.link_to_message(&record.dead_letter_topic, self.shard, record.dead_letter_offset);
            text = text.text(", and it moved to ").link(&record.dead_letter_topic, url);
        }
        match record.outcome() {
            FinishOutcome::Acked => self.acked_by.push(shorten(name)),
            _ if !record.dead_letter_topic.is_empty() => self.propose(Rank::Moved, text.plain() + "."),
            _ if level == Level::Warning => self.propose(Rank::Removed, text.plain() + "."),
            _ => {}
        }
        let notes = [
            (record.attempts > 0).then(|| format!("attempt {}", record.attempts)),
            (!record.consumer.is_empty())
                .then(|| format!("consumer {}", self.client_names.describe(&record.consumer))),
            (!record.failure.is_empty()).then(|| format!("“{}”", record.failure)),
        ];
        self.push(
            Some(record.at_ms),
            level,
            text,
            notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
        );
    }

    /// Adds the failure that made the message a dead letter, and the retry that followed.
    fn add_retry(&mut self, name: &str, record: &v1::FinishRecord) {
        let failure = self.failure(name, &record.reason, record.attempts);
        self.push(
            Some(record.dead_lettered_at_ms),
            Level::Warning,
            failure,
            "it became a dead letter".to_owned(),
        );

        let retry = Sentence::from("An operator retried it in ").then(self.link(name));
        self.push(Some(record.at_ms), Level::Fine, retry, String::new());
    }

    /// `origin` is the queue in which the message failed, if it is in a dead-letter topic now.
    fn add_state(
        &mut self,
        route: &TraceRoute,
        (position, attempts, state): (u64, u32, &PeekedState),
        origin: Option<&str>,
    ) {
        let (name, now) = (route.queue.as_str(), self.visit.now());
        let (start, note) = match (state, origin) {
            (PeekedState::Dead { reason, failure: text, dead_lettered_at, until }, _) => {
                let failure = self.failure(name, reason, attempts);
                self.propose(Rank::DeadLetter, failure.plain() + ", and it is now a dead letter.");

                let quote = text.as_ref().map(|text| format!("“{text}”")).unwrap_or_default();
                self.push(Some(dead_lettered_at.get()), Level::Warning, failure, quote);
                self.offer_actions(Selection::new(name, false), position);
                let kept = until.map(|until| format!("kept until {}", now.time(until.get())));
                ("Dead letter in ", kept.unwrap_or_else(|| "waiting for its destination".to_owned()))
            }
            // A retried dead letter keeps its offset in the dead-letter topic, but is back in its origin.
            (PeekedState::Ready | PeekedState::Delayed { .. }, Some(origin))
                if origin != name && self.visit.health_of(name).queued_dead_letters > 0 =>
            {
                self.propose(
                    Rank::DeadLetter,
                    format!(
                        "It failed in {}, and is now a dead letter in {}.",
                        shorten(origin),
                        shorten(name)
                    ),
                );
                self.offer_actions(Selection::new(name, true), position);
                ("Dead letter in ", String::new())
            }
            (PeekedState::Leased { consumer, until, .. }, _) => {
                let consumer = self.client_names.describe(consumer);
                let until = until
                    .map(|until| format!(", until {} at most", now.time(until.get())))
                    .unwrap_or_default();
                ("Being processed in ", format!("attempt {attempts}, unacked by consumer {consumer}{until}"))
            }
            (PeekedState::Delayed { until }, _) => {
                ("Delayed in ", format!("until {}", now.time(until.get())))
            }
            (PeekedState::Ready | PeekedState::Unknown, _) => ("Waiting for a consumer in ", String::new()),
        };
        self.is_unsettled = true;
        self.propose(Rank::Unsettled, format!("It is {}{}.", start.to_lowercase(), shorten(name)));

        let mut text =
            Sentence::from(start).then(self.link(name)).text(self.visit.pause_mark(&self.visit.vhost, name));
        if attempts > 0 && matches!(state, PeekedState::Ready | PeekedState::Delayed { .. }) {
            text = text.text(format!(", after {}", u64::from(attempts).counted("failed attempt")));
        }
        self.push(None, Level::Fine, text, note);
    }

    /// Adds the buttons to retry and discard a dead letter, unless an earlier dead letter has them or the viewer lacks
    /// the permission.
    fn offer_actions(&mut self, mut selection: Selection, number: u64) {
        selection.push(self.shard, number, number);
        if self.buttons.is_empty() && self.visit.may(Configure, selection.queue()) {
            let retry = Button::post("Retry", selection.url(self.visit, "/actions/retry")).primary();
            self.buttons.extend(selection.may_retry(self.visit).then_some(retry));
            self.buttons.push(Button::link("Discard", selection.url(self.visit, "/actions/discard")));
        }
    }

    fn failure(&self, name: &str, reason: &str, attempts: u32) -> Sentence {
        match reason {
            "rejected" => self.link(name).text(" rejected it"),
            "expired" => Sentence::from("It expired in ").then(self.link(name)),
            "backlog_full" => Sentence::from("It did not fit into ").then(self.link(name)),
            _ => Sentence::from(format!("It failed {} in ", u64::from(attempts).counted("time")))
                .then(self.link(name)),
        }
    }

    fn link(&self, queue: &str) -> Sentence {
        Sentence::default().link(queue, self.visit.link_to("/queue", queue))
    }

    fn push(&mut self, at_ms: Option<u64>, level: Level, text: Sentence, note: String) {
        let time = at_ms.map_or("now".to_owned(), |at| self.visit.now().time(at));
        self.events.push(Event { at_ms, time, level, text, note });
    }

    /// Makes `answer` the answer of the page, if it is more urgent than the current one.
    fn propose(&mut self, rank: Rank, answer: String) {
        if self.answer.as_ref().is_none_or(|(current, _)| rank > *current) {
            self.answer = Some((rank, answer));
        }
    }
}
