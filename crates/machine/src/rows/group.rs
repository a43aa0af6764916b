//! The rows (key-value records of the state) that every Raft group has: one with its progress and id counters, and one
//! for each session.

use crate::codec::{DecodeError, check_counters, decode_row};
use crate::message::cause::Removals;
use crate::sessions::Session;
use quorate_types::{LogId, Millis};
use serde::{Deserialize, Serialize};

/// The row with a group's last applied log id, log time, hash chain, version and id counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meta {
    pub(crate) applied: Option<LogId>,
    pub(crate) now: Millis,
    pub(crate) hash: u64,
    /// The version of the state machine.
    pub(crate) version: u32,
    /// The last session id that was assigned. Each other `last_` field is the last id of its kind. Only the system group
    /// has virtual hosts and groups, and it has no topics, queues or bindings. The unused fields are 0.
    pub(crate) last_session: u64,
    pub(crate) last_topic: u64,
    pub(crate) last_queue: u64,
    pub(crate) last_binding: u64,
    /// The position at which a new queue starts: above all positions of deleted queues.
    pub(crate) first_position: u64,
    pub(crate) first_offset: u64,
    pub(crate) last_vhost: u64,
    pub(crate) last_group: u64,
    pub(crate) removals: Removals,
}

pub(crate) fn decode_meta(bytes: &[u8]) -> Result<Meta, DecodeError> {
    let meta: Meta = decode_row(bytes)?;
    check_counters(&[meta.first_position, meta.first_offset])?;
    Ok(meta)
}

/// Decodes a session without its reply cache. The cache has rows of its own, so that only the changed part is rewritten.
pub(crate) fn decode_session(bytes: &[u8]) -> Result<Session, DecodeError> {
    let session: Session = decode_row(bytes)?;
    check_counters(&[session.last_sequence, session.producer().map_or(0, |producer| producer.epoch)])?;
    Ok(session)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode_row;
    use crate::message::options::KeyHash;
    use crate::sessions::SessionKind;
    use crate::sessions::owner::SessionOwner;
    use crate::sessions::producers::Producer;
    use crate::sessions::reply_cache::ReplyCache;
    use quorate_types::{BootId, NodeId, ProducerName, SessionId};
    use std::time::Duration;

    #[test]
    fn meta_round_trip() {
        let applied = Some(LogId { term: 2, index: 300 });
        let meta =
            Meta { applied, now: Millis::new(1 << 41), hash: u64::MAX, last_topic: 7, ..Meta::default() };
        assert_eq!(decode_meta(&encode_row(&meta)), Ok(meta));
    }

    #[test]
    fn session_round_trip() {
        let node = SessionKind::Node { node: NodeId::new(3), boot: BootId::new(9), failure: None };
        let producer = Producer {
            name: ProducerName::parse("ingest").unwrap(),
            timeout: Duration::from_secs(60),
            epoch: 300,
            instance: Some([7; 16]),
            first_session: SessionId::new(1),
            previous: Some((SessionId::new(2), None)),
            owner: SessionOwner::User(KeyHash::of(b"anna")),
        };
        let owner = SessionOwner::User(KeyHash::of(b"anna"));
        let client = SessionKind::Client { owner, timeout: Duration::from_millis(1_500) };
        for kind in [node, client, SessionKind::Producer(Box::new(producer))] {
            let session = Session {
                kind,
                last_sequence: 70_000,
                is_interrupted: true,
                last_active: Millis::new(5),
                replies: ReplyCache::default(),
            };
            assert_eq!(decode_session(&encode_row(&session)), Ok(session));
        }
    }
}
