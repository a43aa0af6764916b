//! The ways in which a running node can fail to make progress.

/// Why a node makes no progress, or slows the others down, although it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    DiskHangs,
    ShortOfCpu,
    LosesLargePackets,
    Unreachable,
    CannotConnect,
    Slow,
    CannotReplicate,
    CannotApply,
}

impl Fault {
    /// Causes come before their symptoms. A node that has several faults reports the first.
    pub(crate) const ALL: [Self; 8] = [
        Self::DiskHangs,
        Self::ShortOfCpu,
        Self::LosesLargePackets,
        Self::Unreachable,
        Self::CannotConnect,
        Self::Slow,
        Self::CannotReplicate,
        Self::CannotApply,
    ];

    pub(crate) fn from_code(code: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.code() == code)
    }

    /// The name in heartbeats, metrics and the status.
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::DiskHangs => "DISK_HANGS",
            Self::ShortOfCpu => "CPU_SHORTAGE",
            Self::LosesLargePackets => "LARGE_PACKETS_LOST",
            Self::Unreachable => "PEER_PORT_UNREACHABLE",
            Self::CannotConnect => "CANNOT_REACH_PEERS",
            Self::Slow => "NODE_SLOW",
            Self::CannotReplicate => "CANNOT_REPLICATE",
            Self::CannotApply => "CANNOT_APPLY",
        }
    }

    /// The rest of a sentence that starts with the node.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::DiskHangs => "has a disk that does not finish a sync",
            Self::ShortOfCpu => "is short of CPU time: its timers run late, and it falls behind",
            Self::LosesLargePackets => "exchanges small messages with the other nodes, but no large ones",
            Self::Unreachable => "reaches the other nodes, but they cannot reach its peer port",
            Self::CannotConnect => "is reached by the other nodes, but cannot reach their peer ports",
            Self::Slow => {
                "causes much longer waits than the other nodes, because its disk or its process is slow or stutters"
            }
            Self::CannotReplicate => {
                "could not replicate its entries as a leader, although its heartbeats arrived"
            }
            Self::CannotApply => "does not apply the entries that a leader has committed",
        }
    }

    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Slow => "check the node's disk, and whether its machine swaps or is throttled",
            Self::ShortOfCpu => {
                "give the node more CPU, or less load. Check its CPU limit, other programs on its machine, and swapping"
            }
            Self::DiskHangs => "check the node's disk, and other programs that use it",
            Self::LosesLargePackets => {
                "check the MTU of the node's network interface, and of tunnels on the way"
            }
            Self::Unreachable => "check the node's firewall, and that its peer address resolves to it",
            Self::CannotConnect => "check the node's firewall, routes and name resolution",
            Self::CannotReplicate => "check the node's network and its log",
            Self::CannotApply => {
                "wait if the node is receiving a snapshot; otherwise check its network, its disk and its log"
            }
        }
    }

    /// Whether the node's clients would be stuck even in a virtual host whose entries it applies.
    pub(super) fn stops_clients(self) -> bool {
        matches!(self, Self::DiskHangs | Self::LosesLargePackets)
    }
}
