//! Tests of the verdicts about this node and about the exit of another.

use super::diagnosis::HOLD_TIME;
use super::*;
use quorate_storage::StorageStats;
use tokio::time::advance;

const ME: NodeId = NodeId::new(1);
const SECOND: NodeId = NodeId::new(2);
const THIRD: NodeId = NodeId::new(3);

/// The fault after ten syncs of 200 ms.
fn fault_after_slow_syncs(others_us: u64, task_delay: Duration) -> Option<Fault> {
    let health = Health::new(ME);
    health.record_answer(SECOND, HealthReport { sync_us: 1_000, ..Default::default() });
    health.record_answer(THIRD, HealthReport { sync_us: others_us, ..Default::default() });

    for syncs in 1..=10 {
        let storage = StorageStats { syncs, sync_us: syncs * 200_000, ..Default::default() };
        health.diagnose(Symptoms { storage, task_delay, ..Default::default() });
    }
    health.fault_of(ME)
}

#[tokio::test(start_paused = true)]
async fn disk_is_slow_only_if_neither_other_disks_nor_load_explain_it() {
    assert_eq!(fault_after_slow_syncs(1_000, Duration::ZERO), Some(Fault::Slow));
    assert_eq!(fault_after_slow_syncs(150_000, Duration::ZERO), None);
    assert_eq!(fault_after_slow_syncs(1_000, Duration::from_millis(100)), None);
}

#[tokio::test(start_paused = true)]
async fn one_bad_link_blames_neither_end() {
    let health = Health::new(ME);

    for (witness, expected) in [(SECOND, None), (THIRD, Some(Fault::Unreachable))] {
        health.record_answer(witness, HealthReport { unreachable: vec![ME.get()], ..Default::default() });
        health.diagnose(Symptoms::default());
        assert_eq!(health.fault_of(ME), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_fails_to_replicate_again_waits_twice_as_long() {
    let health = Health::new(ME);

    for factor in [1, 2, 4] {
        health.diagnose(Symptoms { cannot_replicate: true, ..Default::default() });
        health.diagnose(Symptoms::default());

        advance(HOLD_TIME * factor - Duration::from_secs(1)).await;
        assert_eq!(health.fault_of(ME), Some(Fault::CannotReplicate));
        advance(Duration::from_secs(1)).await;
        assert_eq!(health.fault_of(ME), None);
    }
}

#[tokio::test(start_paused = true)]
async fn exit_needs_a_second_witness_and_no_later_call() {
    let health = Health::new(ME);
    let voters = [ME, SECOND, THIRD];

    health.record_exit(THIRD);
    advance(EXIT_GRACE).await;
    assert!(!health.is_exit_confirmed(THIRD, &voters));

    health.record_answer(SECOND, HealthReport { exited: vec![THIRD.get()], ..Default::default() });
    assert!(health.is_exit_confirmed(THIRD, &voters));

    health.record_call(THIRD);
    assert!(!health.is_exit_confirmed(THIRD, &voters));
}

#[tokio::test(start_paused = true)]
async fn node_is_suspected_until_it_has_an_answer_after_the_check_of_its_port() {
    let health = Health::new(ME);
    let voters = [ME, SECOND, THIRD];

    for (watcher, is_majority) in [(SECOND, false), (THIRD, true)] {
        health.record_answer(watcher, HealthReport::default());
        health.record_closed_watch(watcher);
        advance(EXIT_GRACE).await;
        assert_eq!(health.is_suspected_for(EXIT_GRACE, || voters.to_vec()), is_majority);
    }

    for is_suspected_again in [true, false] {
        health.record_answer(THIRD, HealthReport::default());
        assert!(!health.is_suspected_for(EXIT_GRACE, || voters.to_vec()));
        advance(2 * PORT_CHECK_TIME_MAX).await;
        assert_eq!(health.is_suspected_for(EXIT_GRACE, || voters.to_vec()), is_suspected_again);
    }
}

#[tokio::test(start_paused = true)]
async fn occasional_fast_sync_does_not_hide_a_slow_disk() {
    let health = Health::new(ME);
    health.record_answer(SECOND, HealthReport { sync_us: 1_000, ..Default::default() });
    let mut storage = StorageStats::default();

    for sync_us in [400_000, 400_000, 1_000].repeat(3) {
        storage.syncs += 1;
        storage.sync_us += sync_us;
        health.diagnose(Symptoms { storage: storage.clone(), ..Default::default() });
    }
    assert_eq!(health.fault_of(ME), Some(Fault::Slow));
}

#[tokio::test(start_paused = true)]
async fn symptom_does_not_replace_its_cause() {
    let health = Health::new(ME);

    health.diagnose(Symptoms { cannot_replicate: true, ..Default::default() });
    health.diagnose(Symptoms { stalled: [GroupId::SYSTEM].into(), ..Default::default() });
    assert_eq!(health.fault_of(ME), Some(Fault::CannotReplicate));
}

#[tokio::test(start_paused = true)]
async fn only_repeated_stalls_that_others_do_not_share_make_a_node_slow() {
    for (count, others_us, expected) in [(1, 0, None), (2, 0, Some(Fault::Slow)), (2, 6_000_000, None)] {
        let health = Health::new(ME);
        health.record_answer(SECOND, HealthReport { stalled_us: others_us, ..Default::default() });

        for seconds in [3, 0, 0, 0, 0, 0].repeat(count) {
            health.diagnose(Symptoms { pause: Duration::from_secs(seconds), ..Default::default() });
        }
        assert_eq!(health.fault_of(ME), expected);
    }
}

/// The fault after checks with these delays, while both other nodes call this one unreachable.
fn fault_with_unanswered_peers(delays_ms: &[u64], peers_are_late: bool) -> Option<Fault> {
    let health = Health::new(ME);
    for witness in [SECOND, THIRD] {
        let report = HealthReport {
            unreachable: vec![ME.get()],
            has_late_timers: peers_are_late,
            ..Default::default()
        };
        health.record_answer(witness, report);
    }

    for delay_ms in delays_ms {
        health.diagnose(Symptoms { task_delay: Duration::from_millis(*delay_ms), ..Default::default() });
    }
    health.fault_of(ME)
}

#[tokio::test(start_paused = true)]
async fn late_timers_are_blamed_instead_of_the_network() {
    assert_eq!(fault_with_unanswered_peers(&[400, 0, 900, 0, 200, 0], false), Some(Fault::ShortOfCpu));
    assert_eq!(fault_with_unanswered_peers(&[5_000, 200, 0, 0, 0, 0], false), Some(Fault::Unreachable));
}

#[tokio::test(start_paused = true)]
async fn late_nodes_are_no_witnesses_and_late_timers_alone_are_no_fault() {
    assert_eq!(fault_with_unanswered_peers(&[0; 6], true), None);
    assert_eq!(fault_with_unanswered_peers(&[400; 6], true), None);
}

#[tokio::test(start_paused = true)]
async fn first_copy_of_a_group_is_no_fault() {
    let health = Health::new(ME);
    let [new, old] = [1, 2].map(GroupId::new);

    health.diagnose(Symptoms { stalled: [new].into(), copying: [new].into(), ..Default::default() });
    assert_eq!(health.fault_of(ME), None);

    health.diagnose(Symptoms { stalled: [new, old].into(), copying: [new].into(), ..Default::default() });
    assert_eq!(health.fault_of(ME), Some(Fault::CannotApply));
}
