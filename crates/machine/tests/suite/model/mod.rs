//! Model-based tests: the shard is compared with a simple model that tracks each message individually, without runs,
//! indexes or counters.
//!
//! The model computes the outcome of each message itself. It only takes from the state machine which consumer was
//! granted a message, and checks that the grant was valid: in order of position, within the credit, and using all
//! available credit.

mod action;
mod backlog;
mod compare;
mod consumers;
mod copies;
mod dead_letters;
mod grants;
mod lifetime;
mod message_ids;
mod pair;
mod producers;
mod requeue;
mod seek;
mod shard;
mod subscription;
mod topics;

use crate::common::Step;
use action::any_action;
use pair::Pair;
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{Envelope, Origin};
use quorate_types::SessionId;

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(1_500), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn shard_agrees_with_the_model(variant in 0usize..48, actions in prop::collection::vec(any_action(), 1..80)) {
        let mut pair = Pair::new(variant);
        actions.iter().for_each(|action| pair.act(action));
    }

    /// Retries, sequence gaps and requests of closed sessions change nothing. A retry gets the original result, and the
    /// others are refused.
    #[test]
    fn retries_and_gaps_change_nothing(
        variant in 0usize..48,
        actions in prop::collection::vec((any_action(), 0usize..100, any::<bool>()), 1..40),
    ) {
        let mut pair = Pair::new(variant);
        for (action, pick, gap) in actions {
            pair.act(&action);
            let old = pair.sent[pick % pair.sent.len()].clone();
            pair.send(&old);
            if gap {
                let sequence = pair.driver.last_sequence(pair.session) + 2 + pick as u64;
                let origin = Origin::Session { session: pair.session, sequence };
                let publish = pair.driver.publish_step(SessionId::NONE, "t", &[("a.x", 1)]);
                pair.send(&Step { envelope: Envelope { origin, ..publish.envelope }, ..publish });
            }
        }
    }
}
