//! Writes the metrics of each Raft group that has a replica on this node to the `/metrics` page.

use super::page::{Label, Page};
use crate::observe::stats::{GroupStats, NodeStats};
use quorate_consensus::Role;
use quorate_machine::MqttStats;
use std::fmt;

const fn role_name(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}

pub(super) fn label(group: &GroupStats) -> Label<'static> {
    ("group", group.id().to_string().into())
}

pub(super) fn write(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let mut each = |name: &str, help: &str, value: &dyn Fn(&GroupStats) -> u64| {
        page.gauges(name, help, groups.iter().map(|group| ([label(group)], value(group))))
    };
    each("quorate_group_leader", "1 while this node leads the group", &|g| u64::from(g.is_leader()))?;
    let help = "1 while this node knows the group's leader";
    each("quorate_group_has_leader", help, &|g| u64::from(g.status.leadership.leader.is_some()))?;
    let help = "The group's Raft term, as known to this node";
    each("quorate_group_term", help, &|g| g.status.leadership.term)?;
    each("quorate_group_voters", "Nodes that vote in the group", &|g| g.status.members.voters.len() as u64)?;
    let help = "Nodes that replicate the group's log without voting";
    each("quorate_group_learners", help, &|g| g.status.members.learners.len() as u64)?;
    let help = "Index of the last entry in this node's log of the group";
    each("quorate_group_last_index", help, &|g| g.status.last_index.unwrap_or_default())?;
    let help = "Index of the group's last entry that this node knows to be committed";
    each("quorate_group_commit_index", help, &|g| g.status.committed.map_or(0, |id| id.index))?;
    let help = "Index of the group's last entry that this node has applied";
    each("quorate_group_applied_index", help, &|g| g.status.applied.map_or(0, |id| id.index))?;
    let help = "Index of the last entry in this node's newest snapshot of the group";
    each("quorate_group_snapshot_index", help, &|g| g.status.snapshot.map_or(0, |id| id.index))?;
    each("quorate_group_log_entries", "Entries in this node's log of the group", &|g| {
        let purged = g.status.purged.map_or(0, |id| id.index);
        g.status.last_index.unwrap_or_default().saturating_sub(purged)
    })?;
    let help = "The group's state machine version";
    each("quorate_group_machine_version", help, &|g| u64::from(g.status.machine_version))?;
    let help = "Log entries of the group whose messages are still needed";
    each("quorate_group_live_blocks", help, &|g| g.stats.live_blocks as u64)?;
    each("quorate_group_memory_bytes", "Estimated memory of the group's state", &|g| g.memory_bytes)?;
    let help = "Unsettled messages in all queues of the group";
    each("quorate_group_unsettled_messages", help, &|g| g.stats.unsettled)?;
    let help = "Consumers attached to the group's queues, on any node";
    each("quorate_group_consumers", help, &|g| g.stats.consumers as u64)?;
    let help = "Topics in the group; only the first 1,000 on a node have per-topic metrics";
    each("quorate_group_topics", help, &|g| g.stats.topics_total as u64)?;
    let help = "Queues in the group; only 1,000 on a node have per-queue metrics";
    each("quorate_group_queues", help, &|g| g.stats.queues_total as u64)?;
    let help = "Queues of the group whose message counters do not add up, or that withhold messages; any value but 0 is a bug";
    each("quorate_group_invariant_violations", help, &|g| g.stats.violations as u64)?;
    let help =
        "Bytes that compaction by key can free in the group, unless retention or a backfill needs them";
    each("quorate_group_compactable_bytes", help, &|g| g.stats.compactable_bytes)?;
    let help = "Operations submitted through this node that the group has not answered yet";
    each("quorate_pending_operations", help, &|g| g.pending_operations as u64)?;
    let help = "Seconds by which the group's log time is ahead of this node's clock";
    let ahead = groups.iter().map(|group| ([label(group)], group.time_ahead.as_secs_f64()));
    page.gauges("quorate_group_time_ahead_seconds", help, ahead)?;
    let row = |g: &GroupStats| ([label(g), ("role", role_name(g.status.role).into())], 1_u64);
    let help =
        "This node's Raft role in the group, as a label: leader, follower, candidate, learner or stopped";
    page.gauges("quorate_group_role", help, groups.iter().map(row))?;

    let backlogs = groups.iter().filter_map(|group| {
        let backlog = group.largest_backlog.as_ref()?;
        Some((
            [label(group), ("vhost", group.vhost.as_str().into()), ("queue", backlog.queue.as_str().into())],
            backlog.bytes,
        ))
    });
    page.gauges(
        "quorate_largest_backlog_bytes",
        "Estimated size of the group's largest queue or MQTT session",
        backlogs,
    )?;

    mqtt_metrics(page, groups)?;
    leader_metrics(page, groups)
}

/// Writes sums, because a series for each session would be too many.
fn mqtt_metrics(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let mut each = |name: &str, help: &str, value: fn(&MqttStats) -> u64| {
        page.gauges(name, help, groups.iter().map(|group| ([label(group)], value(&group.mqtt))))
    };

    each("quorate_mqtt_sessions", "MQTT sessions in the group", |mqtt| mqtt.sessions)?;
    each("quorate_mqtt_connected_sessions", "MQTT sessions whose client is connected", |mqtt| {
        mqtt.connected
    })?;
    each("quorate_mqtt_waiting_messages", "Messages in MQTT sessions that were not sent yet", |mqtt| {
        mqtt.waiting
    })?;
    each("quorate_mqtt_retained_messages", "Retained MQTT messages in the group", |mqtt| mqtt.retained)
}

/// Writes the metrics that only a group's leader can report.
fn leader_metrics(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let led_groups = || groups.iter().filter(|g| g.is_leader());
    let lag = led_groups().flat_map(|g| {
        let last = g.status.last_index.unwrap_or_default();
        g.status.matched.iter().map(move |(voter, matched_index)| {
            let labels: [Label<'static>; 2] = [label(g), ("node", voter.node.to_string().into())];
            (labels, last.saturating_sub(matched_index.unwrap_or_default()))
        })
    });
    let help = "Entries by which a member's log lags behind the leader's; reported by the leader";
    page.gauges("quorate_group_replication_lag_entries", help, lag)?;
    let age = led_groups().filter_map(|g| g.status.quorum_ack_age.map(|age| ([label(g)], age.as_secs_f64())));
    let help = "Seconds since a majority of the group last acknowledged the leader; reported by the leader";
    page.gauges("quorate_group_quorum_age_seconds", help, age)
}

pub(super) fn write_standby_lags(page: &mut Page<'_>, stats: &NodeStats) -> fmt::Result {
    let lags = stats.standby_lags.iter().map(|(standby, lag)| {
        let label: Label<'static> = ("standby", standby.to_string().into());
        ([label], lag.map_or(f64::INFINITY, |lag| lag.as_secs_f64()))
    });

    let help = "Age of the oldest operation that a standby lacks in the groups that this node leads; infinite if unknown";
    page.gauges("quorate_standby_lag_seconds", help, lags)
}
