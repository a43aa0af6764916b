//! Translates change requests into operations of the state machine.

use super::parse::{parse_seek, parse_selector, parse_start, parse_topic_selector};
use super::settings::{parse_queue_config, parse_topic_config};
use super::{annotations, update_mask};
use crate::data::gateway::unexpected_answer;
use crate::data::session::owner_of_user;
use quorate_machine::{
    Answer, ConfigureMode, DeadLetterAction, DeadLetterRange, DeadLetterSource, DeleteConditions, Deletion,
    Op, SessionOp, ShardOp,
};
use quorate_types::{Refusal, UserName};
use quorate_wire::{self as wire, ChangeRequest, mark, producer, queue, topic, v1};
use std::collections::BTreeMap;

/// The inputs of a change that are not part of its request.
#[derive(Debug, Default)]
pub(crate) struct ChangeContext {
    /// Whether topics that the request names, but that do not exist, are created.
    pub(super) create_topics: bool,
    /// The authenticated caller. `None` if authentication is off.
    pub(super) user: Option<UserName>,
    /// Whether the caller may change what belongs to other users.
    pub(super) is_administrator: bool,
}

/// An admin request that can be translated into operations on a shard.
pub(crate) trait ShardChange: ChangeRequest {
    /// The operations that make the change on one shard, in order. If the request has a sequence number, the first
    /// operation uses it, and each further one uses the next number.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a field of the request is not valid.
    fn operations(&self, context: &ChangeContext) -> Result<Vec<Op>, Refusal>;

    /// Builds a shard's response from its answer to the last operation.
    ///
    /// # Errors
    /// `NOT_READY` if the answer has an unexpected type, which means that the leader runs an incompatible version.
    fn response(_answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(Self::Response::default())
    }
}

/// Implements [`ShardChange`] for requests that become a single operation. Each entry has the form
/// `Request: |request| operation;`. If the response has fields, `, |answer| response` follows the operation.
macro_rules! single_operations {
    ($($request:ident: |$this:ident| $op:expr $(, |$answer:ident| $response:expr)?;)*) => {$(
        impl ShardChange for v1::$request {
            fn operations(&self, _: &ChangeContext) -> Result<Vec<Op>, Refusal> {
                let $this = self;
                Ok(vec![$op.into()])
            }

            $(fn response($answer: &Answer) -> Result<Self::Response, Refusal> {
                Ok($response)
            })?
        }
    )*};
}

single_operations! {
    CreateTopicRequest: |r| ShardOp::CreateTopic {
        topic: topic(&r.topic)?,
        config: parse_topic_config(r.config.clone())?,
        annotations: annotations::of_new(r.config.as_ref().map(|config| &config.annotations)),
    };
    DeleteTopicRequest: |r| ShardOp::DeleteTopic { topic: topic(&r.topic)?, if_unused: r.if_unused };
    DeleteQueueRequest: |r| ShardOp::DeleteQueue {
        queue: queue(&r.queue)?,
        conditions: DeleteConditions { if_unused: r.if_unused, if_empty: r.if_empty, owner: None },
    };
    ResumeQueueRequest: |r| ShardOp::SetPaused { queue: queue(&r.queue)?, paused: false, user: None };
    MarkQueueRequest: |r| ShardOp::Mark { queue: queue(&r.queue)?, mark: mark(&r.mark)? };
    DeleteMarkRequest: |r| ShardOp::DeleteMark { queue: queue(&r.queue)?, mark: mark(&r.mark)? };

    ConfigureTopicRequest:
        |r| ShardOp::ConfigureTopic {
            topic: topic(&r.topic)?,
            settings: update_mask::topic_settings(r)?,
            mode: configure_mode(r.dry_run, r.allow_deletion),
            annotations: annotations::changes(r.config.as_ref().map(|config| &config.annotations), r.update_mask.as_ref()),
        },
        |answer| v1::ConfigureTopicResponse { deleted: Some(deletion(answer)?) };
    ConfigureQueueRequest:
        |r| ShardOp::ConfigureQueue {
            queue: queue(&r.queue)?,
            settings: update_mask::queue_settings(r)?,
            mode: configure_mode(r.dry_run, r.allow_deletion),
            annotations: annotations::changes(r.config.as_ref().map(|config| &config.annotations), r.update_mask.as_ref()),
        },
        |answer| v1::ConfigureQueueResponse { deleted: Some(deletion(answer)?) };
    PurgeQueueRequest:
        |r| ShardOp::Purge { queue: queue(&r.queue)?, before: r.before_position },
        |answer| v1::PurgeQueueResponse { messages: purged_messages(answer)? };
    SeekQueueRequest:
        |r| {
            let queue = queue(&r.queue)?;
            let to = parse_seek(r.to.as_ref())?;
            if r.dry_run { ShardOp::PreviewSeek { queue, to } } else { ShardOp::Seek { queue, to } }
        },
        |answer| v1::SeekQueueResponse { messages: purged_messages(answer)? };
    RedriveDeadLettersRequest:
        |r| ShardOp::ResolveDeadLetters {
            queue: queue(&r.queue)?,
            source: if r.to_origin { DeadLetterSource::Queued } else { DeadLetterSource::Retained },
            action: DeadLetterAction::Redrive,
            ranges: dead_letter_ranges(&r.ranges),
        },
        |answer| {
            let (messages, remaining) = dead_letter_result(answer)?;
            v1::RedriveDeadLettersResponse { messages, remaining }
        };
    DiscardDeadLettersRequest:
        |r| ShardOp::ResolveDeadLetters {
            queue: queue(&r.queue)?,
            source: if r.queued { DeadLetterSource::Queued } else { DeadLetterSource::Retained },
            action: DeadLetterAction::Discard,
            ranges: dead_letter_ranges(&r.ranges),
        },
        |answer| {
            let (messages, remaining) = dead_letter_result(answer)?;
            v1::DiscardDeadLettersResponse { messages, remaining }
        };
    CancelScheduledRequest:
        |r| ShardOp::Cancel { topic: topic(&r.topic)?, offset: r.offset },
        |answer| match *answer {
            Answer::Cancelled { queues } => v1::CancelScheduledResponse { queues },
            _ => return Err(unexpected_answer(answer)),
        };

    UnbindRequest: |r| {
        let binding = r.binding.clone().unwrap_or_default();
        let (topic, queue) = (topic(&binding.topic)?, queue(&binding.queue)?);
        ShardOp::Unbind { topic, queue, selector: parse_selector(&binding)? }
    };
    BindTopicRequest: |r| {
        let binding = r.binding.clone().unwrap_or_default();
        ShardOp::BindTopic { from: topic(&binding.from)?, to: topic(&binding.to)?, selectors: vec![parse_topic_selector(&binding)?] }
    };
    UnbindTopicRequest: |r| {
        let binding = r.binding.clone().unwrap_or_default();
        ShardOp::UnbindTopic { from: topic(&binding.from)?, to: topic(&binding.to)?, selector: parse_topic_selector(&binding)? }
    };
}

impl ShardChange for v1::CreateQueueRequest {
    fn operations(&self, context: &ChangeContext) -> Result<Vec<Op>, Refusal> {
        let (queue, create_topics) = (queue(&self.queue)?, context.create_topics);
        let is_foreign = |b: &&v1::Binding| !b.queue.is_empty() && b.queue != self.queue;
        if let Some(binding) = self.bindings.iter().find(is_foreign) {
            let other = &binding.queue;
            let text = format!("a binding of queue {queue} names queue {other:?}");
            return Err(Refusal::invalid(text));
        }
        let config = parse_queue_config(self.config.clone())?;
        let mut operations = vec![Op::Shard(ShardOp::CreateQueue {
            queue,
            config: Box::new(config),
            create_topic: create_topics,
            annotations: annotations::of_new(self.config.as_ref().map(|config| &config.annotations)),
        })];
        let mut by_topic: BTreeMap<&str, Vec<&v1::Binding>> = BTreeMap::new();
        for binding in &self.bindings {
            by_topic.entry(&binding.topic).or_default().push(binding);
        }
        for binding in &self.bindings {
            // Only the first bind of a topic can start at older messages, so it includes the selectors (routing key filter
            // and header conditions) of the topic's other bindings. Their own binds change nothing, but are sent
            // because the client counts one sequence number per binding.
            let bindings = by_topic.remove(binding.topic.as_str()).unwrap_or_else(|| vec![binding]);
            operations.push(bind(&binding.topic, &self.queue, &bindings, self.start, create_topics)?);
        }
        Ok(operations)
    }
}

impl ShardChange for v1::BindRequest {
    fn operations(&self, context: &ChangeContext) -> Result<Vec<Op>, Refusal> {
        let binding = self.binding.clone().unwrap_or_default();
        let (topic, queue) = (&binding.topic, &binding.queue);
        Ok(vec![bind(topic, queue, &[&binding], self.start, context.create_topics)?])
    }
}

impl ShardChange for v1::DeleteProducerRequest {
    fn operations(&self, context: &ChangeContext) -> Result<Vec<Op>, Refusal> {
        let user = context
            .user
            .as_ref()
            .filter(|_| !context.is_administrator)
            .map(|user| owner_of_user(user.as_str()));

        Ok(vec![SessionOp::DeleteProducer { producer: producer(&self.producer)?, user }.into()])
    }
}

impl ShardChange for v1::PauseQueueRequest {
    fn operations(&self, context: &ChangeContext) -> Result<Vec<Op>, Refusal> {
        let queue = queue(&self.queue)?;
        Ok(vec![ShardOp::SetPaused { queue, paused: true, user: context.user.clone() }.into()])
    }
}

/// Binds a topic to a queue with the selectors of these bindings.
fn bind(
    topic: &str,
    queue: &str,
    bindings: &[&v1::Binding],
    start: Option<v1::Start>,
    create_topic: bool,
) -> Result<Op, Refusal> {
    Ok(Op::Shard(ShardOp::Bind {
        topic: wire::topic(topic)?,
        queue: wire::queue(queue)?,
        selectors: bindings.iter().map(|binding| parse_selector(binding)).collect::<Result<_, _>>()?,
        start: parse_start(start),
        create_topic,
    }))
}

/// Converts the ranges of dead letters in a request. No ranges means all dead letters.
fn dead_letter_ranges(ranges: &[v1::DeadLetterRange]) -> Vec<DeadLetterRange> {
    if ranges.is_empty() {
        return vec![DeadLetterRange::ALL];
    }
    ranges.iter().map(|range| DeadLetterRange { first: range.first, last: range.last }).collect()
}

fn dead_letter_result(answer: &Answer) -> Result<(u64, Option<v1::DeadLetterRange>), Refusal> {
    let Answer::DeadLetters { messages, remaining } = *answer else { return Err(unexpected_answer(answer)) };
    Ok((messages, remaining.map(|range| v1::DeadLetterRange { first: range.first, last: range.last })))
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
    fn many_bindings_do_not_take_quadratic_time() {
        let binding = |number| v1::Binding {
            topic: format!("t{number}"),
            filter: "#".to_owned(),
            ..Default::default()
        };
        let bindings = (0..30_000).map(binding).collect();
        let request = v1::CreateQueueRequest { queue: "s".to_owned(), bindings, ..Default::default() };
        let started = tokio::time::Instant::now();
        assert_eq!(request.operations(&ChangeContext::default()).unwrap().len(), 30_001);
        assert!(started.elapsed().as_secs() < 5, "{:?}", started.elapsed());
    }

    #[test]
    fn first_bind_of_each_topic_has_all_its_selectors() {
        let binding = |topic: &str, filter: &str| v1::Binding {
            topic: topic.to_owned(),
            filter: filter.to_owned(),
            ..Default::default()
        };
        let request = v1::CreateQueueRequest {
            queue: "s".to_owned(),
            bindings: vec![binding("a", "x"), binding("b", "y"), binding("a", "z")],
            start: Some(v1::Start { from: Some(v1::start::From::Offset(0)) }),
            ..Default::default()
        };
        let operations = request.operations(&ChangeContext::default()).unwrap();
        assert_eq!(operations.len() as u64, request.sequence_numbers());
        let bound: Vec<(String, Vec<String>)> = operations
            .into_iter()
            .filter_map(|op| match op {
                Op::Shard(ShardOp::Bind { topic, selectors, start: Start::Offset(0), .. }) => {
                    Some((topic.to_string(), selectors.iter().map(|s| s.filter.to_string()).collect()))
                }
                _ => None,
            })
            .collect();
        let expected = [("a", vec!["x", "z"]), ("b", vec!["y"]), ("a", vec!["z"])];
        let expected =
            expected.map(|(t, filters)| (t.to_owned(), filters.into_iter().map(str::to_owned).collect()));
        assert_eq!(bound, expected);

        let foreign = v1::Binding { queue: "other".to_owned(), ..binding("a", "x") };
        let request = v1::CreateQueueRequest { bindings: vec![foreign], ..request };
        assert_eq!(
            request.operations(&ChangeContext::default()).map_err(|r| r.reason),
            Err(Reason::InvalidArgument)
        );
    }
}
