//! Model-based tests: the virtual host is compared with a simple model that tracks each message individually, without runs,
//! indexes or counters.
//!
//! The model computes the outcome of each message itself. It only takes from the state machine which consumer was
//! granted a message, and checks that the grant was valid: in order of position, within the credit, and using all
//! available credit.

mod backlog;
mod case;
mod compare;
mod consumers;
mod copies;
mod dead_letter_moves;
mod dead_letters;
mod grants;
mod lifetime;
mod message_ids;
mod pair;
mod producers;
mod queue;
mod requeue;
mod seek;
mod topics;
mod vhost;

use crate::actions::{Action, any_action, delete_everything};
use crate::common::Step;
use case::{NAMES, any_case};
use pair::Pair;
use proptest::prelude::*;
use quorate_fuzz::cases;
use quorate_machine::{Envelope, Origin};
use quorate_types::SessionId;

/// Generates one action, or rarely the actions that delete everything. The model skips about a tenth of the actions.
fn next_actions() -> impl Strategy<Value = Vec<Action>> {
    prop_oneof![
        220 => any_action(&NAMES).prop_map(|action| vec![action]),
        1 => Just(delete_everything(&NAMES)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(1_500), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn vhost_agrees_with_the_model(case in any_case(), actions in prop::collection::vec(next_actions(), 1..80)) {
        let mut pair = Pair::new(case);
        actions.into_iter().flatten().for_each(|action| pair.act(action));
    }

    /// Retries, sequence gaps and requests of closed sessions change nothing. A retry gets the original result, and the
    /// others are refused.
    #[test]
    fn retries_and_gaps_change_nothing(
        case in any_case(),
        rounds in prop::collection::vec((next_actions(), 0usize..100, any::<bool>()), 1..40),
    ) {
        let mut pair = Pair::new(case);
        for (actions, pick, gap) in rounds {
            actions.into_iter().for_each(|action| pair.act(action));

            let old = pair.sent[pick % pair.sent.len()].clone();
            drop(pair.send(&old));

            if gap {
                let sequence = pair.driver.last_sequence(pair.session) + 2 + pick as u64;
                let origin = Origin::Session { session: pair.session, sequence };
                let publish = pair.driver.publish_step(SessionId::NONE, "t", &[("a.x", 1)]);
                drop(pair.send(&Step { envelope: Envelope { origin, ..publish.envelope }, ..publish }));
            }
        }
    }
}
