//! Selects the page of a listing by filtering and sorting its items.

use crate::admin::topology::paging::page_size;
use quorate_machine::QueueStats;
use quorate_types::{Millis, QueueName, Refusal, TopicName};
use quorate_wire::v1::{self, QueueOrder, QueueState};

/// The names on one page, and the place of the page in the whole list.
#[derive(Debug)]
pub(super) struct Page<Name> {
    pub(super) names: Vec<Name>,
    /// Number of items in the whole list.
    pub(super) total: u64,
    /// Number of items before this page.
    pub(super) skipped: u64,
}

impl<Name> Page<Name> {
    fn new(all: impl ExactSizeIterator<Item = Name>, skipped: usize, limit: u32) -> Self {
        Self {
            total: all.len() as u64,
            skipped: skipped as u64,
            names: all.skip(skipped).take(page_size(limit)).collect(),
        }
    }

    pub(super) fn has_more(&self) -> bool {
        self.skipped + (self.names.len() as u64) < self.total
    }
}

/// Selects a page from the names of topics.
pub(super) fn topics(mut names: Vec<TopicName>, request: &v1::ListTopicsRequest) -> Page<TopicName> {
    names.sort();
    let skipped = names.partition_point(|name| name.as_str() <= request.after.as_str());

    Page::new(names.into_iter(), skipped, request.limit)
}

/// Refuses an unknown order or state.
pub(super) fn check_request(request: &v1::ListQueuesRequest) -> Result<(), Refusal> {
    let unknown = |field: &str, value: i32| Refusal::invalid(format!("{value} is not a known {field}"));

    QueueOrder::try_from(request.order).map_err(|_| unknown("order", request.order))?;
    QueueState::try_from(request.state).map(drop).map_err(|_| unknown("state", request.state))
}

pub(super) fn needs_figures(request: &v1::ListQueuesRequest) -> bool {
    request.order() != QueueOrder::Unspecified || request.state() != QueueState::Unspecified
}

/// The places of the queues that a request selects. A place is the rank in the requested order, and then the name.
#[derive(Default)]
pub(super) struct Ranking {
    places: Vec<(u64, QueueName)>,
    /// The rank of the queue after which the page starts, even if that queue has left the requested state.
    rank_of_last: Option<u64>,
}

impl Ranking {
    pub(super) fn new(
        queues: impl Iterator<Item = QueueStats>,
        request: &v1::ListQueuesRequest,
        now: Millis,
    ) -> Self {
        let mut ranking = Self::default();

        for queue in queues {
            let rank = rank(&queue, request.order(), now);
            if queue.name.as_str() == request.after {
                ranking.rank_of_last = Some(rank);
            }
            if is_in_state(&queue, request.state(), now) {
                ranking.places.push((rank, queue.name));
            }
        }

        ranking
    }

    pub(super) fn by_name<'a>(names: impl Iterator<Item = &'a QueueName>) -> Self {
        Self { places: names.map(|name| (0, name.clone())).collect(), rank_of_last: None }
    }

    /// If the last queue of the previous page was deleted, a list that is not sorted by name starts again from the top.
    pub(super) fn into_page(
        mut self,
        request: &v1::ListQueuesRequest,
        is_listed: impl Fn(&str) -> bool,
    ) -> Page<QueueName> {
        let last = request.after.as_str();
        let rank_of_last = match request.order() {
            QueueOrder::Unspecified => Some(0),
            // The place of a hidden queue would reveal that it exists, and how long it is.
            _ => self.rank_of_last.filter(|_| is_listed(last)),
        };

        self.places.retain(|(_, name)| is_listed(name.as_str()));
        self.places.sort_unstable();
        let skipped = rank_of_last.map_or(0, |rank_of_last| {
            self.places.partition_point(|(rank, name)| (*rank, name.as_str()) <= (rank_of_last, last))
        });
        Page::new(self.places.into_iter().map(|(_, name)| name), skipped, request.limit)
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
            limit,
            ..Default::default()
        };
        let page =
            Ranking::new(all.into_iter(), &request, Millis::new(100_000)).into_page(&request, is_listed);
        (page.names.iter().map(QueueName::as_str).collect(), page.skipped, page.total)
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
        assert!(check_request(&request).is_err());
    }

    #[test]
    fn topics_are_paged_by_name() {
        let page = |after: &str| {
            let request = v1::ListTopicsRequest { after: after.to_owned(), limit: 2, ..Default::default() };
            let page = topics(["c", "a", "b"].map(|name| name.parse().unwrap()).into(), &request);
            (
                String::from_iter(page.names.iter().map(TopicName::as_str)),
                page.skipped,
                page.total,
                page.has_more(),
            )
        };
        assert_eq!(page(""), ("ab".to_owned(), 0, 3, true));
        assert_eq!(page("b"), ("c".to_owned(), 2, 3, false));
    }
}
