//! Fuzz targets for responses from nodes, and for what operators type. See docs/development/fuzzing.md.

use crate::message::{Message, numbered};
use crate::reader::decode_run;
use crate::syntax::{Metadata, format_arguments, parse_arguments};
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
        let read: Vec<_> = decode_run(run).collect();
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

/// Typed headers, properties and arguments are either refused or can be shown again.
#[test]
fn fuzz_typed_metadata() {
    const LINES: [&str; 5] =
        ["tier=gold", "retries:=3", r#"route:={"a":[1,true]}"#, "priority=7", "expiration=60000"];

    run!(|source, seen| {
        let line = *source.choose(&LINES).unwrap();
        assert!(
            Metadata { headers: vec![line.to_owned()], properties: Vec::new() }
                .apply(Message::new(""))
                .is_ok()
        );
        seen.count_valid();

        let mut bytes = line.as_bytes().to_vec();
        source.damage(&mut bytes);
        let lines = vec![String::from_utf8_lossy(&bytes).into_owned()];

        let arguments = parse_arguments([lines[0].as_str()]);
        seen.count_damaged(arguments.is_ok());
        drop(arguments.as_deref().map(format_arguments));

        let as_header = Metadata { headers: lines.clone(), properties: Vec::new() };
        for metadata in [as_header, Metadata { headers: Vec::new(), properties: lines }] {
            drop(metadata.apply(Message::new("")).as_ref().map(Metadata::of));
        }
    });
}
