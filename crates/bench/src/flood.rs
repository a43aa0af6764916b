//! The producer loop for [`Pace::Flood`](crate::Pace::Flood), which offers messages at a fixed rate to
//! overload a broker. Messages that are more than `LATENESS_MAX` behind their schedule are skipped.

use crate::load::StopCondition;
use crate::payload::PayloadBuilder;
use crate::producers::{ConfirmSender, ProducerTask};
use crate::report::FloodStats;
use crate::target::Producer;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A message that has not been sent this long after its scheduled time is skipped, so that no queue builds up.
const LATENESS_MAX: Duration = Duration::from_millis(100);
/// The resolution of Tokio's timers. Messages that are scheduled during one sleep are sent together.
const SLEEP_MIN: Duration = Duration::from_millis(1);

impl FloodStats {
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            offered: self.offered + other.offered,
            sent: self.sent + other.sent,
            failed: self.failed + other.failed,
        }
    }
}

/// Returns the number of messages that are scheduled within `elapsed`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "between 0 and 2^52")]
fn scheduled_count(per_second: f64, elapsed: Duration) -> u64 {
    (per_second * elapsed.as_secs_f64()).floor() as u64
}

impl<P: Producer> ProducerTask<P> {
    /// Offers this producer's share of `per_second` until the load ends. In the result, `failed` counts only the sends
    /// that fail immediately. The caller adds the confirms that fail.
    pub(crate) async fn flood(
        &mut self,
        per_second: NonZeroU64,
        started_at: Instant,
        confirms: ConfirmSender<P>,
    ) -> FloodStats {
        // One producer's share of the rate can be fractional.
        let rate = per_second.get() as f64 / f64::from(self.shared.load.producers);
        let mut payloads = PayloadBuilder::new(self.shared.load.message_bytes, self.index);
        let routing_key = format!("{}.{}", self.shared.load.routing_key, self.index);
        let topics = &self.shared.layout.topics;
        // `next_index` counts the messages that were sent or skipped.
        let (mut next_index, mut sent, mut failed) = (0, 0, 0);
        while self.should_send(next_index, started_at, Instant::now()) {
            let elapsed = started_at.elapsed();
            // Skip messages that are overdue because the window was full or the generator was too slow.
            next_index = scheduled_count(rate, elapsed.saturating_sub(LATENESS_MAX)).max(next_index);
            if next_index >= scheduled_count(rate, elapsed) {
                let next = started_at + Duration::from_secs_f64((next_index + 1) as f64 / rate);
                sleep_until(next.max(Instant::now() + SLEEP_MIN)).await;
                continue;
            }
            let topic = topics.get(usize::try_from(next_index).unwrap_or_default() % topics.len().max(1));
            let payload = payloads.build(self.shared.started.elapsed());
            let sent_at = Instant::now();
            let send_result =
                self.producer.send(topic.map_or("", String::as_str), &routing_key, payload).await;
            next_index += 1;
            sent += 1;
            match send_result {
                // The channel is still open: in a flood, the receiving task runs until `confirms` is dropped.
                Ok(confirm) => drop(confirms.send((sent_at, confirm))),
                Err(_) => failed += 1,
            }
        }
        let offered = match self.shared.load.until {
            StopCondition::Elapsed(duration) => scheduled_count(rate, duration),
            StopCondition::Messages(_) => next_index,
        };
        FloodStats { offered, sent, failed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_count_depends_only_on_elapsed_time() {
        assert_eq!(scheduled_count(10.0, Duration::ZERO), 0);
        assert_eq!(scheduled_count(10.0, Duration::from_millis(99)), 0);
        assert_eq!(scheduled_count(10.0, Duration::from_millis(1_050)), 10);
        assert_eq!(scheduled_count(0.5, Duration::from_secs(4)), 2);
    }

    #[test]
    fn merge_adds_all_counts() {
        let one = FloodStats { offered: 5, sent: 3, failed: 1 };
        assert_eq!(one.merge(one), FloodStats { offered: 10, sent: 6, failed: 2 });
    }
}
