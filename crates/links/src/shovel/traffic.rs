//! Measures a shovel's messages, and the workers at its destination.

use super::source::Held;
use quorate_amqp::codec::Properties;
use std::time::Duration;
use tokio::time::Instant;

/// Until their rate is known, the workers are assumed to take one message in this many seconds.
const SECONDS_PER_MESSAGE_MAX: u64 = 10;

/// The shortest time over which that rate is measured.
const SAMPLE_TIME: Duration = Duration::from_millis(250);

/// Messages that expire are fetched for at most this time, which covers the round trips to any source.
const AHEAD_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Traffic {
    /// The average size of recent messages. RabbitMQ closes a connection whose prefetch stays unread, and the next connection must
    /// not ask for too much again.
    pub(super) message_bytes: usize,
    /// The shortest expiration in the last batch that had any.
    message_ttl: Option<Duration>,
    acks_per_second: u32,
    sampled_at: Option<Instant>,
    sampled_acks: u64,
}

impl Traffic {
    /// The estimate falls slowly, so that messages of mixed sizes do not change the prefetch with each batch.
    pub(super) fn record_size(&mut self, average_bytes: usize) {
        self.message_bytes = average_bytes.max(self.message_bytes - self.message_bytes / 8);
    }

    /// Records a stored batch, and the number of messages that the workers have ever acked.
    pub(super) fn record_progress(&mut self, batch: &[Held], acked: u64) {
        self.message_ttl = batch.iter().filter_map(expiration_of).min().or(self.message_ttl);

        let elapsed = self.sampled_at.map_or(Duration::MAX, |at| at.elapsed());
        if elapsed >= SAMPLE_TIME {
            let rate = u128::from(acked.saturating_sub(self.sampled_acks)) * 1_000 / elapsed.as_millis();
            self.acks_per_second = rate.try_into().unwrap_or(u32::MAX);
            self.sampled_at = Some(Instant::now());
            self.sampled_acks = acked;
        }
    }

    /// Number of waiting messages that the workers take well before these expire. `None` if they do not expire.
    pub(super) fn taken_in_time(&self, queue_ttl: Option<Duration>) -> Option<u64> {
        let ttl = queue_ttl.into_iter().chain(self.message_ttl).min()?;
        let measured = ((ttl / 4).min(AHEAD_MAX) * self.acks_per_second).as_secs();

        Some(measured.max(ttl.as_secs() / SECONDS_PER_MESSAGE_MAX))
    }
}

fn expiration_of(held: &Held) -> Option<Duration> {
    let text = Properties::decode(&held.message.properties).ok()?.expiration?;

    str::from_utf8(text).ok()?.parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fast_workers_get_more_messages_that_expire_soon() {
        let ttl = Some(Duration::from_secs(4));
        let mut traffic = Traffic::default();
        traffic.record_progress(&[], 1_000);
        assert_eq!(traffic.taken_in_time(ttl), Some(0));

        tokio::time::advance(Duration::from_secs(2)).await;
        traffic.record_progress(&[], 1_100);
        assert_eq!([traffic.taken_in_time(ttl), traffic.taken_in_time(None)], [Some(50), None]);
    }
}
