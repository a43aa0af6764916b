//! Tests of which shortages cause publishes to be refused.

use super::shares::{CONSUMER_RESERVE_BYTES, RESERVE_BYTES};
use super::*;

use quorate_machine::Footprint;

use futures::FutureExt;

const NOTHING: Shortage = Shortage { disk: false, memory: false, critical: false };
const DISK: Shortage = Shortage { disk: true, ..NOTHING };
const MEMORY: Shortage = Shortage { memory: true, ..NOTHING };

struct Fixed(MemoryUse);

impl Memory for Fixed {
    fn read(&self) -> MemoryUse {
        self.0
    }
}

fn node(n: u64) -> NodeId {
    NodeId::new(n)
}

fn pressure(disk_free_bytes_min: u64, memory_bytes_max: u64) -> Pressure {
    let marks = Watermarks { disk_free_bytes_min, memory_bytes_max };
    Pressure::new(marks, Arc::new(Fixed(MemoryUse::default())))
}

fn reason(pressure: &Pressure, group: u64) -> Option<Reason> {
    pressure.check(GroupId::new(group)).err().map(|refusal| refusal.reason)
}

#[test]
fn leader_blocks_publishes_if_it_or_the_majority_is_short() {
    for (shortage, other) in [(DISK, MEMORY), (MEMORY, DISK)] {
        let pressure = pressure(0, 0);
        let blocking = |me: u64, count: u64| pressure.blocking_shortage(node(me), (1..=count).map(node));
        assert_eq!(blocking(1, 3), NOTHING);
        pressure.record_node(node(2), shortage);
        assert_eq!(blocking(2, 3), shortage, "the leader itself is short");
        assert_eq!(blocking(1, 3), NOTHING, "two others have enough");
        assert_eq!(blocking(1, 2), shortage, "every majority includes the short node");
        pressure.record_node(node(3), other);
        assert_eq!(blocking(1, 3), NOTHING, "for each resource, a majority has enough");
        pressure.record_node(node(3), shortage);
        assert_eq!((blocking(1, 3), blocking(1, 5)), (shortage, NOTHING));
        pressure.record_node(node(3), NOTHING);
        assert_eq!(blocking(1, 3), NOTHING);
        pressure.set_silent_nodes(vec![node(3)]);
        assert_eq!((blocking(1, 3), blocking(1, 5)), (shortage, NOTHING));
    }
}

#[test]
fn latest_leader_report_applies() {
    let pressure = pressure(0, 0);
    assert_eq!(reason(&pressure, 1), None);
    pressure.record_leader(GroupId::new(1), DISK);
    assert_eq!((reason(&pressure, 1), reason(&pressure, 2)), (Some(Reason::DiskLow), None));
    pressure.record_leader(GroupId::new(1), MEMORY);
    assert_eq!(reason(&pressure, 1), Some(Reason::MemoryHigh));
    pressure.record_leader(GroupId::new(1), NOTHING);
    assert_eq!(reason(&pressure, 1), None);
}

#[test]
fn node_refuses_publishes_until_shortage_clears_with_margin() {
    let pressure = pressure(1_600, 0);
    let measure = |free: u64, used: u64| {
        pressure.record_measurement(node(1), Some(free), MemoryUse { used_bytes: used, limit_bytes: 2_000 });
        reason(&pressure, 7)
    };
    assert_eq!(measure(1_600, 1_600), None);
    assert_eq!(measure(1_599, 1_600), Some(Reason::DiskLow));
    assert_eq!(measure(1_650, 1_600), Some(Reason::DiskLow));
    assert_eq!(measure(1_700, 1_600), None);
    assert_eq!(measure(1_700, 1_601), Some(Reason::MemoryHigh), "above 80% of the limit");
    assert!(pressure.has_shortage(node(1)) && !pressure.has_shortage(node(2)));
    assert_eq!(measure(1_700, 1_550), Some(Reason::MemoryHigh));
    assert_eq!(measure(1_700, 1_500), None);
    assert_eq!((pressure.free_bytes(), pressure.memory().used_bytes), (1_700, 1_500));
}

#[test]
fn unknown_memory_size_is_never_high_without_a_configured_limit() {
    let unknown = pressure(0, 0);
    unknown.record_measurement(node(1), None, MemoryUse { used_bytes: 1 << 40, limit_bytes: 0 });
    assert_eq!(reason(&unknown, 1), None);
    let limited = pressure(0, 100);
    limited.record_measurement(node(1), None, MemoryUse { used_bytes: 101, limit_bytes: 0 });
    assert_eq!(reason(&limited, 1), Some(Reason::MemoryHigh));
}

/// An allocator that keeps 900 freed bytes until it is asked to return them.
#[derive(Default)]
struct RetainingAllocator {
    is_trimmed: AtomicBool,
}

impl Memory for RetainingAllocator {
    fn read(&self) -> MemoryUse {
        let used_bytes = if self.is_trimmed.load(Ordering::Relaxed) { 100 } else { 1_000 };

        MemoryUse { used_bytes, limit_bytes: 2_000 }
    }

    fn release_unused(&self) {
        self.is_trimmed.store(true, Ordering::Relaxed);
    }
}

#[test]
fn freed_memory_ends_the_shortage_at_the_next_measurement() {
    let marks = Watermarks { disk_free_bytes_min: 0, memory_bytes_max: 500 };
    let pressure = Pressure::new(marks, Arc::new(RetainingAllocator::default()));

    for expected in [Some(Reason::MemoryHigh), None] {
        pressure.record_measurement(node(1), None, pressure.memory.read());
        assert_eq!(reason(&pressure, 1), expected);
    }
}

#[test]
fn memory_that_no_state_explains_is_returned_before_it_causes_a_shortage() {
    for (object_bytes, expected_bytes) in [(900, 1_000), (0, 100)] {
        let marks = Watermarks { disk_free_bytes_min: 0, memory_bytes_max: 1_600 };
        let pressure = Pressure::new(marks, Arc::new(RetainingAllocator::default()));
        pressure.record_footprint(GroupId::new(1), Footprint { object_bytes, ..Footprint::default() });

        pressure.record_measurement(node(1), None, pressure.memory.read());

        assert_eq!(pressure.memory.read().used_bytes, expected_bytes);
    }
}

#[test]
fn large_vhost_is_stopped_alone_and_keeps_a_reserve() {
    let pressure = pressure(0, 100 << 20);
    let [large, small] = [1, 2].map(GroupId::new);
    let backlog = |megabytes: u64, messages| Footprint {
        routing_steps: 0,
        moved: 0,
        object_bytes: 0,
        fan_out: 1,
        message_bytes: megabytes << 20,
        messages,
    };

    pressure.record_measurement(node(1), None, MemoryUse { used_bytes: 70 << 20, limit_bytes: 0 });
    pressure.record_footprint(large, backlog(31, 1_000_000));
    pressure.record_footprint(small, backlog(10, 0));
    assert_eq!((reason(&pressure, 1), reason(&pressure, 2)), (Some(Reason::MemoryHigh), None));
    assert!(pressure.check_settling_commit(large).is_ok() && pressure.may_multiply_messages(large));

    let admits =
        |group, megabytes: u64| pressure.admit_objects(group, megabytes << 20, RESERVE_BYTES).is_ok();
    assert_eq!([1, 1, 1].map(|megabytes| admits(large, megabytes)), [true, true, false]);
    assert_eq!([20, 5].map(|megabytes| admits(small, megabytes)), [false, true]);
    assert!(pressure.admit_objects(large, 1 << 20, CONSUMER_RESERVE_BYTES).is_ok());

    pressure.record_footprint(large, backlog(62, 2_000_000));
    assert!(pressure.check_settling_commit(large).is_err() && pressure.may_multiply_messages(large));
    pressure.record_footprint(large, Footprint { moved: 10_000, ..backlog(62, 2_010_000) });
    assert!(!pressure.may_multiply_messages(large));

    pressure.record_footprint(small, backlog(1, 0));
    for (megabytes, expected) in [(105, None), (120, Some(Reason::MemoryHigh)), (70, None)] {
        pressure.record_measurement(
            node(1),
            None,
            MemoryUse { used_bytes: megabytes << 20, limit_bytes: 1 << 40 },
        );
        assert_eq!(reason(&pressure, 2), expected, "{megabytes}");
    }

    pressure.record_footprint(large, backlog(20, 0));
    assert_eq!(reason(&pressure, 1), None);
}

#[tokio::test]
async fn publishes_to_many_queues_wait_for_each_other() {
    let pressure = pressure(0, 100 << 20);
    let group = GroupId::new(1);
    pressure.record_measurement(node(1), None, MemoryUse::default());
    pressure.record_footprint(group, Footprint { fan_out: 100, ..Footprint::default() });
    let reserve = |messages| pressure.reserve(group, messages, 0).now_or_never();

    let first = reserve(1_500).unwrap();
    assert!(reserve(1_500).is_none() && reserve(10).is_some());

    drop(first);
    assert!(reserve(1_000_000).is_some(), "one publish always fits");
}

#[tokio::test]
async fn small_vhost_publishes_to_many_queues_while_the_node_is_short() {
    let pressure = pressure(0, 100 << 20);
    let [large, small] = [1, 2].map(GroupId::new);
    let wide = |object_bytes| Footprint { object_bytes, fan_out: 1_000, ..Footprint::default() };

    pressure.record_measurement(node(1), None, MemoryUse { used_bytes: 105 << 20, limit_bytes: 1 << 40 });
    pressure.record_footprint(large, wide(6 << 20));
    pressure.record_footprint(small, wide(1 << 20));

    assert!(pressure.reserve(small, 100, 0).now_or_never().is_some());
    assert!(pressure.reserve(large, 100, 0).now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn publishes_in_flight_take_only_a_part_of_the_free_disk() {
    const MIB: u64 = 1 << 20;

    let pressure = pressure(128 * MIB, 0);
    let measure = |free_mib| pressure.record_measurement(node(1), Some(free_mib * MIB), MemoryUse::default());
    let reserve = |mib| pressure.reserve_disk(mib * MIB).now_or_never();

    measure(320);
    let in_flight = [reserve(16), reserve(16)];
    assert!(in_flight.iter().all(Option::is_some) && reserve(16).is_none());
    drop(in_flight);

    // The node has accepted these before its disk became low.
    measure(100);
    assert!(reserve(16).is_none() && reserve(1).is_some());
    measure(64);
    assert!(reserve(1).is_none() && reserve(0).is_some());
}

#[tokio::test(start_paused = true)]
async fn waiting_publishes_share_the_disk_room_that_is_left_at_their_turn() {
    const MIB: u64 = 1 << 20;

    let pressure = pressure(128 * MIB, 0);
    pressure.record_measurement(node(1), Some(320 * MIB), MemoryUse::default());
    let ahead = pressure.reserve_disk(32 * MIB).await;
    let mut waiting = [(); 4].map(|()| Box::pin(pressure.reserve_disk(8 * MIB)));
    assert!(waiting.iter_mut().all(|publish| publish.now_or_never().is_none()));

    // The room shrinks from 32 to 8 MiB.
    pressure.record_measurement(node(1), Some(128 * MIB), MemoryUse::default());
    drop(ahead);

    let admitted = Vec::from_iter(waiting.iter_mut().filter_map(|publish| publish.now_or_never()));
    assert_eq!(admitted.len(), 1);
}
