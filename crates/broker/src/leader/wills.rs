//! Publishes the wills of MQTT clients when they are due.
//!
//! A will is part of the state, but the payload of a message must be in a log entry. So the leader proposes it. No quota or
//! shortage applies, because the client's next connection waits for the will.

use super::block_work::{LeaderTerm, Proposal};
use quorate_machine::Machine;
use std::future::ready;
use std::time::Duration;
use tokio::time::sleep;

/// The most wills of one step. One log entry can hold them.
const STEP_WILLS_MAX: usize = 1_000;

/// A step ends when its wills have this many bytes.
const STEP_BYTES_MAX: usize = 4 << 20;

/// The shortest time between two looks for work, so that a busy shard does not wake this task for each entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Publishes the wills of a shard until the term ends.
pub(super) async fn run(term: &LeaderTerm) {
    let mut applied = term.group.applied();

    while !term.has_ended() {
        applied.mark_unchanged();
        let proposals = term.group.read(due_wills);
        if !proposals.is_empty() {
            term.run_step(ready(Ok(proposals))).await;
            continue;
        }

        sleep(CHECK_INTERVAL).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

fn due_wills(machine: &Machine) -> Vec<Proposal> {
    let Some(shard) = machine.shard() else { return Vec::new() };
    let mut proposals = Vec::new();
    let mut bytes = 0;

    for will in shard.due_wills(machine.now()).take(STEP_WILLS_MAX) {
        bytes += will.fragment.len();
        proposals.push(Proposal { op: will.op.into(), fragment: will.fragment.into() });
        if bytes >= STEP_BYTES_MAX {
            break;
        }
    }
    proposals
}
