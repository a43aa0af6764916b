//! Tests of which shortages cause publishes to be refused.

use super::*;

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
