//! The row with a group's log time, hash chain, last applied log id, version and id counters.

use crate::codec::{DecodeError, check_counters, decode_row};
use quorate_types::{LogId, Millis};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meta {
    pub(crate) applied: Option<LogId>,
    pub(crate) now: Millis,
    pub(crate) hash: u64,
    /// The version of the state machine.
    pub(crate) version: u32,
    /// The last session id that was assigned. The other `last_` fields are the same for their kinds of id.
    pub(crate) last_session: u64,
    pub(crate) last_topic: u64,
    pub(crate) last_subscription: u64,
    pub(crate) last_binding: u64,
    /// The position at which a new subscription starts: above all positions of deleted subscriptions.
    pub(crate) first_position: u64,
    pub(crate) last_namespace: u64,
    pub(crate) last_group: u64,
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Meta, DecodeError> {
    let meta: Meta = decode_row(bytes)?;
    check_counters(&[meta.first_position])?;
    Ok(meta)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode_row;

    #[test]
    fn round_trip() {
        let applied = Some(LogId { term: 2, index: 300 });
        let meta =
            Meta { applied, now: Millis::new(1 << 41), hash: u64::MAX, last_topic: 7, ..Meta::default() };
        assert_eq!(decode(&encode_row(&meta)), Ok(meta));
    }
}
