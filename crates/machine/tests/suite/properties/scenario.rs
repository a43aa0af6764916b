//! Random scenarios: sequences of log entries, each with a few actions.

use crate::actions::{Action, Names, any_action, delete_everything, valid_queue_config};
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_topology::{QueueConfig, TopicConfig};

pub(crate) const TOPICS: [&str; 3] = ["t0", "t1", "t2"];
pub(crate) const ROUTING_KEYS: [&str; 4] = ["a.b", "a", "c.b", ""];
pub(crate) const FILTERS: [&str; 6] = ["#", "a.*", "*.b", "a.#", "#{any:k=v}", "a.#{all:k=v&j=w}"];

/// There are more producers, keys and message ids than [`super::runner::limits`] allows.
const NAMES: Names = Names {
    topics: &TOPICS,
    queues: &["s0", "s1", "s2"],
    routing_keys: &ROUTING_KEYS,
    filters: &FILTERS,
    producers: &["p0", "p1", "p2"],
    keys: 5,
    message_ids: 7,
};

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// The actions of each entry.
    pub(crate) entries: Vec<Vec<Action>>,
    /// The limit of transitions per entry. A low limit defers work to ticks.
    pub(crate) transitions_max: u32,
    /// The settings of the first queue.
    pub(crate) queue: QueueConfig,
}

impl Scenario {
    /// The actions that create the initial state.
    pub(crate) fn setup(&self) -> [Action; 6] {
        [
            Action::StartNode { node_id: 1 },
            Action::create_topic("t0", TopicConfig::default()),
            Action::create_topic("t1", TopicConfig::default()),
            Action::create_queue("s0", self.queue.clone()),
            Action::bind("t0", "s0", "#"),
            Action::attach("s0", 1, 5),
        ]
    }
}

prop_compose! {
    pub(crate) fn scenarios()(
        entries in vec(prop_oneof![30 => vec(any_action(&NAMES), 1..5), 1 => (0u64..6).prop_map(close_vhost)], 1..60),
        transitions_max in prop_oneof![Just(10_000u32), 1u32..8],
        queue in valid_queue_config(&NAMES),
    ) -> Scenario {
        Scenario { entries, transitions_max, queue }
    }
}

/// An entry that resets the topics, deletes everything and closes the virtual host. The close is refused if its revision is too
/// old or the deletions need more ticks.
fn close_vhost(revision: u64) -> Vec<Action> {
    let mut actions =
        TOPICS.map(|topic| Action::ConfigureTopic { topic, config: TopicConfig::default() }).to_vec();

    actions.extend(delete_everything(&NAMES));
    actions.push(Action::Close { revision });
    actions
}
