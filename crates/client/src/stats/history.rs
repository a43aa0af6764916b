//! Ten minutes of counters in a ring of fixed size, and the rates that follow from them.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The ring keeps this many points, [`History::INTERVAL`] apart.
const POINTS_MAX: usize = 60;
/// The newest few points are also kept if they are closer together, so that a new object has a rate after a second.
const RECENT_MAX: usize = 4;
/// A current rate is the average over at least this time, if the history is long enough. Shorter times are noisy.
const RATE_WINDOW: Duration = Duration::from_secs(3);
/// By default, no rate is computed for a time shorter than this.
const RATE_WINDOW_MIN: Duration = Duration::from_millis(900);
/// The most counters of one key. A queue has this many.
const COUNTERS_MAX: usize = 4;

/// Values over time, oldest first. Each time is in milliseconds since 1970.
pub type Series = Vec<(u64, f64)>;

/// Names the counters of one object. The comment of each variant lists them in order.
#[derive(Clone, Copy, Debug, Hash)]
pub enum Key<'a> {
    /// Messages published and delivered in a virtual host.
    Traffic(&'a str),
    /// Waiting messages and dead letters of a virtual host. These are current values, not counters.
    Amounts(&'a str),
    /// Messages routed, acked and redelivered in a queue, and its length, by virtual host and name.
    Queue(&'a str, &'a str),
    /// Messages published and unrouted in a topic, by virtual host and name.
    Topic(&'a str, &'a str),
    /// Messages published through a node.
    Node(u64),
}

/// One of the counters of a [`Key`].
#[derive(Clone, Copy, Debug)]
pub enum Counter {
    /// Messages that arrived in a queue.
    Routed,
    /// Messages that consumers acked.
    Acked,
    /// Deliveries after the first attempt.
    Redelivered,
    /// Messages that were published.
    Published,
    /// Deliveries to consumers.
    Delivered,
    /// Messages that matched no binding and were discarded.
    Unrouted,
    /// The current number of ready and delayed messages.
    Waiting,
    /// The current number of dead letters.
    DeadLetters,
    /// The current number of ready, leased and delayed messages in a queue.
    Length,
}

impl Counter {
    /// The counter's place among the counters of its key.
    fn index(self) -> usize {
        match self {
            Self::Routed | Self::Published | Self::Waiting => 0,
            Self::Acked | Self::Delivered | Self::Unrouted | Self::DeadLetters => 1,
            Self::Redelivered => 2,
            Self::Length => 3,
        }
    }
}

/// The increase per second of each counter of a [`Key`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rates([f64; COUNTERS_MAX]);

impl std::ops::Index<Counter> for Rates {
    type Output = f64;

    fn index(&self, counter: Counter) -> &f64 {
        &self.0[counter.index()]
    }
}

/// The counters of one object at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counters {
    /// A hash of the object's [`Key`]. The key itself is not stored, because names can be long.
    id: u64,
    values: [u64; COUNTERS_MAX],
}

impl Counters {
    pub(super) fn new<const N: usize>(key: Key<'_>, values: [u64; N]) -> Self {
        let values = std::array::from_fn(|index| values.get(index).copied().unwrap_or_default());

        Self { id: id_of(key), values }
    }
}

fn id_of(key: Key<'_>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// The counters of all objects in one sample.
#[derive(Debug)]
struct Point {
    /// Monotonic time, for computing rates.
    at: Instant,
    /// Wall-clock time, for display.
    clock_ms: u64,
    /// Sorted by ID.
    counters: Box<[Counters]>,
}

impl Point {
    fn get(&self, id: u64) -> Option<&Counters> {
        self.counters.get(self.counters.binary_search_by_key(&id, |counters| counters.id).ok()?)
    }

    /// Returns `None` if the object is missing at either point or was recreated in between, or if the points have the
    /// same time.
    fn rates_since(&self, earlier: &Self, id: u64) -> Option<Rates> {
        let (now, before, elapsed) = (self.get(id)?, earlier.get(id)?, self.at - earlier.at);
        // Only the first counter shows a reset reliably. The count of deliveries also decreases when a message is purged.
        let is_reset = now.values[0] < before.values[0];
        let rate = |index: usize| {
            now.values[index].saturating_sub(before.values[index]) as f64 / elapsed.as_secs_f64()
        };
        (!is_reset && !elapsed.is_zero()).then(|| Rates(std::array::from_fn(rate)))
    }
}

/// The counters of recent samples. Clones share their points.
#[derive(Clone, Debug)]
pub struct History {
    /// No rate is computed for a time shorter than this.
    window_min: Duration,
    /// Points that are at least [`Self::INTERVAL`] apart, oldest first.
    ring: VecDeque<Arc<Point>>,
    /// The newest points, however close together, oldest first.
    recent: VecDeque<Arc<Point>>,
}

impl Default for History {
    fn default() -> Self {
        Self::new(RATE_WINDOW_MIN)
    }
}

impl History {
    /// Time between two points of the ring.
    pub const INTERVAL: Duration = Duration::from_secs(10);

    /// An empty history that computes no rate for a time shorter than `window_min`.
    pub fn new(window_min: Duration) -> Self {
        Self { window_min, ring: VecDeque::new(), recent: VecDeque::new() }
    }

    pub(super) fn push(&mut self, at: Instant, clock_ms: u64, mut counters: Vec<Counters>) {
        counters.sort_unstable_by_key(|counters| counters.id);
        let point = Arc::new(Point { at, clock_ms, counters: counters.into() });
        if self.ring.back().is_none_or(|newest| at - newest.at >= Self::INTERVAL) {
            self.ring.push_back(Arc::clone(&point));
        }
        self.recent.push_back(point);
        self.ring.drain(..self.ring.len().saturating_sub(POINTS_MAX));
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
    }

    /// The rates over the last few seconds. `None` if they have not been measured yet.
    pub fn rates(&self, key: Key<'_>) -> Option<Rates> {
        self.rates_over(key, RATE_WINDOW)
    }

    /// The rate of one counter over the last few seconds.
    pub fn rate(&self, key: Key<'_>, counter: Counter) -> Option<f64> {
        self.rates(key).map(|rates| rates[counter])
    }

    /// The rates over at least `window`, or over all of the object's history if that is shorter.
    pub fn rates_over(&self, key: Key<'_>, window: Duration) -> Option<Rates> {
        let (id, newest, oldest_recent) = (id_of(key), self.recent.back()?, self.recent.front()?);
        let older = self.ring.iter().rev().filter(|point| point.at < oldest_recent.at);
        let mut rates = None;
        for point in
            self.recent.iter().rev().chain(older).filter(|point| newest.at - point.at >= self.window_min)
        {
            rates = newest.rates_since(point, id).or(rates);
            if rates.is_some() && newest.at - point.at >= window {
                break;
            }
        }
        rates
    }

    /// The rate of a counter over the last ten minutes. The last value is the current rate.
    pub fn rate_series(&self, key: Key<'_>, counter: Counter) -> Series {
        let id = id_of(key);
        let points: Vec<_> = self.ring.iter().filter(|point| point.get(id).is_some()).collect();
        let rate =
            |pair: &[&Arc<Point>]| Some((pair[1].clock_ms, pair[1].rates_since(pair[0], id)?[counter]));
        let current =
            self.recent.back().zip(self.rates(key)).map(|(newest, rates)| (newest.clock_ms, rates[counter]));
        points.windows(2).filter_map(rate).chain(current).collect()
    }

    /// The value of a counter over the last ten minutes.
    pub fn value_series(&self, key: Key<'_>, counter: Counter) -> Series {
        let id = id_of(key);
        let points = self.ring.iter().chain(self.recent.back());
        points
            .filter_map(|point| Some((point.clock_ms, point.get(id)?.values[counter.index()] as f64)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key<'static> = Key::Queue("shop", "billing");

    /// A history with one sample for each (second, counter).
    fn history(samples: impl IntoIterator<Item = (u64, u64)>) -> History {
        let (start, mut history) = (Instant::now(), History::default());
        for (second, value) in samples {
            let counters = vec![Counters::new(KEY, [value])];
            history.push(start + Duration::from_secs(second), second * 1_000, counters);
        }
        history
    }

    #[tokio::test]
    async fn current_rate_follows_a_change_that_a_longer_window_averages() {
        let history = history((0..=100).map(|second| (second, 10 * second.min(70))));
        assert_eq!(history.rates(KEY), Some(Rates([0.0; COUNTERS_MAX])));
        assert_eq!(history.rates_over(KEY, Duration::from_secs(60)), Some(Rates([5.0, 0.0, 0.0, 0.0])));
        assert_eq!(history.rate_series(KEY, Counter::Routed)[6..8], [(70_000, 10.0), (80_000, 0.0)]);
    }

    #[tokio::test]
    async fn new_or_recreated_object_has_no_rate() {
        assert_eq!(history([(0, 5)]).rates(KEY), None);
        assert_eq!(history([(0, 500), (10, 5)]).rates(KEY), None);
        assert_eq!(history([(0, 500), (10, 5), (11, 7)]).rates(KEY), Some(Rates([2.0, 0.0, 0.0, 0.0])));
    }

    #[tokio::test]
    async fn history_stays_below_12_mb() {
        let history = history((0..10_000).map(|second| (second, second)));
        assert_eq!(history.value_series(KEY, Counter::Routed).first(), Some(&(9_400_000, 9_400.0)));
        // A point has up to 1,000 counters each for queues, topics and virtual hosts, and a few for nodes.
        assert!((history.ring.len() + history.recent.len()) * 3_100 * size_of::<Counters>() < 12_000_000);
    }
}
