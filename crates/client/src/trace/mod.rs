//! Finds out what has happened to a message, and puts that into the words that the command line and the dashboard show.

mod rows;

pub use rows::{Row, rows};

use crate::client::Client;
use crate::error::CallError;
use crate::syntax::format_routing_key;
use quorate_topology::stream_name;
use quorate_types::DELAY_PREFIX;
use quorate_types::mqtt::ClientId;
use quorate_wire::v1::{self, PeekState, TraceEventKind as Kind};
use std::collections::BTreeMap;
use std::time::Duration;

/// A call that has found a message reads the rest of the journal. This allows for 1 GiB on a slow disk.
const TIMEOUT_MIN: Duration = Duration::from_secs(15);

/// Explains a search without a result.
pub const NOT_FOUND_ADVICE: &str = "A publish that failed with an error can leave no record.";

/// Explains a search for an ID without a result.
pub const MISSING_ID_ADVICE: &str = "Many libraries set no message ID, and MQTT 3.1.1 has none. Search for such a message by its routing key.";

impl Client {
    /// Searches the journal of the virtual host. The client sets `vhost` and `cursor`. During a long search, `on_progress`
    /// receives percentages.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, or no answer. For an offset also `TOPIC_NOT_FOUND` and `OFFSET_OUT_OF_RANGE`.
    pub async fn trace(
        &self,
        request: v1::TraceRequest,
        on_progress: impl Fn(u32),
    ) -> Result<v1::TraceResponse, CallError> {
        let mut all = v1::TraceResponse::default();
        let mut cursor = None;

        loop {
            let found = self.trace_step(v1::TraceRequest { cursor, ..request.clone() }).await?;

            cursor = add_result(&mut all, found);
            match &cursor {
                Some(next) => on_progress(next.percent),
                None => return Ok(all),
            }
        }
    }

    /// Makes one call of [`Client::trace`], whose response can be a cursor. The client sets `vhost`.
    ///
    /// # Errors
    /// As for [`Client::trace`].
    pub async fn trace_step(&self, request: v1::TraceRequest) -> Result<v1::TraceResponse, CallError> {
        let request = v1::TraceRequest { vhost: self.vhost_name(), ..request };
        let client = self.with_timeout(self.options.call_timeout.max(TIMEOUT_MIN));

        client.call(request, async |node, r| node.reader().trace(r).await).await
    }
}

/// Adds one response to the result of a search, which can cover several virtual hosts, and returns its cursor.
pub fn add_result(all: &mut v1::TraceResponse, found: v1::TraceResponse) -> Option<v1::TraceCursor> {
    all.has_more |= found.has_more;
    all.stories.extend(found.stories);
    all.stories.sort_by_key(|story| story.events.first().map(|event| event.at_ms));

    all.gaps.extend(found.gaps);
    all.gaps.sort_by_key(|gap| gap.from_ms);
    all.gaps.dedup_by(|later, earlier| {
        let overlaps = later.from_ms <= earlier.until_ms;
        if overlaps {
            earlier.until_ms = earlier.until_ms.max(later.until_ms);
        }
        overlaps
    });
    found.next
}

/// The events that are worth a line. The end of a move is not, because the destination has its own event.
pub fn shown_events(story: &v1::MessageStory) -> impl DoubleEndedIterator<Item = &v1::TraceEvent> {
    story.events.iter().filter(|event| event.cause != "moved")
}

/// The topic, stream, queue or MQTT client of an event.
pub fn format_place(event: &v1::TraceEvent) -> String {
    if event.queue.is_empty() {
        stream_name(&event.topic).unwrap_or(&event.topic).to_owned()
    } else {
        format_queue(&event.queue)
    }
}

/// The name of a queue. For an internal queue, the MQTT client or the delayed exchange to which it belongs.
pub fn format_queue(name: &str) -> String {
    if let Some(topic) = name.strip_prefix(DELAY_PREFIX) {
        return format!("the delay of {topic}");
    }

    ClientId::of_queue(name).map_or_else(|| name.to_owned(), |client| format!("MQTT client {client}"))
}

/// Such as "acked in attempt 1 by billing-7". `format_time` receives milliseconds since 1970.
pub fn format_event(event: &v1::TraceEvent, format_time: impl Fn(u64) -> String) -> String {
    let cause = format_cause(&event.cause);
    let delivery = format_delivery(event);
    let key =
        event.routing_key.as_ref().map(|key| format!("the key {}", format_routing_key(&event.topic, key)));
    let with_key = key.as_ref().map(|key| format!(" with {key}")).unwrap_or_default();

    match event.kind() {
        Kind::Published if event.publisher.is_empty() => format!("published{with_key}"),
        Kind::Published => format!("published by {}{with_key}", event.publisher),
        Kind::Forwarded => format!("received{with_key}"),
        Kind::Enqueued => "queued".to_owned(),
        Kind::Declined if event.cause == "duplicate" => "skipped as a duplicate".to_owned(),
        Kind::Declined if let Some(key) = &key => format!("dropped: {cause} {key}"),
        Kind::Requeued => format!("not acked{delivery}, and queued again"),
        Kind::DeadLettered => format!("dead-lettered: {cause}{delivery}"),
        Kind::Redriven => "redriven by a user".to_owned(),
        Kind::Removed if event.is_auto_acked => {
            format!(
                "sent to {}, which sends no acks, and then deleted",
                format_consumer(event).unwrap_or_default()
            )
        }
        Kind::Removed if event.cause == "acked" => format!("acked{delivery}"),
        Kind::Declined | Kind::Removed => format!("dropped: {cause}{delivery}"),
        Kind::Due => "due after its delay".to_owned(),
        Kind::Waiting => format_status(&event.status.clone().unwrap_or_default(), &delivery, format_time),
        Kind::Retained => format!("retained at offset {}", event.offset),
        Kind::NotReached => "not reached by the replay yet".to_owned(),
        Kind::Unknown => "unknown: the queue has too many messages to search".to_owned(),
        Kind::Unspecified => "unknown to this version of quorate".to_owned(),
    }
}

/// Puts the code of a cause into words.
pub fn format_cause(code: &str) -> &str {
    match code {
        "over_limit" => "over the length limit",
        "delivery_limit" => "delivery limit reached",
        "dead_letter_limit" => "over the limits for dead letters",
        "not_taken" => "no destination took it",
        "seek" => "passed by a seek",
        "queue_deleted" => "deleted with its queue",
        "unrouted" => "no binding matched",
        "refused" => "refused by the full queue",
        "cycle" => "dead-letter cycle",
        "duplicate" => "duplicate ID",
        "skipped" => "skipped, as for QoS 0 while absent",
        "retention" => "retention ended",
        "unauthorized" => "the client may not read it",
        plain => plain,
    }
}

/// Such as "1 expired, 297 skipped", or "none".
pub fn format_session_losses(session: &v1::MqttSession) -> String {
    let sorted = BTreeMap::from_iter(&session.losses).into_iter();

    sorted
        .map(|(cause, count)| format!("{count} {}", format_cause(cause)))
        .reduce(|one, other| format!("{one}, {other}"))
        .unwrap_or_else(|| "none".to_owned())
}

/// Says how far an answer can be trusted.
pub fn format_gaps(gaps: &[v1::JournalGap], format_time: impl Fn(u64) -> String) -> String {
    let spans = gaps.iter().map(|gap| match gap.from_ms {
        0 => format!("up to {}", format_time(gap.until_ms)),
        from => format!("from {} to {}", format_time(from), format_time(gap.until_ms)),
    });

    if gaps.is_empty() {
        return "The journal has no gaps.".to_owned();
    }
    format!("The journal lacks the events {}.", Vec::from_iter(spans).join(", and "))
}

fn format_delivery(event: &v1::TraceEvent) -> String {
    format_consumer(event).map(|name| format!(" in attempt {} by {name}", event.attempts)).unwrap_or_default()
}

fn format_consumer(event: &v1::TraceEvent) -> Option<String> {
    match (event.consumer.as_str(), event.client.as_str()) {
        ("", _) => None,
        (id, "") => Some(format!("consumer {id}")),
        (_, name) => Some(name.to_owned()),
    }
}

fn format_status(status: &v1::MessageStatus, delivery: &str, format_time: impl Fn(u64) -> String) -> String {
    let failure = if status.failure.is_empty() { String::new() } else { format!(": {:?}", status.failure) };

    match status.state() {
        PeekState::Ready | PeekState::Unspecified => "waiting for a consumer".to_owned(),
        PeekState::Leased => format!("held unacked{delivery}"),
        PeekState::Delayed => format!("delayed until {}", format_time(status.until_ms)),
        PeekState::Dead if status.until_ms == 0 => {
            format!("a dead letter that waits for its destination{failure}")
        }
        PeekState::Dead => format!("kept as a dead letter until {}{failure}", format_time(status.until_ms)),
    }
}
