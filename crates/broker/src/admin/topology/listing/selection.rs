//! Selects the page of a listing by filtering and sorting its items.

use crate::admin::topology::paging::page_size;
use quorate_machine::QueueSummary;
use quorate_types::{Millis, Refusal};
use quorate_wire::v1::{self, QueueOrder, QueueState};

/// The names on one page, and the place of the page in the whole list.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) names: Vec<String>,
    /// Number of items in the whole list.
    pub(super) total: u64,
    /// Number of items before this page.
    pub(super) skipped: u64,
}

/// The place of an item in a list: its rank in the requested order, then its name.
type SortKey<'a> = (u64, &'a str);

impl Page {
    /// The first `limit` items that sort after `after`.
    fn select(mut keys: Vec<SortKey<'_>>, after: Option<SortKey<'_>>, limit: u32) -> Self {
        keys.sort();
        let skipped = after.map_or(0, |after| keys.partition_point(|key| *key <= after));
        let names = keys[skipped..].iter().take(page_size(limit)).map(|&(_, name)| name.to_owned());
        Self { names: names.collect(), total: keys.len() as u64, skipped: skipped as u64 }
    }

    pub(super) fn has_more(&self) -> bool {
        self.skipped + (self.names.len() as u64) < self.total
    }
}

/// Selects a page from the names of topics.
pub(super) fn topics(names: &[String], request: &v1::ListTopicsRequest) -> Page {
    Page::select(
        names.iter().map(|name| (0, name.as_str())).collect(),
        Some((0, &request.after)),
        request.limit,
    )
}

/// Selects a page from the summaries of queues.
///
/// # Errors
/// `INVALID_ARGUMENT` for an unknown order or state.
pub(super) fn queues(
    summaries: &[QueueSummary],
    request: &v1::ListQueuesRequest,
    now: Millis,
) -> Result<Page, Refusal> {
    let unknown = |field: &str, value: i32| Refusal::invalid(format!("{value} is not a known {field}"));
    let order = QueueOrder::try_from(request.order).map_err(|_| unknown("order", request.order))?;
    let state = QueueState::try_from(request.state).map_err(|_| unknown("state", request.state))?;

    // The page starts after the current place of `request.after`, even if that queue has left the requested
    // state. If it was deleted, a list that is not sorted by name starts again from the top.
    let after = match order {
        QueueOrder::Unspecified => Some((0, request.after.as_str())),
        _ => summaries.iter().find(|s| s.name.as_str() == request.after).map(|s| sort_key(s, order)),
    };
    let keys = summaries.iter().filter(|s| is_in_state(s, state, now)).map(|s| sort_key(s, order));
    Ok(Page::select(keys.collect(), after, request.limit))
}

fn sort_key(summary: &QueueSummary, order: QueueOrder) -> SortKey<'_> {
    let rank = match order {
        QueueOrder::Unspecified => 0,
        QueueOrder::Oldest => summary.behind_key().get(),
        QueueOrder::Unsettled => u64::MAX - summary.unsettled(),
    };
    (rank, summary.name.as_str())
}

fn is_in_state(summary: &QueueSummary, state: QueueState, now: Millis) -> bool {
    match state {
        QueueState::Unspecified => true,
        QueueState::Behind => summary.is_behind(now),
        QueueState::NoConsumer => !summary.has_consumers,
        QueueState::Paused => summary.is_paused,
        QueueState::DeadLetters => summary.dead_letters > 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(name: &str, unleased: u64, oldest_due_ms: Option<u64>) -> QueueSummary {
        QueueSummary {
            name: quorate_wire::queue(name).unwrap(),
            routed: unleased,
            delivered: 0,
            unleased,
            leased: 0,
            dead: 0,
            oldest_due: oldest_due_ms.map(Millis::new),
            waiting: unleased,
            dead_letters: 0,
            has_consumers: false,
            is_paused: false,
            has_recent_drop: false,
        }
    }

    /// Lists four queues at the time 100,000. Returns the names, `skipped` and `total`.
    fn list(order: QueueOrder, state: QueueState, after: &str, limit: u32) -> (String, u64, u64) {
        let summaries = [
            QueueSummary { dead_letters: 1, ..summary("d", 1, None) },
            summary("c", 6, Some(20_000)),
            QueueSummary { is_paused: true, ..summary("b", 5, Some(30_000)) },
            QueueSummary { has_consumers: true, ..summary("a", 7, Some(40_000)) },
        ];
        let (order, state, after) = (order.into(), state.into(), after.to_owned());
        let request = v1::ListQueuesRequest { order, state, after, limit, ..Default::default() };
        let page = queues(&summaries, &request, Millis::new(100_000)).unwrap();
        (page.names.concat(), page.skipped, page.total)
    }

    #[test]
    fn queues_are_sorted_in_the_requested_order() {
        let names = |order| list(order, QueueState::Unspecified, "", 0).0;
        assert_eq!(names(QueueOrder::Unspecified), "abcd");
        assert_eq!(names(QueueOrder::Oldest), "cbad");
        assert_eq!(names(QueueOrder::Unsettled), "acbd");
    }

    #[test]
    fn queues_are_filtered_by_the_requested_state() {
        let names = |state| list(QueueOrder::Unspecified, state, "", 0).0;
        assert_eq!(names(QueueState::Behind), "bc");
        assert_eq!(names(QueueState::NoConsumer), "bcd");
        assert_eq!(names(QueueState::Paused), "b");
        assert_eq!(names(QueueState::DeadLetters), "d");
    }

    #[test]
    fn page_continues_after_the_place_of_a_name() {
        let (by_name, oldest) = (QueueOrder::Unspecified, QueueOrder::Oldest);
        let any = QueueState::Unspecified;
        assert_eq!(list(oldest, any, "c", 2), ("ba".to_owned(), 1, 4));
        assert_eq!(list(oldest, any, "deleted", 1), ("c".to_owned(), 0, 4));
        assert_eq!(list(by_name, any, "bb", 1), ("c".to_owned(), 2, 4));
        // `a` is not in the requested state, but still has a place in the order.
        assert_eq!(list(oldest, QueueState::NoConsumer, "a", 0), ("d".to_owned(), 2, 3));
    }

    #[test]
    fn unknown_state_is_refused() {
        let request = v1::ListQueuesRequest { state: 99, ..Default::default() };
        assert!(queues(&[], &request, Millis::new(0)).is_err());
    }

    #[test]
    fn topics_are_paged_by_name() {
        let page = |after: &str| {
            let request = v1::ListTopicsRequest { after: after.to_owned(), limit: 2, ..Default::default() };
            let page = topics(&["c", "a", "b"].map(str::to_owned), &request);
            (page.names.concat(), page.skipped, page.total, page.has_more())
        };
        assert_eq!(page(""), ("ab".to_owned(), 0, 3, true));
        assert_eq!(page("b"), ("c".to_owned(), 2, 3, false));
    }
}
