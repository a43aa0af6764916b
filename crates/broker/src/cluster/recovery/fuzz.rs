//! Fuzz target for the plan of a recovery. See docs/development/fuzzing.md.

use super::Plan;
use crate::cluster::survey::fixture::{healthy, nodes};
use quorate_fuzz::{Codec, Target, run};
use quorate_types::ClusterId;

#[test]
fn fuzz_recovery_plan() {
    let codec = Codec { encode: Plan::encode, decode: Plan::decode };
    let target = Target::new(&codec);

    // A random text is never a cluster ID, so only the groups are drawn.
    let base = Plan::new(&healthy().with_silent(&[2, 3]), &nodes(&[2, 3]), ClusterId::new(2)).unwrap();

    run!(|source, seen| {
        if let Ok(groups) = source.any_human_readable() {
            target.check(source, seen, &Plan { groups, ..base.clone() });
        }
    });
}
