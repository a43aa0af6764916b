//! Decides when the leader sends its next request to a follower.
//!
//! A request costs both nodes about the same, whether it has one small entry or many. So a request that no client waits
//! for is held back briefly, and later entries join it. This does not change when an entry counts as committed.

use quorate_types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

/// After entries were sent, a request that carries only a commit index waits up to this long for the next entries. This
/// halves the requests for a publisher that waits for each confirm. The value is longer than a typical confirm takes.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// The time between two requests to a follower that the majority does not need. If another follower stalls, confirms
/// wait up to this long, once.
const SPARE_INTERVAL: Duration = Duration::from_millis(5);

/// A request of this size gains nothing from growing, and the follower may be catching up.
const LARGE_REQUEST_BYTES: usize = 1 << 20;

/// A request with entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentEntries {
    pub(super) at: Instant,
    pub(super) last_index: u64,
    pub(super) bytes: usize,
    /// Whether an entry contains messages. After other entries, such as declarations, a client of the follower often
    /// waits until the follower has applied them.
    pub(super) has_messages: bool,
}

/// The recent history of one append stream.
#[derive(Debug)]
pub(super) struct Pacing {
    follower: NodeId,
    /// See [`crate::replica::Replica::appended`].
    appended: watch::Receiver<u64>,
    /// See [`crate::replica::Replica::read_indexes`].
    read_indexes: watch::Receiver<BTreeMap<NodeId, u64>>,
    last_sent: Option<SentEntries>,
    /// The requests so far let the follower apply the log up to this index.
    applicable: u64,
    /// The highest index that the follower has acknowledged.
    acknowledged: u64,
    /// The entry at `acknowledged` was committed without this follower.
    is_spare: bool,
}

/// The event or time that the next request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delay {
    None,
    /// An entry after the index `after`, or the time `until`.
    NextEntry {
        after: u64,
        until: Instant,
    },
    Until(Instant),
}

impl Pacing {
    pub(super) fn new(
        follower: NodeId,
        appended: watch::Receiver<u64>,
        read_indexes: watch::Receiver<BTreeMap<NodeId, u64>>,
    ) -> Self {
        Self {
            follower,
            appended,
            read_indexes,
            last_sent: None,
            applicable: 0,
            acknowledged: 0,
            is_spare: false,
        }
    }

    /// Records a request that lets the follower apply the log up to `index`.
    pub(super) fn record_applicable(&mut self, index: u64) {
        self.applicable = self.applicable.max(index);
    }

    pub(super) fn record_sent(&mut self, entries: SentEntries) {
        self.last_sent = Some(entries);
    }

    /// Records that the follower has the log up to `index`, while the leader has applied it up to `applied`.
    pub(super) fn record_acknowledged(&mut self, index: u64, applied: u64) {
        if index > self.acknowledged {
            self.acknowledged = index;
            self.is_spare = applied >= index;
        }
    }

    /// Waits until the next request is due for a follower without consumers. It is due at once if a read on that node waits for it.
    pub(super) async fn wait(&mut self) {
        let delay = self.delay();
        let is_needed =
            |indexes: &BTreeMap<NodeId, u64>| indexes.get(&self.follower) > Some(&self.applicable);

        tokio::select! {
            biased;
            () = delay.wait(&mut self.appended) => {}
            Ok(_) = self.read_indexes.wait_for(is_needed) => {}
        }
    }

    fn delay(&self) -> Delay {
        let Some(sent) = self.last_sent else { return Delay::None };

        if self.is_spare && sent.has_messages && sent.bytes < LARGE_REQUEST_BYTES {
            Delay::Until(sent.at + SPARE_INTERVAL)
        } else {
            Delay::NextEntry { after: sent.last_index, until: sent.at + COMMIT_DELAY }
        }
    }
}

impl Delay {
    /// Waits until the delay has ended. `appended` is the index of the leader's last entry.
    async fn wait(self, appended: &mut watch::Receiver<u64>) {
        match self {
            Self::None => {}
            Self::NextEntry { after, until } => {
                // The sender belongs to the replica, which outlives the stream.
                drop(timeout_at(until, appended.wait_for(|last| *last > after)).await);
            }
            Self::Until(until) => sleep_until(until).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: NodeId = NodeId::new(2);

    struct Leader {
        appended: watch::Sender<u64>,
        read_indexes: watch::Sender<BTreeMap<NodeId, u64>>,
    }

    fn start() -> (Leader, Pacing) {
        let leader = Leader { appended: watch::Sender::new(7), read_indexes: watch::Sender::default() };
        let pacing = Pacing::new(FOLLOWER, leader.appended.subscribe(), leader.read_indexes.subscribe());

        (leader, pacing)
    }

    fn small(last_index: u64) -> SentEntries {
        SentEntries { at: Instant::now(), last_index, bytes: 300, has_messages: true }
    }

    fn holds_entries_back(pacing: &Pacing) -> bool {
        matches!(pacing.delay(), Delay::Until(_))
    }

    #[test]
    fn follower_is_paced_only_until_the_majority_needs_it() {
        let (_leader, mut pacing) = start();
        pacing.record_sent(small(7));
        pacing.record_acknowledged(7, 7);
        assert!(holds_entries_back(&pacing));

        pacing.record_sent(small(9));
        pacing.record_acknowledged(9, 8);
        assert!(!holds_entries_back(&pacing));

        // The response to a request that carried only the commit index.
        pacing.record_acknowledged(9, 9);
        assert!(!holds_entries_back(&pacing));
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_waits_for_the_next_entry_or_the_end_of_the_delay() {
        let (leader, mut pacing) = start();
        let start = Instant::now();

        pacing.wait().await;
        assert_eq!(start.elapsed(), Duration::ZERO);

        pacing.record_sent(small(7));
        pacing.wait().await;
        assert_eq!(start.elapsed(), COMMIT_DELAY);

        pacing.record_sent(small(8));
        futures::future::join(pacing.wait(), async { leader.appended.send_replace(9) }).await;
        assert_eq!(start.elapsed(), COMMIT_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn read_on_the_follower_waits_for_no_timer() {
        for (applied_by_leader, delay) in [(6, COMMIT_DELAY), (7, SPARE_INTERVAL)] {
            let (leader, mut pacing) = start();
            let read = async |node| leader.read_indexes.send_modify(|indexes| _ = indexes.insert(node, 7));
            pacing.record_sent(small(7));
            pacing.record_applicable(6);
            pacing.record_acknowledged(7, applied_by_leader);
            let start = Instant::now();

            futures::future::join(pacing.wait(), read(FOLLOWER)).await;
            pacing.wait().await;
            assert_eq!(start.elapsed(), Duration::ZERO);

            // Neither a read that has its entries, nor one on another node, ends a delay.
            pacing.record_applicable(7);
            futures::future::join(pacing.wait(), read(NodeId::new(3))).await;
            assert_eq!(start.elapsed(), delay);
        }
    }

    #[test]
    fn catching_up_and_declarations_are_not_slowed() {
        let large = SentEntries { bytes: LARGE_REQUEST_BYTES, ..small(7) };
        let declaration = SentEntries { has_messages: false, ..small(7) };

        for sent in [large, declaration] {
            let (_leader, mut pacing) = start();
            pacing.record_sent(sent);
            pacing.record_acknowledged(7, 100);
            assert!(!holds_entries_back(&pacing));
        }
    }
}
