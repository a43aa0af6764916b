//! One row per session. The session's reply cache is split into *pages* of one row each, so that only the pages that
//! change are rewritten.

use crate::codec::{DecodeError, check_counters, decode_row};
use crate::sessions::Session;

pub(crate) fn decode(bytes: &[u8]) -> Result<Session, DecodeError> {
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
    use crate::sessions::producers::Producer;
    use crate::sessions::reply_cache::ReplyCache;
    use quorate_types::{BootId, Millis, NodeId, ProducerName, SessionId};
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
            assert_eq!(decode(&encode_row(&session)), Ok(session));
        }
    }
}
