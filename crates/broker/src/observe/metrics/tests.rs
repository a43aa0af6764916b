//! Tests of the metrics page.

use super::rabbitmq::{Endpoint, QueueTable};
use super::*;
use crate::observe::queue_selection::{QueueSelection, SelectedQueues};
use crate::observe::stats::GroupStats;
use quorate_consensus::{GroupStatus, Leadership, Members, Role};
use quorate_machine::{DeadLettersView, MessageCounters, QueueLength, QueueStats, TopicStats, VhostStats};
use quorate_storage::StorageStats;
use quorate_types::{GroupId, Incarnation, MemoryUse, Millis, NodeId, Reason, Voter};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Returns stats for which every metric has a sample.
#[expect(clippy::too_many_lines, reason = "one field for each metric")]
fn full() -> NodeStats {
    let voter = Voter { node: NodeId::new(1), incarnation: Incarnation::new(1) };
    let topic = TopicStats {
        name: quorate_wire::topic(r#"Shop:"new"\orders"#).unwrap(),
        published: 7,
        messages: 3,
        bytes: 300,
        unrouted: 1,
        compacted: Some((2, 200)),
        message_ids: 1,
    };
    let queue = QueueStats {
        name: quorate_wire::queue("packing").unwrap(),
        consumers: 1,
        counters: MessageCounters { routed: 6, acked: 6, ..MessageCounters::default() },
        backlog_bytes: Some(10),
        oldest_due: Some(Millis::new(5_000)),
        health: quorate_machine::QueueHealth::default(),
        last_drop: None,
        credit: 10,
        pause: None,
        dead_letters: DeadLettersView { next_expiry: Some(Millis::new(9_000)), ..DeadLettersView::default() },
    };
    let status = GroupStatus {
        group: GroupId::new(1),
        role: Role::Leader,
        leadership: Leadership { term: 4, leader: Some(voter), is_leader: true },
        members: Members { voters: BTreeSet::from([voter]), ..Members::default() },
        last_index: Some(20),
        committed: None,
        applied: None,
        snapshot: None,
        purged: None,
        matched: BTreeMap::from([(voter, Some(18))]),
        quorum_ack_age: Some(Duration::from_millis(1_500)),
        state_hash: 0,
        machine_version: 1,
    };
    let stats = VhostStats { topics: vec![topic], topics_total: 1, queues_total: 1, ..VhostStats::default() };
    let storage = StorageStats { sync_us: 1_500_000, ..StorageStats::default() };
    let group = GroupStats {
        largest_backlog: Some(quorate_machine::Backlog {
            queue: "jobs".parse().unwrap(),
            messages: 2,
            bytes: 300,
        }),
        mqtt: quorate_machine::MqttStats::default(),
        status,
        vhost: "shop".to_owned(),
        time_ahead: Duration::ZERO,
        pending_operations: 2,
        memory_bytes: 4_096,
        stats,
        queues: SelectedQueues { named: vec![queue], ..SelectedQueues::default() },
    };
    NodeStats {
        cluster: "c".to_owned(),
        node: 1,
        machine_version: 1,
        is_ready: true,
        definitions_not_applied: false,
        started_at: 1,
        memory: MemoryUse { used_bytes: 1, limit_bytes: 2 },
        disk_low: false,
        memory_high: false,
        faults: vec![("NODE_SLOW", false)],
        free_bytes: 3,
        journal: Default::default(),
        pending_bytes: 4,
        pending_bytes_max: 5,
        storage,
        standby_lags: [(NodeId::new(9), Some(Duration::from_millis(250)))].into(),
        groups: vec![group],
    }
}

pub(super) fn page_with_every_metric() -> String {
    let metrics = DataMetrics::default();
    // A labelled counter has samples only after it was incremented.
    metrics.client_connections.publish_refused(Reason::DiskLow);
    metrics.client_connections.request_refused(Reason::TopicNotFound);
    let links = vec![LinkStats { name: "relay".to_owned(), ..LinkStats::default() }];

    let mut queues = QueueTable::new(&Endpoint::PerObject);
    let length = QueueLength { oldest_stored: Some(Millis::new(1)), ..QueueLength::default() };
    queues.add(&"shop".into(), "packing", length);
    let rabbitmq = RabbitMqScrape { endpoint: Endpoint::PerObject, queues, ..RabbitMqScrape::default() };

    Scrape { certificates: vec![("client", 1)], stats: Some(full()), rabbitmq: Some(rabbitmq), links }
        .render(&metrics)
        .unwrap()
}

#[test]
fn metric_without_samples_is_still_described() {
    let mut empty = full();
    empty.groups.clear();
    let page = Scrape { stats: Some(empty), ..Scrape::default() }.render(&DataMetrics::default()).unwrap();
    assert!(page.contains("# TYPE quorate_queue_messages gauge\n"), "{page}");
    assert!(page.ends_with("# EOF\n"));
}

#[test]
fn stats_are_rendered_with_their_values() {
    let page = page_with_every_metric();
    for line in [
        r#"quorate_group_replication_lag_entries{group="1",node="1"} 2"#,
        r#"quorate_group_quorum_age_seconds{group="1"} 1.5"#,
        r#"quorate_group_role{group="1",role="leader"} 1"#,
        r#"quorate_topic_published_total{group="1",vhost="shop",topic="Shop:\"new\"\\orders"} 7"#,
        r#"quorate_queue_messages{group="1",vhost="shop",queue="packing",state="acked"} 6"#,
        r#"quorate_queue_oldest_due_timestamp_seconds{group="1",vhost="shop",queue="packing"} 5"#,
        "quorate_fsync_seconds_sum 1.5",
        r#"quorate_fsync_seconds_bucket{le="+Inf"} 0"#,
        r#"quorate_publish_refused_total{reason="DISK_LOW"} 1"#,
    ] {
        assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
    }
}

#[test]
fn settled_and_stale_messages_are_counted() {
    let metrics = DataMetrics::default();
    let results = vec![
        quorate_machine::SettleResult { settled: 3, stale: 1 },
        quorate_machine::SettleResult { settled: 2, stale: 0 },
    ];
    metrics.settled(&results);
    metrics.settle_refused.inc();
    let page = Scrape::default().render(&metrics).unwrap();
    for line in [
        "quorate_settled_messages_total 5",
        "quorate_settle_stale_messages_total 1",
        "quorate_settle_refused_total 1",
    ] {
        assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
    }
}

#[test]
fn queues_in_trouble_are_named_first_and_the_others_are_combined() {
    let mut stats = full();
    let group = &mut stats.groups[0];

    let mut selection = QueueSelection::new(1, Millis::new(100_000));
    for (name, dead, due_ms) in
        [("calm", 0, 99_000), ("behind", 0, 7_000), ("failing", 2, 1_000), ("late", 3, 9_000)]
    {
        let queue = QueueStats {
            name: name.parse().unwrap(),
            counters: MessageCounters { dead, ..MessageCounters::default() },
            health: quorate_machine::QueueHealth {
                kept_dead_letters: dead,
                failed: dead,
                ..Default::default()
            },
            oldest_due: Some(Millis::new(due_ms)),
            ..group.queues.named[0].clone()
        };
        selection.add(group.status.group, queue);
    }
    group.queues = selection.finish().remove(&group.status.group).unwrap();

    let page = Scrape { stats: Some(stats), ..Scrape::default() }.render(&DataMetrics::default()).unwrap();
    for line in [
        r#"quorate_queue_messages{group="1",vhost="shop",queue="failing",state="dead"} 2"#,
        r#"quorate_queue_messages{group="1",vhost="shop",queue="",state="dead"} 3"#,
        r#"quorate_queue_oldest_due_timestamp_seconds{group="1",vhost="shop",queue=""} 7"#,
        r#"quorate_queue_failed_messages{group="1",vhost="shop",queue=""} 3"#,
        r#"quorate_group_unnamed_queues{group="1"} 3"#,
    ] {
        assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
    }
    assert!(!page.contains("calm"), "{page}");
}
