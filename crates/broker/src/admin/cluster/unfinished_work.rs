//! Finds the commands that have begun to change a virtual host, and the copies of groups that cannot end.
//!
//! No node can tell a slow command from an interrupted one, so both are reported.

use super::problems::problem;
use super::reports::Reports;
use quorate_machine::System;
use quorate_types::GroupId;
use quorate_types::units::format_rounded_size;
use quorate_wire::v1::{Group, Problem, Replica, Severity, UnfinishedWork};

/// Compares the system group's record of a virtual host with the state of its `group`.
pub(super) fn find_unfinished_work(
    system: &System,
    group: &Group,
    reports: &Reports,
) -> Option<UnfinishedWork> {
    let id = GroupId::new(group.id);
    let vhost = system.vhost_of(id)?;
    if system.is_restoring(vhost.id) {
        return Some(UnfinishedWork::Restore);
    }

    // Without a leader, a replica may lack the end of a command.
    reports.leader(id)?;
    let replicas = reports.nodes().filter_map(|node| reports.replica(*node, id));
    let mut current = replicas.filter(|replica| replica.applied_index >= group.commit_index);
    let (revision, is_closed) =
        current.find_map(|replica| Some((replica.vhost_revision?, replica.is_closed)))?;

    if is_closed {
        Some(UnfinishedWork::Deletion)
    } else {
        vhost.awaits_open(revision).then_some(UnfinishedWork::Creation)
    }
}

/// `name` describes the group.
pub(super) fn unfinished_problems(group: &Group, name: &str) -> Vec<Problem> {
    // A replica that has caught up from the log since its last snapshot waits for nothing.
    let copying = group.replicas.iter().filter(|replica| !replica.is_voting() && replica.lag > 0);
    let waiting = copying.filter(|replica| replica.missing_disk_bytes > 0);

    waiting.map(|replica| blocked_copy(replica, name)).chain(unfinished_command(group, name)).collect()
}

fn unfinished_command(group: &Group, name: &str) -> Option<Problem> {
    let (code, state, remedy) = match group.unfinished() {
        UnfinishedWork::Unspecified => return None,
        UnfinishedWork::Restore => (
            "VHOST_RESTORING",
            "refuses all clients, because its restore has not ended",
            "repeat `quorate restore`, or give the virtual host up with `quorate vhost delete`",
        ),
        UnfinishedWork::Creation => (
            "VHOST_INCOMPLETE",
            "may be incomplete, because its creation or an import of definitions has not ended",
            "repeat `quorate definitions import` or `quorate vhost add`",
        ),
        UnfinishedWork::Deletion => (
            "VHOST_CLOSED",
            "refuses new queues, because its deletion or its replacement by a restore has not ended",
            "repeat it, or keep the virtual host with `quorate vhost add`",
        ),
    };

    let advice = format!("wait if the command is still running. Otherwise {remedy}");
    Some(problem(Severity::Warning, code, format!("{name} {state}"), advice))
}

fn blocked_copy(replica: &Replica, name: &str) -> Problem {
    let missing = format_rounded_size(replica.missing_disk_bytes);
    let text = format!("the copy of {name} to node {} waits for {missing} of disk space", replica.node);
    let advice = "consume or purge messages, delete any aside-N in the node's data directory, or enlarge its disk. The copy then continues by itself";

    problem(Severity::Warning, "COPY_BLOCKED", text, advice)
}
