//! Translates change requests into operations of the state machine.

use super::parse::{parse_seek, parse_selector, parse_start, parse_topic_selector};
use crate::data::gateway::unexpected_answer;
use crate::messaging::session_ids::owner_of_user;
use quorate_machine::Declare;
use quorate_machine::{
    Answer, ConfigureMode, DeadLetterAction, DeadLetterRange, DeadLetterSource, DeleteConditions, Deletion,
    Entity, Op, SessionOp, VhostOp,
};
use quorate_topology::{Declaration, Family, QueueType, Settings, is_reserved, is_standard_exchange};
use quorate_types::{Refusal, UserName};
use quorate_wire::{ChangeRequest, producer, queue, topic, v1};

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

/// An admin request that can be translated into an operation on a virtual host.
pub(crate) trait VhostChange: ChangeRequest {
    /// The operation that makes the change.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a field of the request is not valid.
    fn operation(&self, context: &ChangeContext) -> Result<Op, Refusal>;

    /// Builds the response from the state machine's answer.
    ///
    /// # Errors
    /// `NOT_READY` if the answer has an unexpected type, which means that the leader runs an incompatible version.
    fn response(_answer: &Answer) -> Result<Self::Response, Refusal> {
        Ok(Self::Response::default())
    }
}

/// Implements [`VhostChange`] for requests that need no context. Each entry has the form
/// `Request: |request| operation;`. If the response has fields, `, |answer| response` follows the operation.
macro_rules! plain_changes {
    ($($request:ident: |$this:ident| $op:expr $(, |$answer:ident| $response:expr)?;)*) => {$(
        impl VhostChange for v1::$request {
            fn operation(&self, _: &ChangeContext) -> Result<Op, Refusal> {
                let $this = self;
                Ok($op.into())
            }

            $(fn response($answer: &Answer) -> Result<Self::Response, Refusal> {
                Ok($response)
            })?
        }
    )*};
}

plain_changes! {
    CreateTopicRequest: |r| {
        let settings = Settings::from_texts(Family::Topic, &r.settings, &[]);
        checked(Declare::topic(topic(&r.topic)?, Declaration::new(&settings)))?
    };
    DeleteTopicRequest: |r| VhostOp::DeleteTopic { topic: topic(&r.topic)?, if_unused: r.if_unused };
    DeleteQueueRequest: |r| VhostOp::DeleteQueue {
        queue: queue(&r.queue)?,
        conditions: DeleteConditions { if_unused: r.if_unused, if_empty: r.if_empty, owner: None },
    };
    ResumeQueueRequest: |r| VhostOp::SetPaused { queue: queue(&r.queue)?, paused: false, user: None };

    ConfigureTopicRequest:
        |r| VhostOp::Configure {
        object: Entity::Topic(topic(&r.topic)?),
        changes: Settings::from_texts(Family::of_topic(&r.topic), &r.settings, &r.reset),
        policies: None,
        mode: configure_mode(r.dry_run, r.allow_deletion),
    },
        |answer| v1::ConfigureTopicResponse { deleted: Some(deletion(answer)?) };
    ConfigureQueueRequest:
        |r| VhostOp::Configure {
        object: Entity::Queue(queue(&r.queue)?),
        changes: Settings::from_texts(Family::Queue, &r.settings, &r.reset),
        policies: None,
        mode: configure_mode(r.dry_run, r.allow_deletion),
    },
        |answer| v1::ConfigureQueueResponse { deleted: Some(deletion(answer)?) };
    PurgeQueueRequest:
        |r| VhostOp::Purge { queue: queue(&r.queue)?, before: r.before_position },
        |answer| v1::PurgeQueueResponse { messages: purged_messages(answer)? };
    SeekQueueRequest:
        |r| {
            let queue = queue(&r.queue)?;
            let to = parse_seek(r.to);
            if r.dry_run { VhostOp::PreviewSeek { queue, to } } else { VhostOp::Seek { queue, to } }
        },
        |answer| v1::SeekQueueResponse { messages: purged_messages(answer)? };
    RedriveDeadLettersRequest:
        |r| VhostOp::ResolveDeadLetters {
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
        |r| VhostOp::ResolveDeadLetters {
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
        |r| VhostOp::Cancel { topic: topic(&r.topic)?, offset: r.offset },
        |answer| match *answer {
            Answer::Cancelled { queues } => v1::CancelScheduledResponse { queues },
            _ => return Err(unexpected_answer(answer)),
        };

    UnbindRequest: |r| {
        let binding = r.binding.clone().unwrap_or_default();
        let (topic, queue) = (topic(&binding.topic)?, queue(&binding.queue)?);
        VhostOp::Unbind { topic, queue, selector: parse_selector(&binding)? }
    };
    BindTopicRequest: |r| {
        let binding = r.binding.clone().unwrap_or_default();
        VhostOp::BindTopic { from: topic(&binding.from)?, to: topic(&binding.to)?, selectors: vec![parse_topic_selector(&binding)?] }
    };
    UnbindTopicRequest: |r| {
        let binding = r.binding.clone().unwrap_or_default();
        VhostOp::UnbindTopic { from: topic(&binding.from)?, to: topic(&binding.to)?, selector: parse_topic_selector(&binding)? }
    };
}

impl VhostChange for v1::CreateQueueRequest {
    fn operation(&self, context: &ChangeContext) -> Result<Op, Refusal> {
        let settings = Settings::from_texts(Family::Queue, &self.settings, &[]);
        let declaration = Declaration::new(&settings).or_type(QueueType::Standard.name());
        let mut declare = Declare {
            start: parse_start(self.start),
            create_topics: context.create_topics && !declaration.is_stream(),
            ..Declare::queue(queue(&self.queue)?, declaration)
        };

        for binding in &self.bindings {
            if !binding.queue.is_empty() && binding.queue != self.queue {
                return Err(Refusal::invalid(format!(
                    "a binding of queue {} names queue {:?}",
                    self.queue, binding.queue
                )));
            }
            declare.bindings.entry(topic(&binding.topic)?).or_default().push(parse_selector(binding)?);
        }
        Ok(checked(declare)?.into())
    }
}

impl VhostChange for v1::BindRequest {
    fn operation(&self, context: &ChangeContext) -> Result<Op, Refusal> {
        let binding = self.binding.clone().unwrap_or_default();
        Ok(Op::Vhost(VhostOp::Bind {
            topic: topic(&binding.topic)?,
            queue: queue(&binding.queue)?,
            selectors: vec![parse_selector(&binding)?],
            start: parse_start(self.start),
            create_topic: context.create_topics,
        }))
    }
}

impl VhostChange for v1::DeleteProducerRequest {
    fn operation(&self, context: &ChangeContext) -> Result<Op, Refusal> {
        let user = context
            .user
            .as_ref()
            .filter(|_| !context.is_administrator)
            .map(|user| owner_of_user(user.as_str()));

        Ok(SessionOp::DeleteProducer { producer: producer(&self.producer)?, user }.into())
    }
}

impl VhostChange for v1::PauseQueueRequest {
    fn operation(&self, context: &ChangeContext) -> Result<Op, Refusal> {
        let queue = queue(&self.queue)?;
        Ok(VhostOp::SetPaused { queue, paused: true, user: context.user.clone() }.into())
    }
}

/// Refuses invalid settings, and the names that only the broker may create.
pub(crate) fn checked(declare: Declare) -> Result<Declare, Refusal> {
    let Declare { object, declaration, .. } = &declare;
    if is_reserved(object.name())
        && !(object.family() == Family::Topic && is_standard_exchange(object.name()))
    {
        return Err(Refusal::invalid("only the server creates names that begin with amq."));
    }

    declaration.check(object.family()).map_err(|problem| object.invalid(problem))?;
    Ok(declare)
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

pub(crate) fn configure_mode(dry_run: bool, allow_deletion: bool) -> ConfigureMode {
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
