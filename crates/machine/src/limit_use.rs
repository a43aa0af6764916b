//! How much of each fixed limit a group uses, so that the status can warn before a request is refused.

use crate::Machine;

/// A limit is near from this percentage on. It is below three quarters, at which the devices of a single user are refused.
const NEAR_PERCENT: u64 = 70;

/// A fixed limit on something that accumulates, and its present use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitUse {
    /// The counted thing, as a plural noun such as "topics". It contains no name.
    pub resource: &'static str,
    /// The present amount.
    pub used: u64,
    /// The amount at which requests for more are refused.
    pub max: u64,
}

impl LimitUse {
    pub(crate) fn new(resource: &'static str, used: impl TryInto<u64>, max: impl TryInto<u64>) -> Self {
        Self { resource, used: used.try_into().unwrap_or(u64::MAX), max: max.try_into().unwrap_or(u64::MAX) }
    }

    fn is_near(&self) -> bool {
        self.used.saturating_mul(100) >= self.max.saturating_mul(NEAR_PERCENT)
    }
}

impl Machine {
    /// The fixed limits of which this group uses at least 70 %. Takes time for each topic and queue.
    pub fn near_limits(&self) -> Vec<LimitUse> {
        let of_vhost = self.vhost().map(|vhost| vhost.limit_uses(self.limits(), self.now()));
        let of_system = self.system().map(|system| system.limit_uses());

        let all = of_vhost.into_iter().flatten().chain(of_system.into_iter().flatten());
        all.chain(self.sessions.limit_uses(self.limits())).filter(LimitUse::is_near).collect()
    }
}
