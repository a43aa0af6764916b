//! Sums over the counts of a [`v1::QueueHealth`] and a [`v1::QueueActivity`].

use crate::v1;

impl v1::QueueHealth {
    /// Number of dead letters that wait for an operator.
    pub fn dead_letters(&self) -> u64 {
        self.kept_dead_letters + self.queued_dead_letters
    }

    /// Adds the same queue on another shard. A shard without messages looks like a work queue, so another purpose wins.
    pub fn add_shard(&mut self, other: Self) {
        self.purpose = self.purpose.max(other.purpose);
        self.kept_dead_letters += other.kept_dead_letters;
        self.queued_dead_letters += other.queued_dead_letters;
        self.failed += other.failed;
        self.next_release_ms = self.next_release_ms.into_iter().chain(other.next_release_ms).min();
        self.parked_from_ms =
            self.parked_from_ms.zip(other.parked_from_ms).map(|(one, other)| one.max(other));
        self.has_blocked_link |= other.has_blocked_link;
        self.has_paused_link |= other.has_paused_link;
    }
}

impl v1::QueueActivity {
    /// Adds the same queue on another shard.
    pub fn add_shard(&mut self, other: Self) {
        self.intervals.extend(other.intervals);
        self.last_progress_ms = self.last_progress_ms.max(other.last_progress_ms);

        for loss in other.losses {
            if let Some(known) =
                self.losses.iter_mut().find(|known| known.cause == loss.cause && known.kind == loss.kind)
            {
                known.count += loss.count;
                known.last_at_ms = known.last_at_ms.max(loss.last_at_ms);
            } else {
                self.losses.push(loss);
            }
        }
    }
}
