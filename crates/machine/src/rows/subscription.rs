//! One row per subscription. The state of its messages is stored in separate rows (*pages*), from which the counts of
//! ready, leased, delayed and dead messages are derived.

use crate::codec::{DecodeError, check_counters, decode_row, encode_row};
use crate::config::SubscriptionConfig;
use crate::message::counters::MessageCounters;
use crate::shard::{DeadLetters, Pause, Subscription};
use quorate_types::{ConsumerId, SubscriptionId, SubscriptionName};
use serde::{Deserialize, Serialize};

/// The stored fields of a [`Subscription`], which documents them.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SubscriptionRow {
    name: SubscriptionName,
    config: SubscriptionConfig,
    counters: MessageCounters,
    backlog_bytes: u64,
    next_position: u64,
    deleting: bool,
    purge_below: u64,
    leases_revoked: bool,
    last_rewind_position: u64,
    next_dead_letter: u64,
    last_served: Option<ConsumerId>,
    attach_count: u64,
    pause: Option<Pause>,
    has_deferred_grants: bool,
}

pub(crate) fn encode(subscription: &Subscription) -> Vec<u8> {
    encode_row(&SubscriptionRow {
        name: subscription.name.clone(),
        config: subscription.config.clone(),
        counters: without_derived_counts(subscription.counters),
        backlog_bytes: subscription.backlog_bytes,
        next_position: subscription.next_position,
        deleting: subscription.deleting,
        purge_below: subscription.purge_below,
        leases_revoked: subscription.leases_revoked,
        last_rewind_position: subscription.last_rewind_position,
        next_dead_letter: subscription.dead_letters.next_number,
        last_served: subscription.last_served,
        attach_count: subscription.attach_count,
        pause: subscription.pause.clone(),
        has_deferred_grants: subscription.has_deferred_grants,
    })
}

/// Zeroes the counters that are derived from the pages on load.
fn without_derived_counts(counters: MessageCounters) -> MessageCounters {
    MessageCounters { ready: 0, leased: 0, delayed: 0, dead: 0, ..counters }
}

pub(crate) fn decode(id: SubscriptionId, bytes: &[u8]) -> Result<Subscription, DecodeError> {
    let row: SubscriptionRow = decode_row(bytes)?;
    let MessageCounters { routed, redelivered, .. } = row.counters;
    let numbers = [row.next_position, row.last_rewind_position, row.backlog_bytes, row.next_dead_letter];
    check_counters(&numbers)?;
    check_counters(&[row.attach_count, routed, redelivered])?;
    Ok(Subscription {
        counters: without_derived_counts(row.counters),
        backlog_bytes: row.backlog_bytes,
        next_position: row.next_position,
        deleting: row.deleting,
        purge_below: row.purge_below,
        leases_revoked: row.leases_revoked,
        last_rewind_position: row.last_rewind_position,
        dead_letters: DeadLetters::with_next_number(row.next_dead_letter),
        last_served: row.last_served,
        attach_count: row.attach_count,
        pause: row.pause,
        has_deferred_grants: row.has_deferred_grants,
        ..Subscription::new(id, row.name, row.config)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SubscriptionKind;
    use quorate_types::{Millis, SessionId, UserName};

    #[test]
    fn round_trip() {
        let name = SubscriptionName::parse("billing").unwrap();
        let config = SubscriptionConfig { kind: SubscriptionKind::Failover, ..SubscriptionConfig::default() };
        let mut subscription = Subscription::new(SubscriptionId::new(4), name, config);
        (subscription.attach_count, subscription.backlog_bytes) = (1 << 40, 1 << 50);
        subscription.counters = MessageCounters { routed: 10, acked: 10, ..MessageCounters::default() };
        (subscription.next_position, subscription.deleting, subscription.purge_below) = (10, true, 5);
        (subscription.leases_revoked, subscription.last_rewind_position) = (true, 300);
        subscription.dead_letters.next_number = 17;
        subscription.has_deferred_grants = true;
        subscription.pause = Some(Pause { user: UserName::parse("ops").ok(), at: Millis::new(9) });
        subscription.last_served = Some(ConsumerId { session: SessionId::new(1), number: 2 });
        assert_eq!(decode(subscription.id, &encode(&subscription)), Ok(subscription));
    }
}
