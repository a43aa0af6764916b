//! The statistics of a virtual host.

use quorate_wire::v1;

/// The statistics of a virtual host, as its leader reports them.
#[derive(Debug, Default)]
pub struct VhostSample {
    /// If this is false, the other fields are empty.
    pub has_leader: bool,
    /// Sums over all topics and queues.
    pub totals: v1::GroupTotals,
    /// Number of topics.
    pub topics_total: u64,
    /// Number of queues.
    pub queues_total: u64,
    /// Number of MQTT sessions, which do not count as queues.
    pub mqtt_sessions: u64,
    /// The tracked queues, furthest behind first.
    pub queues: Vec<v1::QueueStats>,
    /// The tracked topics, by name.
    pub topics: Vec<v1::TopicStats>,
}

impl VhostSample {
    /// Moves the topics and queues out of the leader's report, and sorts them by name.
    pub(super) fn take_from(report: &mut v1::GroupStats) -> Self {
        let mut queues = std::mem::take(&mut report.queues);
        queues.sort_by(|one, other| one.name.cmp(&other.name));

        let mut topics = std::mem::take(&mut report.topics);
        topics.sort_by(|one, other| one.name.cmp(&other.name));

        Self {
            has_leader: true,
            totals: report.totals.unwrap_or_default(),
            topics_total: report.topics_total,
            queues_total: report.queues_total,
            mqtt_sessions: report.mqtt_sessions,
            queues,
            topics,
        }
    }
}
