//! Fuzz target for the report of another node. See docs/development/fuzzing.md.

use super::NodeReport;
use quorate_fuzz::{Codec, Target, run};

#[test]
fn fuzz_node_report() {
    let codec = Codec::<NodeReport, serde_json::Error> {
        encode: |report| serde_json::to_vec(report).unwrap(),
        decode: |bytes| serde_json::from_slice(bytes),
    };
    let target = Target::new(&codec);

    run!(|source, seen| {
        if let Ok(drawn) = source.any_human_readable::<NodeReport>() {
            target.check(source, seen, &drawn);
        }
    });
}
