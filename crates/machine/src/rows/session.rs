//! One row per session. The reply cache is stored in separate rows, so that only the pages that change are rewritten.

use crate::codec::{DecodeError, check_counters, decode_row, encode_row};
use crate::sessions::reply_cache::ReplyCache;
use crate::sessions::{Session, SessionKind};
use quorate_types::Millis;
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SessionRow {
    kind: SessionKind,
    last_sequence: u64,
    last_active: Millis,
}

pub(crate) fn encode(session: &Session) -> Vec<u8> {
    encode_row(&SessionRow {
        kind: session.kind.clone(),
        last_sequence: session.last_sequence,
        last_active: session.last_active,
    })
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Session, DecodeError> {
    let SessionRow { kind, last_sequence, last_active } = decode_row(bytes)?;
    let epoch = if let SessionKind::Producer(producer) = &kind { producer.epoch } else { 0 };
    check_counters(&[last_sequence, epoch])?;
    Ok(Session { kind, last_sequence, last_active, replies: ReplyCache::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::KeyHash;
    use crate::sessions::producers::Producer;
    use quorate_types::{BootId, NodeId, ProducerName, SessionId};
    use std::time::Duration;

    #[test]
    fn round_trip() {
        let node = SessionKind::Node { node: NodeId::new(3), boot: BootId::new(9) };
        let producer = Producer {
            name: ProducerName::parse("ingest").unwrap(),
            timeout: Duration::from_secs(60),
            epoch: 300,
            instance: Some([7; 16]),
            first_session: SessionId::new(1),
            previous: Some((SessionId::new(2), None)),
            owner: KeyHash::of(b"anna"),
        };
        let owner = KeyHash::of(b"anna");
        let client = SessionKind::Client { owner, timeout: Duration::from_millis(1_500) };
        for kind in [node, client, SessionKind::Producer(Box::new(producer))] {
            let session = Session {
                kind,
                last_sequence: 70_000,
                last_active: Millis::new(5),
                replies: ReplyCache::default(),
            };
            assert_eq!(decode(&encode(&session)), Ok(session));
        }
    }
}
