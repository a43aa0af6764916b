//! The retained messages of a topic, newest first, and the search by offset, time, key, routing key and text.
//!
//! A topic has no index by content. Each page therefore reads one window of offsets, and links to the window
//! before it.

use super::message_row::{MessageRow, scheduled_for_ms};
use crate::view::{Button, Url, preview};
use crate::visit::{Failure, Visit};
use quorate_client::{ReadFrom, ReadOptions, StoredMessage, syntax, v1};
use quorate_types::Filter;
use quorate_types::Permission::{Configure, Consume};
use std::collections::VecDeque;

const ROWS_MAX: u64 = 20;
/// A list reads about this many bytes. It is read again every second, so it has fewer rows if the messages are large.
const LIST_BYTES_MAX: u64 = 1 << 20;
/// A search by content reads at most this many messages, and about this many bytes, for one page.
const SEARCH_MESSAGES_MAX: u64 = 20_000;
const SEARCH_BYTES_MAX: u64 = 16 << 20;

/// One page of messages.
pub(super) struct Messages {
    pub(super) rows: Vec<Row>,
    /// The first and the last offset that a search by content has read. `None` if there was no such search, or
    /// it read no message.
    pub(super) searched: Option<(u64, u64)>,
    pub(super) older: Option<Url>,
}

pub(super) struct Row {
    pub(super) offset: u64,
    pub(super) message: MessageRow,
    pub(super) key: String,
    pub(super) stored_at: String,
    /// The time of a scheduled message that is not due yet.
    pub(super) scheduled_for: Option<String>,
    pub(super) cancel: Option<Button>,
}

impl Messages {
    pub(super) fn is_search(visit: &Visit) -> bool {
        ["offset", "time", "key", "routing_key", "text"].iter().any(|name| !visit.params.get(name).is_empty())
    }

    pub(super) async fn load(visit: &Visit, topic: &v1::Topic) -> Result<Self, Failure> {
        visit.require(Consume, &topic.name)?;
        let given = |name| visit.params.given(name);
        let routing_key = given("routing_key").map(Filter::parse).transpose().map_err(Failure::invalid)?;
        let key = given("key").map(|key| key.to_owned().into());
        let text = given("text").map(str::trim);
        let is_filtered = routing_key.is_some() || key.is_some() || text.is_some();
        let message_bytes = (topic.bytes / topic.messages.max(1)).max(1);
        let window = if is_filtered {
            (SEARCH_BYTES_MAX / message_bytes).clamp(1, SEARCH_MESSAGES_MAX)
        } else {
            (LIST_BYTES_MAX / message_bytes).clamp(1, ROWS_MAX)
        };
        let client = &visit.client;
        let end = match (given("time"), given("offset")) {
            (Some(time), _) => {
                // The dashboard shows times in UTC, so a time without a zone means UTC.
                let time = time.trim();
                let parsed = syntax::parse_time(&format!("{time}Z")).or_else(|_| syntax::parse_time(time));
                let from = ReadFrom::Time(parsed.map_err(Failure::invalid)?);

                let mut later =
                    client.read(&topic.name, ReadOptions { from, limit: Some(1), ..Default::default() });
                later.next().await.transpose()?.map(|first_later| first_later.offset)
            }
            (None, Some(_)) => Some(visit.offset()?.saturating_add(1)),
            (None, None) => None,
        };
        // A compacted topic has gaps in its offsets, which `Newest` skips.
        let from = end.map_or(ReadFrom::Newest(window), |end| {
            ReadFrom::Offset(before_skipped(topic, end.min(topic.next_offset)).saturating_sub(window))
        });
        let end = end.unwrap_or(u64::MAX);
        let mut reader =
            client.read(&topic.name, ReadOptions { from, limit: Some(window), ..Default::default() });
        let (mut rows, mut searched, mut older_end) = (VecDeque::new(), None, None);
        while let Some(stored) = reader.next().await.transpose()?.filter(|stored| stored.offset < end) {
            searched = Some((searched.map_or(stored.offset, |(first, _)| first), stored.offset));
            let has_key = key.as_ref().is_none_or(|key: &quorate_client::Bytes| *key == stored.message.key);
            let has_text = text.is_none_or(|text| stored.message.contains_text(text));
            if has_key
                && has_text
                && routing_key.as_ref().is_none_or(|filter| filter.matches(&stored.message.routing_key))
            {
                rows.push_front(Row::new(visit, topic, &stored));
            }
            if rows.len() as u64 > ROWS_MAX {
                older_end = rows.pop_back().map(|oldest| oldest.offset + 1);
            }
        }
        let window_start =
            if let ReadFrom::Offset(start) = from { Some(start) } else { searched.map(|(first, _)| first) };
        let older = older_end.or(window_start).filter(|older_end| *older_end > topic.first_offset);
        let older = older.map(|older_end| visit.url.clone().with("time", "").with("offset", older_end - 1));
        Ok(Self { rows: rows.into(), searched: searched.filter(|_| is_filtered), older })
    }
}

/// Moves the end of a page back over the offsets that a restore or a recovery has left out.
fn before_skipped(topic: &v1::Topic, end: u64) -> u64 {
    let around = topic.skipped_offsets.iter().filter(|skipped| skipped.start < end && end <= skipped.end);
    around.map(|skipped| skipped.start).max().unwrap_or(end)
}

impl Row {
    fn new(visit: &Visit, topic: &v1::Topic, stored: &StoredMessage) -> Self {
        let (now, message) = (visit.now(), MessageRow::new(visit, &topic.name, stored));
        let due = scheduled_for_ms(stored, now);
        let url = visit.link_to("/actions/cancel", &topic.name).with("offset", stored.offset);
        Self {
            offset: stored.offset,
            key: preview(&stored.message.key),
            stored_at: now.time(stored.timestamp.get()),
            scheduled_for: due.map(|due| now.time(due)),
            cancel: due
                .filter(|_| visit.may(Configure, &topic.name))
                .map(|_| Button::link("Cancel", url).about(&message.label)),
            message,
        }
    }
}
