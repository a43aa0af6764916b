//! Computes rates from the counters that consecutive requests have seen. Without requests, they cost no work.

use parking_lot::Mutex;
use quorate_types::GroupId;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A rate is the average over at least this time. Requests in between see the previous rate.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// An older sample is forgotten, because an average over hours says little about the present.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);

/// The object whose counters are sampled.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Counted {
    Queue(GroupId, String),
    /// All queues of a virtual host. Its sample only shows that each queue has one.
    AllQueues(GroupId),
    /// The sum of the queues that a user sees in a virtual host.
    Totals(GroupId, String),
    Exchange(GroupId, String),
}

/// A counter, and its increase per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counter {
    pub(crate) total: u64,
    pub(crate) rate: f64,
}

impl Counter {
    pub(crate) fn add(&mut self, other: Self) {
        self.total += other.total;
        self.rate += other.rate;
    }
}

/// Writes each counter as RabbitMQ does: as `NAME` and `NAME_details.rate`.
pub(crate) fn counters_json(names: &[&str], counters: &[Counter]) -> Json {
    let mut json = json!({});
    for (name, counter) in names.iter().zip(counters) {
        json[name] = counter.total.into();
        json[format!("{name}_details")] = json!({ "rate": (counter.rate * 10.0).round() / 10.0 });
    }

    json
}

/// The last sample of each object.
#[derive(Default)]
pub(crate) struct Rates(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    by_object: BTreeMap<Counted, Sample>,
    pruned_at: Option<Instant>,
}

struct Sample {
    taken_at: Instant,
    /// From when on a request gets real rates.
    ready_at: Instant,
    counters: Vec<Counter>,
}

impl Rates {
    /// From when on [`Self::observe`] returns real rates for an object. `None` if the object needs a first sample.
    pub(crate) fn ready_at(&self, object: &Counted) -> Option<Instant> {
        let samples = self.0.lock();
        let sample =
            samples.by_object.get(object).filter(|sample| sample.taken_at.elapsed() < INTERVAL_MAX)?;

        Some(sample.ready_at)
    }

    /// Returns the totals with their rates. The rates of the first request for an object are 0.
    pub(crate) fn observe<const N: usize>(&self, object: Counted, totals: [u64; N]) -> [Counter; N] {
        let now = Instant::now();
        let mut counters = totals.map(|total| Counter { total, rate: 0.0 });

        let mut samples = self.0.lock();
        if samples.pruned_at.is_none_or(|at| now - at >= INTERVAL_MAX) {
            samples.by_object.retain(|_, sample| now - sample.taken_at < INTERVAL_MAX);
            samples.pruned_at = Some(now);
        }

        // An object that has never counted anything really has the rate 0.
        let ready_at = if totals == [0; N] { now } else { now + INTERVAL_MIN };
        let first = || Sample { taken_at: now, ready_at, counters: counters.into() };

        let sample = samples.by_object.entry(object).or_insert_with(first);
        if now - sample.taken_at >= INTERVAL_MAX {
            *sample = first();
        }
        let elapsed = now - sample.taken_at;

        for (counter, old) in counters.iter_mut().zip(&sample.counters) {
            let change = counter.total as f64 - old.total as f64;
            counter.rate = if elapsed < INTERVAL_MIN { old.rate } else { change / elapsed.as_secs_f64() };
        }
        if elapsed >= INTERVAL_MIN {
            *sample = Sample { taken_at: now, ready_at: sample.ready_at, counters: counters.into() };
        }

        counters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_is_the_average_since_the_last_sample() {
        let rates = Rates::default();
        let rate_at = |total| rates.observe(Counted::Queue(GroupId::new(1), "q".to_owned()), [total])[0].rate;
        assert_eq!(rate_at(1_000), 0.0);

        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(rate_at(1_600), 20.0);
        assert_eq!(rate_at(1_601), 20.0, "a second client sees the same rate");

        tokio::time::advance(2 * INTERVAL_MAX).await;
        assert_eq!(rate_at(9_000), 0.0);
    }
}
