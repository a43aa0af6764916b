//! Checks where a published message has arrived, and which windows may have skipped it.

use super::cycle::Cycle;
use super::oracle::{Arrival, Change};
use super::routes::Sending;
use quorate_topology::Routing;

pub(super) struct Published {
    pub(super) number: usize,
    pub(super) topic: &'static str,
    /// Whether the reply says that a queue has refused the message.
    pub(super) is_refused: bool,
    /// Whether the reply says that the message is returned. `None` unless it is mandatory.
    pub(super) is_returned: Option<bool>,
    /// Whether it is part of a commit that no window may skip.
    pub(super) must_store: bool,
}

impl Change<'_> {
    pub(super) fn check_published(&self, published: &Published) {
        let &Published { number, topic, is_refused, is_returned, must_store } = published;
        let messages = &self.ledger.messages;
        let message = &messages[number];

        let id = message.options.message_id;
        let has_same_id =
            |other: &usize| id.is_some() && !must_store && messages[*other].options.message_id == id;
        let topics_may_know_id = self.ledger.accepted.range(..number).any(has_same_id);
        let names_queue =
            self.before.topic_named(topic).is_some_and(|view| view.config.routing == Routing::Name);
        let queues_compare_id = message.options.is_id_from_header || names_queue;

        let routes = self.before.routes(Sending {
            message,
            topic,
            routing_key: message.routing_key,
            is_after_delay: false,
            may_stop_at_once: topics_may_know_id,
            may_stop_later: topics_may_know_id && message.options.is_id_from_header,
        });
        let arrival = Arrival {
            number,
            may_be_refused: is_refused,
            may_be_duplicate: queues_compare_id && (0..number).any(|other| has_same_id(&other)),
            may_miss_sessions: true,
            cycle: &Cycle::default(),
        };

        let mut taken = routes.iter().filter(|routes| self.has_arrived(&arrival, routes)).peekable();
        assert!(taken.peek().is_some(), "a published message is missing: {number}, {routes:?}");
        assert!(
            is_returned.is_none_or(
                |is_returned| taken.any(|routes| self.before.is_unroutable(routes) == is_returned)
            ),
            "a mandatory message has the wrong answer: {number}, {routes:?}"
        );

        for queue in &self.after.queues {
            assert!(self.new_copies(queue, number) <= 1, "a published message is doubled: {number}");
        }
    }
}
