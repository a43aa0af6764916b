//! Seeds that once found a bug.
//!
//! A change to the code or to the plan alters the run of a seed, so a seed may no longer reproduce its bug. The list is
//! kept because each entry describes a case that no hand-written test had covered.

use crate::{all_cores, assert_seeds_pass};

/// Each seed with the bug that it found.
const SEEDS: &[(u64, &str)] = &[
    (3945, "a node that had just joined waited forever for a repair, because the damage hid its membership"),
    (1005, "a node joined before the founders were recorded, so the cluster never formed"),
    (147, "a node that lost its disk at the end of a move was ready before it voted again"),
    (265, "the leader copied its own copy of a small entry forever"),
    (27, "an error advised a producer to retry a message that exceeded the whole backlog limit"),
    (620, "a node stopped because the read of a segment failed while the segment was deleted"),
    (1004, "the row of a cancelled message outlived its block, so the state could not be loaded"),
    (4, "a node with a damaged identity file did not start"),
    (15, "log damage found by a read did not make the next start quarantine the data directory"),
    (3, "after a failed fsync, a restarted node trusted bytes that were only in the page cache"),
    (55, "replication to a follower stopped forever when the log was purged under its stream"),
    (213, "a membership change that a leader left half done was never completed"),
    (30, "a node was ready while its previous incarnation still counted towards the majority"),
    (834, "a message was reported as not sent, but was sent later"),
    (116, "a message that may have been stored in a lost session was resent in the next session"),
    (463, "a node whose newest snapshot file was damaged did not start on a purged log"),
    (75, "an interrupted quarantine left an old log to a new incarnation"),
    (
        560,
        "a leader whose transfer target had died blocked the group; with all clocks different, leaders kept changing",
    ),
    (998, "a node was ready during a membership change, and a half-done change went unnoticed"),
    (1795, "a node was ready while a membership change was in its log but not yet applied"),
    (
        8542,
        "a leader that stepped down voted for its transfer target without comparing logs, so confirmed entries were lost",
    ),
    (321, "a purge accepted by a cut-off node was applied late, after the client had retried elsewhere"),
    (430, "the same late purge as in seed 321, by another path"),
    (6444, "a process that died after a failed fsync, before recording it, left a log that was trusted"),
    (
        3247,
        "replication to a follower stopped forever: a finished stream consumed data meant for the next one",
    ),
    (1571, "installing a snapshot truncated the log that held one of its blocks, and the node stopped"),
    (
        7727,
        "a node whose clock had jumped before its election used that clock as leader, so leases expired hours early",
    ),
    (
        1215,
        "a follower installed a snapshot of entries that were in its log, and openraft's progress went backwards",
    ),
    (298, "a follower reported a commit index below its applied index"),
    (
        91,
        "a group's time stood still after a leader with a fast clock, so delayed messages were never delivered",
    ),
    (
        280,
        "an answered request to open a producer was applied again after later ones, and took the producer back",
    ),
    (
        2302,
        "a consumer that had lost its node returned buffered messages after other consumers had received later ones",
    ),
    (
        2737,
        "a node failed because a slow snapshot install removed blocks that had been received for the next snapshot",
    ),
    (92, "the checker did not know that a stream's retention ends when two clocks jump ahead by hours"),
    (135, "the checker did not know that a crash can undo a truncation of the log"),
    (2374, "the simulator truncated the newest segment, because a file without a complete write followed it"),
    (
        3251,
        "with --chaos 3, a leader whose rebuilt rows lacked a block could neither commit nor send a snapshot",
    ),
];

#[test]
#[ignore = "run by `cargo xtask check sim`"]
fn regression_seeds_pass() {
    let _cores = all_cores();
    let reports = assert_seeds_pass(SEEDS.iter().map(|(seed, _)| *seed));
    assert_eq!(reports.len(), SEEDS.len());
}
