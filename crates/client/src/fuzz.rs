//! Fuzz targets for responses from nodes. See docs/development/fuzzing.md.

use crate::message::{Message, numbered};
use crate::reader::decode_run;
use prost::Message as _;
use quorate_fuzz::{Source, run};
use quorate_wire::v1;

fn arbitrary_run(source: &mut Source<'_>) -> v1::Run {
    let message = |source: &mut Source<'_>| {
        let mut bytes = source.protobuf_message(|bytes| v1::Message::decode(bytes).is_ok());
        if source.one_in(4) {
            source.damage(&mut bytes);
        }
        bytes.into()
    };
    v1::Run {
        topic: source.text(),
        first_offset: source.number(),
        timestamp_ms: source.number(),
        messages: (0..source.below(5)).map(|_| message(source)).collect(),
    }
}

/// Every delivered message is either decoded or reported as malformed.
#[test]
fn fuzz_delivered() {
    run!(|source, seen| {
        let run = arbitrary_run(source);
        seen.count_valid();
        let (first, count) = (run.first_offset, run.messages.len());
        assert_eq!(numbered(first, run.messages.clone()).count(), count);
        let read: Vec<_> = decode_run(None, run).collect();
        assert_eq!(read.len(), count);
        seen.count_damaged(read.iter().all(Result::is_ok));
        for message in read.into_iter().flatten() {
            assert!(message.offset >= first);
            let _ = message.message.trace_parent();
            let again = v1::Message::from(message.message.clone()).encode_to_vec();
            assert_eq!(Message::decode(again.into()), Ok(message.message));
        }
    });
}
