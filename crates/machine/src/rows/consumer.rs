//! One row per attached consumer. Its leases are stored in the message pages of its subscription.

use crate::codec::{DecodeError, decode_row, encode_row};
use crate::shard::Consumer;
use quorate_types::ConsumerId;

pub(crate) fn encode(consumer: &Consumer) -> Vec<u8> {
    encode_row(consumer)
}

pub(crate) fn decode(id: ConsumerId, bytes: &[u8]) -> Result<Consumer, DecodeError> {
    Ok(Consumer { id, ..decode_row(bytes)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::ConsumerIdentity;
    use crate::shard::Holding;
    use quorate_types::{NodeId, SessionId, SubscriptionId};

    #[test]
    fn round_trip() {
        let id = ConsumerId { session: SessionId::new(3), number: 4 };
        for identity in [None, Some(ConsumerIdentity { token: [7; 16], epoch: 1 << 50 })] {
            let mut consumer =
                Consumer::new(id, NodeId::new(1), SubscriptionId::new(2), 1_000, (-7, 1 << 40), identity);
            consumer.granted = 1 << 40;
            consumer.holding = Holding::Isolated;
            assert_eq!(decode(id, &encode(&consumer)), Ok(consumer));
        }
    }
}
