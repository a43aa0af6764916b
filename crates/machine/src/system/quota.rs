//! Quotas, which limit the publish rate and the open streams of a virtual host or a user.

use quorate_types::VhostName;
use serde::{Deserialize, Serialize};

/// The virtual host or user that a quota applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaTarget {
    /// All traffic to a virtual host, from any user. The virtual host does not have to exist.
    Vhost(VhostName),
    /// All traffic from a user, to any virtual host. The name has 1 to 255 bytes.
    User(String),
}

/// Limits that each node enforces separately. At least one limit must be set, and none may be 0: use permissions to
/// deny access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The most messages published per second.
    pub messages_per_second: Option<u64>,
    /// The most bytes published per second, as sent: payloads, keys and headers.
    pub bytes_per_second: Option<u64>,
    /// The most open publisher and consumer streams.
    pub streams_max: Option<u32>,
}

impl QuotaTarget {
    /// The maximum length of a user name, in bytes.
    pub const USER_BYTES_MAX: usize = 255;
}

impl Quota {
    /// The most quotas in a cluster.
    pub const COUNT_MAX: usize = 1_000;

    fn limits(&self) -> [Option<u64>; 3] {
        [self.messages_per_second, self.bytes_per_second, self.streams_max.map(u64::from)]
    }

    /// Whether at least one limit is set and none is 0.
    pub(crate) fn is_valid(&self) -> bool {
        self.limits().iter().any(Option::is_some) && !self.limits().contains(&Some(0))
    }
}
