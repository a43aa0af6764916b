//! The packet identifiers that a client may remember from before its virtual host went back in time.
//!
//! The client would take a new delivery with QoS 2 and such an identifier for a repetition. So the connection first sends `PUBREL`
//! for the *block* of identifiers around it, and waits for the answer.

use super::SESSION_PACKET_IDS;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

const IDS_PER_BLOCK: u16 = SESSION_PACKET_IDS / 128;

/// Some clients disconnect at a `PUBREL` that they do not expect. They must not be locked out.
const UNANSWERED_MAX: u8 = 5;

/// The identifiers of one session that must be released before their next use with QoS 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownIds {
    /// One bit for each block.
    blocks: u128,
    /// Number of releases before the first that the client has answered.
    unanswered: u8,
}

impl UnknownIds {
    pub(crate) const ALL: Self = Self { blocks: u128::MAX, unanswered: 0 };

    /// The identifiers to release before this one is used. `None` if that has happened.
    pub fn block_of(&self, packet_id: u16) -> Option<RangeInclusive<u16>> {
        let first = packet_id.saturating_sub(1) / IDS_PER_BLOCK * IDS_PER_BLOCK + 1;

        (self.blocks & bit_of(packet_id) != 0).then(|| first..=first + IDS_PER_BLOCK - 1)
    }

    /// Records that the client has forgotten the block of this identifier.
    pub fn clear(&mut self, packet_id: u16) {
        self.blocks &= !bit_of(packet_id);
    }

    pub(crate) fn record_attempt(&mut self) {
        self.unanswered = self.unanswered.saturating_add((self.blocks == u128::MAX).into());

        if self.unanswered > UNANSWERED_MAX {
            *self = Self::default();
        }
    }
}

fn bit_of(packet_id: u16) -> u128 {
    1_u128.checked_shl((packet_id.saturating_sub(1) / IDS_PER_BLOCK).into()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_never_answers_is_spared() {
        let [mut strict, mut answering] = [UnknownIds::ALL; 2];
        answering.clear(256);

        for _ in 0..=UNANSWERED_MAX {
            strict.record_attempt();
            answering.record_attempt();
        }

        assert_eq!([strict.block_of(257), answering.block_of(1)], [None, None]);
        assert_eq!(answering.block_of(SESSION_PACKET_IDS), Some(32_513..=32_768));
    }
}
