//! Selects the page of a listing by filtering and sorting its items.
//!
//! A replica sorts the queues, so that only their names pass between nodes. The node that serves the caller then removes the
//! names that the caller may not see.

use super::query;
use crate::admin::topology::paging::page_size;
use quorate_machine::QueueStats;
use quorate_types::{Millis, QueueName, Refusal};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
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

impl Page {
    /// The first `limit` of the names that follow the `skipped` ones.
    fn new(skipped: usize, mut names: Vec<String>, limit: u32) -> Self {
        let total = skipped + names.len();
        names.truncate(page_size(limit));

        Self { names, total: total as u64, skipped: skipped as u64 }
    }

    pub(super) fn has_more(&self) -> bool {
        self.skipped + (self.names.len() as u64) < self.total
    }
}

/// Selects a page from the names of topics.
pub(super) fn topics(mut names: Vec<String>, request: &v1::ListTopicsRequest) -> Page {
    names.sort();
    let skipped = names.partition_point(|name| *name <= request.after);

    Page::new(skipped, names.split_off(skipped), request.limit)
}

/// The query for the sorted names of the queues that a request selects. `names` are the checked names of the request.
///
/// # Errors
/// `INVALID_ARGUMENT` for an unknown order or state.
pub(super) fn queue_query(
    request: &v1::ListQueuesRequest,
    names: Vec<String>,
    is_listed: impl Fn(&str) -> bool,
) -> Result<ListQuery, Refusal> {
    let unknown = |field: &str, value: i32| Refusal::invalid(format!("{value} is not a known {field}"));
    let order = QueueOrder::try_from(request.order).map_err(|_| unknown("order", request.order))?;
    QueueState::try_from(request.state).map_err(|_| unknown("state", request.state))?;

    // The place of a hidden queue would reveal that it exists, and how long it is.
    let may_continue = order == QueueOrder::Unspecified || is_listed(&request.after);

    Ok(ListQuery {
        after: if may_continue { request.after.clone() } else { String::new() },
        order: request.order,
        state: request.state,
        ignore_case: request.ignore_case,
        ..query(Kind::QueueNames, &request.name_contains, names)
    })
}

/// Selects a page from the answer to a [`queue_query`].
pub(super) fn queues(sorted: ListResponse, limit: u32, is_listed: impl Fn(&str) -> bool) -> Page {
    let mut names = sorted.names.into_iter();
    let skipped = names.by_ref().take(sorted.skipped as usize).filter(|name| is_listed(name)).count();

    Page::new(skipped, names.filter(|name| is_listed(name)).collect(), limit)
}

/// The places of the queues that a [`queue_query`] selects. A place is the rank in the requested order, and then the name.
#[derive(Default)]
pub(super) struct Ranking {
    places: Vec<(u64, QueueName)>,
    after: Option<(u64, String)>,
}

impl Ranking {
    pub(super) fn new(queues: impl Iterator<Item = QueueStats>, query: &ListQuery) -> Self {
        let now = Millis::new(query.now_ms);
        let mut places = Vec::new();

        // The page starts after the current place of `query.after`, even if that queue has left the requested
        // state. If it was deleted, a list that is not sorted by name starts again from the top.
        let mut after = (query.order() == QueueOrder::Unspecified).then_some(0);

        for queue in queues {
            let rank = rank(&queue, query.order(), now);
            if queue.name.as_str() == query.after {
                after = Some(rank);
            }
            if is_in_state(&queue, query.state(), now) {
                places.push((rank, queue.name));
            }
        }

        Self { places, after: after.map(|rank| (rank, query.after.clone())) }
    }

    /// Sorts the queues. This is a separate step, so that it does not block the state machine.
    pub(super) fn into_response(mut self) -> ListResponse {
        self.places.sort_unstable();
        let skipped = self.after.map_or(0, |(last_rank, last_name)| {
            self.places
                .partition_point(|(rank, name)| (*rank, name.as_str()) <= (last_rank, last_name.as_str()))
        });

        ListResponse {
            names: self.places.iter().map(|(_, name)| name.to_string()).collect(),
            skipped: u32::try_from(skipped).unwrap_or(u32::MAX),
            ..ListResponse::default()
        }
    }
}

fn rank(queue: &QueueStats, order: QueueOrder, now: Millis) -> u64 {
    match order {
        QueueOrder::Unspecified => 0,
        QueueOrder::Oldest => queue.behind_key(now).get(),
        QueueOrder::Unsettled => u64::MAX - queue.counters.unsettled(),
    }
}

fn is_in_state(queue: &QueueStats, state: QueueState, now: Millis) -> bool {
    match state {
        QueueState::Unspecified => true,
        QueueState::Behind => queue.is_behind(now),
        QueueState::NoConsumer => queue.consumers == 0,
        QueueState::Paused => queue.pause.is_some(),
        QueueState::DeadLetters => queue.health.dead_letters() > 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::{MessageCounters, Pause, QueueHealth};

    fn queue(name: &str, ready: u64, oldest_due_ms: Option<u64>) -> QueueStats {
        QueueStats {
            counters: MessageCounters { ready, ..MessageCounters::default() },
            oldest_due: oldest_due_ms.map(Millis::new),
            ..QueueStats::new(name.parse().unwrap())
        }
    }

    /// Lists four queues at the time 100,000, for a caller who may not see a fifth. Returns the names, `skipped` and `total`.
    fn list(order: QueueOrder, state: QueueState, after: &str, limit: u32) -> (String, u64, u64) {
        let health = QueueHealth { kept_dead_letters: 1, ..QueueHealth::default() };
        let pause = Some(Pause { user: None, at: Millis::default() });
        let all = [
            QueueStats { health, ..queue("d", 1, None) },
            queue("c", 6, Some(20_000)),
            queue("hidden", 3, Some(25_000)),
            QueueStats { pause, ..queue("b", 5, Some(30_000)) },
            QueueStats { consumers: 1, ..queue("a", 7, Some(40_000)) },
        ];
        let is_listed = |name: &str| name != "hidden";

        let request = v1::ListQueuesRequest {
            order: order.into(),
            state: state.into(),
            after: after.to_owned(),
            ..Default::default()
        };
        let query = ListQuery { now_ms: 100_000, ..queue_query(&request, Vec::new(), is_listed).unwrap() };
        let page = queues(Ranking::new(all.into_iter(), &query).into_response(), limit, is_listed);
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
    fn hidden_queue_is_treated_like_a_deleted_one() {
        let after = |name| list(QueueOrder::Oldest, QueueState::Unspecified, name, 0);
        assert_eq!(after("hidden"), after("deleted"));
    }

    #[test]
    fn unknown_state_is_refused() {
        let request = v1::ListQueuesRequest { state: 99, ..Default::default() };
        assert!(queue_query(&request, Vec::new(), |_| true).is_err());
    }

    #[test]
    fn topics_are_paged_by_name() {
        let page = |after: &str| {
            let request = v1::ListTopicsRequest { after: after.to_owned(), limit: 2, ..Default::default() };
            let page = topics(["c", "a", "b"].map(str::to_owned).into(), &request);
            (page.names.concat(), page.skipped, page.total, page.has_more())
        };
        assert_eq!(page(""), ("ab".to_owned(), 0, 3, true));
        assert_eq!(page("b"), ("c".to_owned(), 2, 3, false));
    }
}
