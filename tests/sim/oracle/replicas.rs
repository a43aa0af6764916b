//! Invariant: once the cluster is idle, all replicas of a group have the same state.

use super::Violation;
use quorate_consensus::{Group, GroupStatus};
use quorate_types::GroupId;
use std::collections::BTreeMap;

/// Checks that all replicas of each group have the same applied index and state hash. The error describes a difference.
pub(super) fn check_converged(replicas: &[(String, Vec<Group>)]) -> Result<(), String> {
    let mut seen: BTreeMap<GroupId, (&str, GroupStatus)> = BTreeMap::new();
    for (node, groups) in replicas {
        for group in groups {
            let status = group.status();
            let (other, first) = seen.entry(group.id()).or_insert_with(|| (node, status.clone()));
            if (first.applied, first.state_hash) != (status.applied, status.state_hash) {
                return Err(format!(
                    "group {}: {other} has applied {:?}, {node} {:?}",
                    group.id(),
                    first.applied,
                    status.applied
                ));
            }
        }
    }
    Ok(())
}

/// Compares the rows of the replicas. The state hash covers only the applied entries, not the resulting state.
pub(super) fn check_same_rows(replicas: &[(String, Vec<Group>)]) -> Result<(), Violation> {
    let mut seen: BTreeMap<GroupId, (&str, u64)> = BTreeMap::new();
    for (node, groups) in replicas {
        for group in groups {
            let rows = group.read(|machine| {
                let mut hash = xxhash_rust::xxh3::Xxh3Default::new();
                for (key, value) in machine.image() {
                    hash.update(&key);
                    hash.update(&value);
                }
                hash.digest()
            });
            let (other, first) = *seen.entry(group.id()).or_insert((node, rows));
            if first != rows {
                let detail = format!("the rows of group {} differ between {other} and {node}", group.id());
                return Err(Violation::new("replicas", detail));
            }
        }
    }
    Ok(())
}
