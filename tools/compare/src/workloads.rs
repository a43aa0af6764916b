//! The list of workloads. A workload is a named [`Load`].

use anyhow::{Result, bail};
use quorate_bench::{Load, Pace, StopCondition};
use std::time::Duration;

/// The nodes that consumers attach to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsumerPlacement {
    /// All nodes, round-robin.
    Anywhere,
    /// Only the leader.
    Leader,
    /// Only the followers.
    Followers,
}

/// A named load.
#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// The description shown in tables and charts.
    pub(crate) title: &'static str,
    pub(crate) load: Load,
    /// Whether each producer of Quorate gets its own client instead of sharing one. For other brokers, each producer
    /// always has its own connection.
    pub(crate) own_connections: bool,
    pub(crate) consumer_placement: ConsumerPlacement,
    /// Whether every variant of Quorate is measured through its AMQP port. Only `--against` sets this.
    pub(crate) forces_amqp: bool,
}

impl Workload {
    fn new(name: &'static str, title: &'static str, load: Load) -> Self {
        Self {
            name,
            title,
            load,
            own_connections: false,
            consumer_placement: ConsumerPlacement::Anywhere,
            forces_amqp: false,
        }
    }

    /// Whether the workload publishes as fast as possible to measure throughput, rather than at a fixed rate to measure
    /// latency.
    pub(crate) fn is_saturated(&self) -> bool {
        self.load.pace == Pace::ClosedLoop
    }
}

/// Maximum number of unacked deliveries per consumer. Enough to keep up with a window of 4,096.
const CREDIT: u32 = 10_000;

/// Returns all workloads, each publishing for `duration`.
pub(crate) fn all(duration: Duration) -> Vec<Workload> {
    let load = || Load { until: StopCondition::Elapsed(duration), ..Load::default() };
    let window = |window| Load { window, ..load() };
    let with_consumers = |queues, consumers| Load { queues, consumers, credit: CREDIT, ..load() };
    let at_rate = |per_second, load| Load { pace: Pace::OpenLoop { per_second }, window: 65_536, ..load };
    let paced = |per_second| at_rate(per_second, with_consumers(1, 1));
    let fan_out = |queues| Load { window: 1_024, ..with_consumers(queues, 1) };
    let placed = |name, title, queues, consumer_placement| Workload {
        consumer_placement,
        ..Workload::new(name, title, fan_out(queues))
    };
    let fan50 = Load { window: 256, credit: 1_000, ..with_consumers(50, 1) };
    let one_worker = Load {
        until: StopCondition::Messages(10_000),
        credit: 1,
        consume_after_publishing: true,
        ..with_consumers(1, 1)
    };
    let connections = |name, title, window| Workload {
        own_connections: true,
        ..Workload::new(name, title, Load { producers: 1_000, window, ..load() })
    };

    vec![
        Workload::new("w1", "publish, window 1", window(1)),
        Workload::new("w64", "publish, window 64", window(64)),
        Workload::new("w1024", "publish, window 1,024", window(1_024)),
        Workload::new("w4096", "publish, window 4,096", window(4_096)),
        Workload::new("16b", "publish 16 B, window 4,096", Load { message_bytes: 16, ..window(4_096) }),
        Workload::new("1k", "publish 1 KiB, window 1,024", Load { message_bytes: 1 << 10, ..window(1_024) }),
        Workload::new("16k", "publish 16 KiB, window 64", Load { message_bytes: 16 << 10, ..window(64) }),
        Workload::new("p8", "8 producers, window 512 each", Load { producers: 8, ..window(512) }),
        Workload::new("p64", "64 producers, window 64 each", Load { producers: 64, ..window(64) }),
        Workload::new("e2e", "publish, deliver, ack: 1 to 1", with_consumers(1, 1)),
        Workload::new("e2e1024", "1 to 1, window 1,024", fan_out(1)),
        Workload::new("fan5", "fan-out 1 to 5, window 1,024", fan_out(5)),
        Workload::new("e2e256", "1 to 1, window 256", Load { window: 256, ..with_consumers(1, 1) }),
        Workload::new(
            "prefetch300",
            "1 to 1, window and prefetch 300",
            Load { window: 300, credit: 300, ..with_consumers(1, 1) },
        ),
        Workload::new("prefetch1", "drain a backlog with prefetch 1", one_worker),
        Workload::new("fan1000", "2 messages/s, 1 to 1,000", at_rate(2, with_consumers(1_000, 1))),
        Workload::new("fan1000-10", "10 messages/s, 1 to 1,000", at_rate(10, with_consumers(1_000, 1))),
        Workload::new("fan50", "fan-out 1 to 50, window 256", fan50),
        Workload::new("compete8", "8 competing consumers", with_consumers(1, 8)),
        placed("leader1", "1 to 1, consumer on the leader", 1, ConsumerPlacement::Leader),
        placed("followers1", "1 to 1, consumer on a follower", 1, ConsumerPlacement::Followers),
        placed("leader5", "1 to 5, consumers on the leader", 5, ConsumerPlacement::Leader),
        placed("followers5", "1 to 5, consumers on followers", 5, ConsumerPlacement::Followers),
        Workload::new("pub1k", "1,000 messages/s, publish only", at_rate(1_000, load())),
        Workload::new("pub5k", "5,000 messages/s, publish only", at_rate(5_000, load())),
        Workload::new("open1k", "1,000 messages/s, end to end", paced(1_000)),
        Workload::new("open5k", "5,000 messages/s, end to end", paced(5_000)),
        Workload::new("open10k", "10,000 messages/s, end to end", paced(10_000)),
        Workload::new("open50k", "50,000 messages/s, end to end", paced(50_000)),
        Workload::new("open1k-fan5", "1,000 messages/s, 1 to 5", at_rate(1_000, with_consumers(5, 1))),
        Workload::new("open1k-fan50", "1,000 messages/s, 1 to 50", at_rate(1_000, with_consumers(50, 1))),
        Workload::new("topics", "1,000 topics in turn, window 4,096", Load { topics: 1_000, ..load() }),
        connections("connections", "1,000 connections, window 4 each", 4),
        connections("connections1", "1,000 connections, window 1 each", 1),
    ]
}

/// Returns the workloads with the given names, or all workloads if `names` is empty.
pub(crate) fn select(names: &[String], duration: Duration) -> Result<Vec<Workload>> {
    let all = all(duration);
    if let Some(unknown) = names.iter().find(|name| all.iter().all(|w| w.name != name.as_str())) {
        let valid_names: Vec<_> = all.iter().map(|w| w.name).collect();
        bail!("unknown workload {unknown:?}; valid names: {}", valid_names.join(", "));
    }
    Ok(all.into_iter().filter(|w| names.is_empty() || names.iter().any(|name| name == w.name)).collect())
}
