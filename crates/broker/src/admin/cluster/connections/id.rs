//! The cluster-wide ID of a client connection.

use quorate_types::{NodeId, Reason, Refusal};
use std::fmt;
use std::str::FromStr;

/// Written as `NODE-BOOT-NUMBER`, with the boot ID in hexadecimal. IDs sort in the order of a list: by node, then oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnectionId {
    pub(super) node: NodeId,
    /// Increases with every start of the node, which numbers its connections from 1 again.
    pub(super) boot: u64,
    pub(super) number: u64,
}

impl ConnectionId {
    pub(super) fn not_found(self) -> Refusal {
        let text = format!("connection {self} does not exist, or is already closed");
        Refusal::new(Reason::ConnectionNotFound, text)
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}-{}", self.node.get(), self.boot, self.number)
    }
}

impl FromStr for ConnectionId {
    type Err = Refusal;

    fn from_str(text: &str) -> Result<Self, Refusal> {
        let mut parts = text.splitn(3, '-');
        let mut next = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        match (next(10), next(16), next(10)) {
            (Some(node), Some(boot), Some(number)) => Ok(Self { node: NodeId::new(node), boot, number }),
            _ => Err(Refusal::invalid(
                "the connection ID is malformed: copy it from `quorate connection list`",
            )),
        }
    }
}
