//! Reads the message counters of a subscription from the cluster's description of it.

use quorate_client::v1;

/// Returns the counters in the description of a subscription.
pub fn counters_of(description: &v1::DescribeSubscriptionResponse) -> v1::SubscriptionCounters {
    description.subscription.as_ref().and_then(|subscription| subscription.counters).unwrap_or_default()
}

/// Returns the number of unsettled messages. Dead letters do not count.
pub fn unsettled(counters: &v1::SubscriptionCounters) -> u64 {
    counters.ready + counters.leased + counters.delayed
}
