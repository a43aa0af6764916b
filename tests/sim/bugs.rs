//! The list of planted bugs: deliberate mistakes in production code that the simulator can enable, to verify that its
//! invariant checks detect them.
//!
//! To add one, guard the mistake with [`quorate_types::simulation::bug_enabled`] and add its name here. A bug that random seeds
//! rarely trigger gets a scenario in `tests/rare_faults.rs` instead.

/// Names of the planted bugs that random seeds must detect.
pub const BUGS: &[&str] = &[
    // Storage.
    "skip the fsync",
    "acknowledge before the fsync",
    "continue after a failed fsync",
    "ignore checksums",
    "retire a segment that is still in use",
    "an unreadable sector stops the node",
    "write rows ahead of the log",
    // Consensus.
    "forget the vote",
    "vote with an empty disk",
    "confirm before commit",
    "purge one entry too many",
    "apply an entry twice",
    "a snapshot leaves out a row",
    "read without a quorum check",
    "connect by name only",
    // The state machine.
    "ignore the attempt number of a settlement",
    "treat a nack as an ack",
    "an attempt is not counted",
    "a commit with a stale lease still publishes",
    "leases of a detached consumer are dropped",
    "a dead letter is lost",
    "a seek does not revoke leases",
    "a paused queue delivers",
    "ignore the identity of a reattaching consumer",
    "two consumers are active",
    "two consumers share a key",
    "deliver expired messages",
    "a full backlog does not evict",
    "a full backlog accepts publishes",
    "one publish in fifty is not routed",
    "a message forwarded by two paths is stored twice",
    "a snapshot loses session sequence numbers",
    "accept a fenced producer",
    "a refusal uses up a producer's number",
    "a duplicate message ID is not detected",
    "the identifier of a message with QoS 2 is forgotten",
    // Nodes and clients.
    "a backfill misses a message",
    "a header binding misses a message",
    "forwarded messages lose their order",
    "compaction copies the wrong message",
    "compaction drops the newest value of a key",
    "a dead letter is replaced by its neighbour",
    "moving blocks mixes up messages",
    "the summary of a page omits a message",
    "a reply is matched to the wrong request",
    "expire nodes too early",
    "retry with a new sequence number",
    "ignore the key when choosing a shard",
    "a leader short of disk or memory keeps leading",
    "a sick leader keeps leading",
    "a link ignores its checkpoint",
    "a connection does not wait for an earlier will",
];

/// Looks up a name in [`BUGS`] and returns it as a static string.
#[must_use]
pub fn find_bug(name: &str) -> Option<&'static str> {
    BUGS.iter().find(|bug| **bug == name).copied()
}
