//! Fuzz target for the requests of consumers: see docs/development/fuzzing.md.

use super::{parse_consumer_token, settlements};
use prost::Message as _;
use quorate_fuzz::{Source, run};
use quorate_wire::v1;

fn settlement(source: &mut Source<'_>) -> v1::Settlement {
    let bytes = source.protobuf_message(|bytes| v1::Settlement::decode(bytes).is_ok());
    v1::Settlement::decode(&bytes[..]).unwrap()
}

#[test]
fn fuzz_settle() {
    run!(|source, seen| {
        let random = (0..source.below(4)).map(|_| settlement(source)).collect();
        // Most random verdicts are invalid, so also try one from the valid range.
        let verdict = i32::from(source.byte() % 6);
        let plausible = vec![v1::Settlement { verdict, last: source.number(), ..Default::default() }];

        for given in [plausible, random] {
            let read = settlements(&given);
            seen.count_damaged(read.is_ok());

            if let Ok(read) = read {
                seen.count_valid();
                assert_eq!(read.len(), given.len());
                assert!(read.iter().all(|settlement| settlement.first <= settlement.last));
            }
        }

        let token = source.bytes(20);
        assert_eq!(parse_consumer_token(&token).is_ok(), token.len() == 16);
    });
}
