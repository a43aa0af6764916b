//! The settings of a node's Raft groups: timeouts, and thresholds for checkpoints and snapshots.

use crate::error::StartError;
use quorate_wire::ChannelOptions;
use std::time::Duration;

/// Settings of every group of a node. The defaults are production's; tests shorten them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusOptions {
    /// Interval between the heartbeats of an idle leader. Default 1/3 s, so that every third heartbeat shares a wake-up
    /// with the node's once-a-second tasks ([`crate::TickSchedule`]).
    pub heartbeat_interval: Duration,
    /// How long a replica without a leader waits before each pre-vote. Each voter waits another 100 ms for every voter
    /// with a lower id. Default 750 ms.
    pub election_timeout_min: Duration,
    /// The leader's lease: a follower refuses to vote for this long after the leader's last request. Default 1.2 s,
    /// which covers three heartbeats. It is well below half a session timeout, so a failover closes no consumers.
    pub election_timeout_max: Duration,
    /// Maximum time between a change of the state and its checkpoint. Default 5 s.
    pub checkpoint_interval: Duration,
    /// Bytes of applied log that trigger a checkpoint. Roughly limits the replay after a restart. Default 16 MiB.
    pub checkpoint_bytes: u64,
    /// Changed rows that trigger a checkpoint. Default 16,384. An active topic with one queue changes four rows,
    /// however many messages it receives. A checkpoint is already due at 512 rows and 256 KiB of log, unless the previous one was
    /// too recent.
    pub checkpoint_rows: usize,
    /// Bytes of applied log that trigger a snapshot. Default 64 MiB, the size of one log segment file. If four
    /// times the last snapshot is more, that amount applies, and [`Self::snapshot_entries`] grows by the same factor.
    pub snapshot_bytes: u64,
    /// Applied entries that trigger a snapshot. Default 100,000.
    pub snapshot_entries: u64,
    /// Maximum bytes of log retained although a snapshot covers them, for followers that are behind. All groups of a node
    /// share this budget ([`crate::Registry::divide_log_budget`]). Default 64 MiB.
    pub tail_bytes: u64,
    /// Maximum entries retained although a snapshot covers them, for followers that are behind. Default 50,000.
    pub tail_entries: u64,
    /// Maximum bytes in one append request, which always has at least one entry. Default 4 MiB, the size of a full
    /// batch.
    pub append_bytes: usize,
    /// Maximum number of connections that carry log entries, in both directions together. A leader needs one for each
    /// follower. Without it, the leader sends one request at a time, and the follower notices a crash only when the lease
    /// expires. Default 16,384.
    pub append_connections_max: usize,
    /// Time after which an unanswered append, or a request for a copy of a damaged entry, fails. Default 3 s, so that a
    /// slow fsync does not cause a retransmission. It starts again whenever bytes of an append arrive.
    pub request_timeout: Duration,
    /// Time without progress after which a snapshot transfer is aborted and restarted. Default 20 s. The final install
    /// is limited only by [`Self::transfer_timeout`].
    pub transfer_idle_timeout: Duration,
    /// Maximum duration of a snapshot transfer, and of the retention of its blocks. Default 10 minutes.
    pub transfer_timeout: Duration,
    /// Maximum bytes of one group's log retained for a follower that is catching up, by entries or by a snapshot. It is less if
    /// the disk has little room ([`crate::Registry::divide_log_budget`]). Default 1 GiB.
    pub catch_up_bytes: u64,
    /// The free disk space that a snapshot for a replica without a vote must leave, in bytes. Otherwise the replica refuses the
    /// snapshot, and the leader tries again. Default 0.
    pub copy_free_bytes_min: u64,
    /// The leader moves the payloads of small log entries into large ones while a group retains at least this many
    /// ([`quorate_machine::VhostState::movable_entries`]). Default 16,384, which takes about 4 MB of memory.
    pub merge_entries_min: u64,
    /// Settings of the channels to peers.
    pub channel: ChannelOptions,
}

impl Default for ConsensusOptions {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_nanos(1_000_000_000 / 3),
            election_timeout_min: Duration::from_millis(750),
            election_timeout_max: Duration::from_millis(1_200),
            checkpoint_interval: Duration::from_secs(5),
            checkpoint_bytes: 16 << 20,
            checkpoint_rows: 16_384,
            snapshot_bytes: 64 << 20,
            snapshot_entries: 100_000,
            tail_bytes: 64 << 20,
            tail_entries: 50_000,
            append_bytes: 4 << 20,
            append_connections_max: 16_384,
            request_timeout: Duration::from_secs(3),
            transfer_idle_timeout: Duration::from_secs(20),
            transfer_timeout: Duration::from_secs(600),
            catch_up_bytes: 1 << 30,
            copy_free_bytes_min: 0,
            merge_entries_min: 1 << 14,
            channel: ChannelOptions::peer(),
        }
    }
}

/// Maximum entries in one append. Usually [`ConsensusOptions::append_bytes`] is reached first.
const APPEND_ENTRIES_MAX: u64 = 4_096;

impl ConsensusOptions {
    /// Builds openraft's configuration. [`crate::maintenance`] triggers snapshots and purges, because it can count
    /// bytes.
    pub(crate) fn raft_config(&self, name: String) -> Result<openraft::Config, StartError> {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: name,
            heartbeat_interval: ms(self.heartbeat_interval),
            // In a busy group, appends replace heartbeats.
            heartbeat_min_interval: Some(ms(self.heartbeat_interval / 2)),
            // [`crate::timers`] replaces openraft's heartbeat timer and its random election timeouts.
            enable_tick: false,
            enable_elect: false,
            election_timeout_min: ms(self.election_timeout_min),
            election_timeout_max: ms(self.election_timeout_max),
            install_snapshot_timeout: ms(self.transfer_idle_timeout),
            max_payload_entries: APPEND_ENTRIES_MAX,
            max_append_entries: Some(APPEND_ENTRIES_MAX),
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            purge_batch_size: 1,
            enable_pre_vote: Some(true),
            // Otherwise a restarted leader would campaign at once, without a pre-vote, and could depose its successor.
            enable_leader_restore: Some(false),
            // Otherwise the leader never resends entries to a follower that has acknowledged and then lost them.
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| StartError::Options(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_election_timeout_must_exceed_heartbeat() {
        assert!(ConsensusOptions::default().raft_config("g".into()).is_ok());
        let too_short =
            ConsensusOptions { election_timeout_min: Duration::from_millis(1), ..Default::default() };
        assert!(matches!(too_short.raft_config("g".into()), Err(StartError::Options { .. })));
    }
}
