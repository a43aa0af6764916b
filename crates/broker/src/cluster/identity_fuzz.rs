//! Fuzz target for the parser of the identity file. See docs/development/fuzzing.md.

use super::*;
use quorate_fuzz::{Codec, Target, run};

#[test]
fn fuzz_identity() {
    let codec = Codec::<Identity, IdentityError> {
        encode: |identity| serde_json::to_vec_pretty(identity).unwrap(),
        decode: Identity::parse,
    };
    let target = Target::new(&codec);
    run!(|source, seen| {
        if let Ok(drawn) = source.any_human_readable::<Identity>() {
            target.check(source, seen, &Identity { version: VERSION, machine_version: None, ..drawn });
        }
    });
}
