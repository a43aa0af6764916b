//! Checks topic permissions for the changes that make messages flow: bindings, alternate topics and dead-letter topics.

use super::caller::{Caller, Requirement};
use quorate_machine::{Entity, ShardOp};
use quorate_topology::Settings;
use quorate_types::Permission::{Consume, Publish};
use quorate_types::{Filter, FilterKind, Refusal, Selector, TopicName};

impl Caller {
    /// Checks that the topic permissions allow a binding with this filter.
    pub(crate) fn check_filter(&self, vhost: &str, topic: &str, filter: &Filter) -> Result<(), Refusal> {
        self.check(match filter.kind() {
            FilterKind::All => Requirement::AllRoutingKeys(Consume, vhost, topic),
            FilterKind::Pattern | FilterKind::Exact => {
                Requirement::OnRoutingKey(Consume, vhost, topic, filter.as_str())
            }
        })
    }

    /// Checks that a change lets the caller neither read nor write a routing key that its topic permissions exclude.
    ///
    /// A message that the shard passes to another topic can have any routing key, so the caller must be allowed to write all.
    pub(crate) fn check_routes(&self, vhost: &str, op: &ShardOp) -> Result<(), Refusal> {
        let all = |permission, topic: &TopicName| {
            self.check(Requirement::AllRoutingKeys(permission, vhost, topic.as_str()))
        };
        let bind = |topic: &TopicName, selectors: &[Selector]| {
            selectors
                .iter()
                .try_for_each(|selector| self.check_filter(vhost, topic.as_str(), &selector.filter))
        };
        let forward = |from: &Entity, settings: &Settings| match (from, settings.target()) {
            (_, None) => Ok(()),
            (Entity::Topic(from), Some(to)) => all(Consume, from).and_then(|()| all(Publish, &to)),
            (Entity::Queue(_), Some(to)) => all(Publish, &to),
        };

        match op {
            ShardOp::Bind { topic, selectors, .. } => bind(topic, selectors),
            ShardOp::BindTopic { from, to, selectors } => {
                bind(from, selectors).and_then(|()| all(Publish, to))
            }
            ShardOp::Declare(declare) => {
                declare.bindings.iter().try_for_each(|(topic, selectors)| bind(topic, selectors))?;
                forward(&declare.object, &declare.declaration.current)
            }
            ShardOp::Configure { object, changes, .. } => forward(object, changes),
            _ => Ok(()),
        }
    }
}
