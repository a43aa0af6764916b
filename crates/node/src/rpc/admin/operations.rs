//! Translates change requests into operations of the state machine.

use crate::rpc::admin::parse::{
    parse_seek, parse_selector, parse_start, parse_subscription_config, parse_topic_config,
};
use crate::rpc::admin::update_mask;
use crate::rpc::unexpected_answer;
use quorate_machine::{Answer, ConfigureMode, DeadLetterRange, Deletion, Op};
use quorate_types::Refusal;
use quorate_wire::{self as wire, ChangeRequest, v1};

/// An admin request that can be translated into operations on a shard.
pub(crate) trait ShardChange: ChangeRequest {
    /// The operations that make the change on one shard, in order: one for each sequence number of the request.
    ///
    /// `create_topics`: whether topics that the request names, but that do not exist, are created.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a field of the request is not valid.
    fn operations(&self, create_topics: bool) -> Result<Vec<Op>, Refusal>;

    /// Builds a shard's response from its answer to the last operation.
    ///
    /// # Errors
    /// `NOT_READY` if the answer has an unexpected type, which means that the leader runs an incompatible version.
    fn response(_answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(Self::Response::default())
    }
}

impl ShardChange for v1::CreateTopicRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let (topic, config) = (wire::topic(&self.topic)?, parse_topic_config(self.config.clone())?);
        Ok(vec![Op::CreateTopic { topic, config }])
    }
}

impl ShardChange for v1::ConfigureTopicRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::ConfigureTopic {
            topic: wire::topic(&self.topic)?,
            settings: update_mask::topic_settings(self)?,
            mode: configure_mode(self.dry_run, self.allow_deletion),
        }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(v1::ConfigureTopicResponse { deleted: Some(deletion(answer)?) })
    }
}

impl ShardChange for v1::ConfigureSubscriptionRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::ConfigureSubscription {
            subscription: wire::subscription(&self.subscription)?,
            settings: update_mask::subscription_settings(self)?,
            mode: configure_mode(self.dry_run, self.allow_deletion),
        }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(v1::ConfigureSubscriptionResponse { deleted: Some(deletion(answer)?) })
    }
}

impl ShardChange for v1::DeleteTopicRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::DeleteTopic { topic: wire::topic(&self.topic)? }])
    }
}

impl ShardChange for v1::CreateSubscriptionRequest {
    fn operations(&self, create_topics: bool) -> Result<Vec<Op>, Refusal> {
        let subscription = wire::subscription(&self.subscription)?;
        let is_foreign = |b: &&v1::Binding| !b.subscription.is_empty() && b.subscription != self.subscription;
        if let Some(binding) = self.bindings.iter().find(is_foreign) {
            let text = format!(
                "a binding of subscription {subscription} names subscription {:?}",
                binding.subscription
            );
            return Err(Refusal::invalid(text));
        }
        let config = parse_subscription_config(self.config.clone())?;
        let create = Op::CreateSubscription { subscription, config, create_topic: create_topics };
        let mut operations = vec![create];
        for (index, binding) in self.bindings.iter().enumerate() {
            let has_same_topic = |other: &&v1::Binding| other.topic == binding.topic;
            let (earlier_bindings, rest) = self.bindings.split_at(index);
            // Only the first bind of a topic can start at older messages, so it includes the selectors (subject filter
            // and header conditions) of the topic's other bindings.
            let bindings: Vec<&v1::Binding> =
                match earlier_bindings.iter().any(|other| has_same_topic(&other)) {
                    true => vec![binding],
                    false => rest.iter().filter(has_same_topic).collect(),
                };
            operations.push(bind(&binding.topic, &self.subscription, &bindings, self.start, create_topics)?);
        }
        Ok(operations)
    }
}

impl ShardChange for v1::DeleteSubscriptionRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::DeleteSubscription { subscription: wire::subscription(&self.subscription)? }])
    }
}

impl ShardChange for v1::PurgeSubscriptionRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::Purge { subscription: wire::subscription(&self.subscription)? }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(v1::PurgeSubscriptionResponse { messages: purged_messages(answer)? })
    }
}

impl ShardChange for v1::SeekSubscriptionRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let (subscription, to) = (wire::subscription(&self.subscription)?, parse_seek(self.to.as_ref())?);
        Ok(vec![Op::Seek { subscription, to }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(v1::SeekSubscriptionResponse { messages: purged_messages(answer)? })
    }
}

impl ShardChange for v1::RedriveDeadLettersRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let (subscription, ranges) =
            (wire::subscription(&self.subscription)?, dead_letter_ranges(&self.ranges));
        Ok(vec![match self.to_origin {
            false => Op::Redrive { subscription, numbers: ranges },
            true => Op::RedriveToOrigin { subscription, positions: ranges },
        }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        let (messages, remaining) = dead_letter_result(answer)?;
        Ok(v1::RedriveDeadLettersResponse { messages, remaining })
    }
}

impl ShardChange for v1::DiscardDeadLettersRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let (subscription, ranges) =
            (wire::subscription(&self.subscription)?, dead_letter_ranges(&self.ranges));
        Ok(vec![Op::Discard { subscription, numbers: ranges }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        let (messages, remaining) = dead_letter_result(answer)?;
        Ok(v1::DiscardDeadLettersResponse { messages, remaining })
    }
}

impl ShardChange for v1::MarkSubscriptionRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let (subscription, mark) = (wire::subscription(&self.subscription)?, wire::mark(&self.mark)?);
        Ok(vec![Op::Mark { subscription, mark }])
    }
}

impl ShardChange for v1::DeleteMarkRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let (subscription, mark) = (wire::subscription(&self.subscription)?, wire::mark(&self.mark)?);
        Ok(vec![Op::DeleteMark { subscription, mark }])
    }
}

impl ShardChange for v1::CancelScheduledRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::Cancel { topic: wire::topic(&self.topic)?, offset: self.offset }])
    }

    fn response(answer: &Answer) -> Result<Self::Response, Refusal> {
        match *answer {
            Answer::Cancelled { subscriptions } => Ok(v1::CancelScheduledResponse { subscriptions }),
            _ => Err(unexpected_answer(answer)),
        }
    }
}

impl ShardChange for v1::DeleteProducerRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        Ok(vec![Op::DeleteProducer { producer: wire::producer(&self.producer)? }])
    }
}

impl ShardChange for v1::BindRequest {
    fn operations(&self, create_topics: bool) -> Result<Vec<Op>, Refusal> {
        let binding = self.binding.clone().unwrap_or_default();
        let (topic, subscription) = (&binding.topic, &binding.subscription);
        Ok(vec![bind(topic, subscription, &[&binding], self.start, create_topics)?])
    }
}

impl ShardChange for v1::UnbindRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let binding = self.binding.clone().unwrap_or_default();
        let (topic, subscription) =
            (wire::topic(&binding.topic)?, wire::subscription(&binding.subscription)?);
        Ok(vec![Op::Unbind { topic, subscription, selector: parse_selector(&binding)? }])
    }
}

impl ShardChange for v1::BindTopicRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let binding = self.binding.clone().unwrap_or_default();
        let (from, to) = (wire::topic(&binding.from)?, wire::topic(&binding.to)?);
        Ok(vec![Op::BindTopic { from, to, filters: vec![wire::filter(&binding.filter)?] }])
    }
}

impl ShardChange for v1::UnbindTopicRequest {
    fn operations(&self, _: bool) -> Result<Vec<Op>, Refusal> {
        let binding = self.binding.clone().unwrap_or_default();
        let (from, to) = (wire::topic(&binding.from)?, wire::topic(&binding.to)?);
        Ok(vec![Op::UnbindTopic { from, to, filter: wire::filter(&binding.filter)? }])
    }
}

/// Binds a topic to a subscription with the selectors of these bindings.
fn bind(
    topic: &str,
    subscription: &str,
    bindings: &[&v1::Binding],
    start: Option<v1::Start>,
    create_topic: bool,
) -> Result<Op, Refusal> {
    Ok(Op::Bind {
        topic: wire::topic(topic)?,
        subscription: wire::subscription(subscription)?,
        selectors: bindings.iter().map(|binding| parse_selector(binding)).collect::<Result<_, _>>()?,
        start: parse_start(start),
        create_topic,
    })
}

/// Converts the ranges of dead letters in a request. No ranges means all dead letters.
fn dead_letter_ranges(ranges: &[v1::DeadLetterRange]) -> Vec<DeadLetterRange> {
    if ranges.is_empty() {
        return vec![DeadLetterRange::ALL];
    }
    ranges.iter().map(|range| DeadLetterRange { first: range.first, last: range.last }).collect()
}

fn dead_letter_result(answer: &Answer) -> Result<(u64, Option<v1::DeadLetterRange>), Refusal> {
    match *answer {
        Answer::DeadLetters { messages, remaining } => {
            let remaining_range =
                remaining.map(|range| v1::DeadLetterRange { first: range.first, last: range.last });
            Ok((messages, remaining_range))
        }
        _ => Err(unexpected_answer(answer)),
    }
}

fn configure_mode(dry_run: bool, allow_deletion: bool) -> ConfigureMode {
    match (dry_run, allow_deletion) {
        (true, _) => ConfigureMode::DryRun,
        (false, true) => ConfigureMode::AllowDeletion,
        (false, false) => ConfigureMode::KeepMessages,
    }
}

fn deletion(answer: &Answer) -> Result<v1::Deletion, Refusal> {
    match *answer {
        Answer::Configured(Deletion { messages, bytes }) => Ok(v1::Deletion { messages, bytes }),
        _ => Err(unexpected_answer(answer)),
    }
}

fn purged_messages(answer: &Answer) -> Result<u64, Refusal> {
    match *answer {
        Answer::Purged { messages } => Ok(messages),
        _ => Err(unexpected_answer(answer)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::Start;
    use quorate_types::Reason;

    #[test]
    fn first_bind_of_each_topic_has_all_its_selectors() {
        let binding = |topic: &str, filter: &str| v1::Binding {
            topic: topic.to_owned(),
            filter: filter.to_owned(),
            ..Default::default()
        };
        let request = v1::CreateSubscriptionRequest {
            subscription: "s".to_owned(),
            bindings: vec![binding("a", "x"), binding("b", "y"), binding("a", "z")],
            start: Some(v1::Start { from: Some(v1::start::From::Offset(0)) }),
            ..Default::default()
        };
        let operations = request.operations(false).unwrap();
        assert_eq!(operations.len() as u64, request.sequence_numbers());
        let bound: Vec<(String, Vec<String>)> = operations
            .into_iter()
            .filter_map(|op| match op {
                Op::Bind { topic, selectors, start: Start::Offset(0), .. } => {
                    Some((topic.to_string(), selectors.iter().map(|s| s.filter.to_string()).collect()))
                }
                _ => None,
            })
            .collect();
        let expected = [("a", vec!["x", "z"]), ("b", vec!["y"]), ("a", vec!["z"])];
        let expected =
            expected.map(|(t, filters)| (t.to_owned(), filters.into_iter().map(str::to_owned).collect()));
        assert_eq!(bound, expected);

        let foreign = v1::Binding { subscription: "other".to_owned(), ..binding("a", "x") };
        let request = v1::CreateSubscriptionRequest { bindings: vec![foreign], ..request };
        assert_eq!(request.operations(false).map_err(|r| r.reason), Err(Reason::InvalidArgument));
    }
}
