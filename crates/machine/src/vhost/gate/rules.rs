//! The setting, request or rule of a protocol that each [`Cause`] needs.

use super::Removed::{self, Arriving, Dead, Leased, Unleased};
use crate::context::Context;
use crate::message::cause::Cause;
use crate::message::provenance::DeathReason;
use crate::op::request::Request;
use crate::op::settlement::Verdict;
use crate::vhost::routing::admission::TTL_MIN;
use crate::vhost::routing::cycles::limit_in_cycle;
use crate::vhost::{Admission, Block, DeadRun, Guarantee, MoveState, Queue, ReadyRun, Topic};
use quorate_topology::QueueType;
use quorate_types::Millis;

/// The owner of the copies that are to end.
#[derive(Clone, Copy)]
pub(super) enum Holder<'a> {
    /// A queue, with the topic that stores the messages.
    Queue(&'a Queue, &'a Topic, &'a Removed<'a>),
    /// A queue with all its messages.
    WholeQueue(&'a Queue),
    /// A topic that is receiving the messages.
    Topic(&'a Topic),
    /// A topic's block, of which only `parts` stay.
    Block { topic: &'a Topic, first: u64, block: &'a Block, parts: &'a [&'a Block] },
}

/// Whether the holder may give up its copies for this cause.
#[expect(clippy::too_many_lines, reason = "one arm for each cause")]
pub(super) fn allows(cause: Cause, holder: Holder<'_>, ctx: &Context) -> bool {
    use Holder::Queue as In;
    let request = ctx.request;

    match cause {
        Cause::Acked => {
            matches!(holder, In(_, _, Leased(..)))
                && matches!(request, Request::Settle(verdict) if verdict.is_ack())
        }
        Cause::Moved => match holder {
            In(_, _, Dead(dead)) => dead.destination.is_some() && dead.run.count <= ctx.receipt.taken,
            In(_, _, Unleased(_, run)) => request == Request::Redrive && run.count <= ctx.receipt.taken,
            _ => false,
        },
        Cause::NotTaken => {
            matches!(holder, In(queue, topic, Dead(dead)) if may_go_nowhere(queue, topic, dead))
        }

        // The settings of a queue.
        Cause::Expired => {
            matches!(holder, In(queue, _, Unleased(_, run)) if has_expired(run, ctx) && !queue.makes_dead_letter(DeathReason::Expired))
        }
        Cause::OverLimit => matches!(holder, In(queue, _, removed) if is_over_limit(queue, removed)),
        Cause::Rejected => {
            matches!(holder, In(queue, _, Leased(..)) if !queue.makes_dead_letter(DeathReason::Rejected))
                && matches!(request, Request::Settle(Verdict::Reject | Verdict::Skip | Verdict::Deny))
        }
        Cause::DeliveryLimit => match holder {
            In(queue, _, Leased(_, lease)) => {
                queue.config().is_last_attempt(lease.label.attempts_used(lease.attempt))
                    && !queue.makes_dead_letter(DeathReason::MaxAttempts)
            }
            _ => false,
        },
        Cause::DeadLetterLimit => {
            matches!(holder, In(queue, _, Dead(dead)) if is_beyond_limits(queue, dead, ctx))
        }

        // The requests of a user.
        Cause::Purged => {
            matches!(holder, In(queue, _, removed @ Unleased(..)) if is_below_purge(queue, removed))
        }
        Cause::Sought => match holder {
            In(queue, topic, Dead(_)) => topic.has_backfill_for(queue.id()),
            In(queue, _, removed) => queue.is_seeking() && is_below_purge(queue, removed),
            _ => false,
        },
        Cause::Cancelled => {
            matches!(holder, In(_, _, Unleased(_, run)) if run.count == 1 && request == Request::Cancel(run.offset))
        }
        Cause::Discarded => matches!(holder, In(_, _, Dead(_) | Unleased(..))) && request == Request::Discard,
        Cause::QueueDeleted => match holder {
            In(queue, ..) => queue.is_deleting(),
            Holder::WholeQueue(queue) => may_be_deleted(queue, ctx),
            _ => false,
        },

        // A message that arrives.
        Cause::Unrouted => matches!(holder, Holder::Topic(topic) if !topic.has_retention()),
        Cause::Refused => {
            matches!(holder, In(queue, _, Arriving(_, admission)) if admission.may_be_refused_by(queue) || queue.misses_new_messages())
        }
        Cause::Cycle => match holder {
            In(queue, topic, Arriving(run, Admission::Move(_))) => {
                topic.block_at(run.offset).is_some_and(|(_, block)| {
                    block.is_cycle(queue.name()) && limit_in_cycle(&block, queue, ctx).is_none()
                })
            }
            _ => false,
        },
        Cause::Duplicate => {
            matches!(holder, In(queue, _, Arriving(..)) if queue.config().message_id_window.is_some())
                || matches!(holder, Holder::Topic(topic) if topic.deduplicates())
        }
        Cause::Unauthorized => {
            matches!(holder, In(queue, _, Leased(..)) if queue.mqtt_session().is_some())
                && request == Request::Settle(Verdict::Deny)
        }
        Cause::Skipped => match holder {
            In(queue, ..) if queue.config().queue_type == QueueType::StreamReader => true,
            In(queue, _, Arriving(..)) => queue.skips_qos_0(),
            In(queue, _, Leased(..)) => {
                queue.config().queue_type.is_mqtt() && request == Request::Settle(Verdict::Skip)
            }
            _ => false,
        },

        Cause::Retention => match holder {
            In(queue, topic, Unleased(_, run)) => {
                queue.config().queue_type == QueueType::StreamReader
                    && topic.has_trimmed_below(run.offset + run.count)
            }
            Holder::Block { topic, first, block, parts } => {
                !topic.must_retain_all(first, block, ctx.now) && has_all_needed(block, parts)
            }
            _ => false,
        },
    }
}

fn has_expired(run: &ReadyRun, ctx: &Context) -> bool {
    (Millis::new(1)..=ctx.now.after(TTL_MIN)).contains(&run.label.expires)
}

/// Whether the queue would exceed its limit if it kept even one of the messages.
fn is_over_limit(queue: &Queue, removed: &Removed<'_>) -> bool {
    let limit = queue.config().backlog;
    let bytes = queue.counted_bytes().saturating_add(removed.messages().label.bytes_of(1));
    let is_excess = limit.evicts_oldest() && limit.exceeded_by(queue.counted_messages() + 1, bytes).is_some();

    // A removed run no longer shows whether it was parked.
    let may_be_parked = limit.rejects_publishes() && queue.mqtt_session().is_some();

    matches!(removed, Unleased(..))
        && (is_excess || may_be_parked)
        && !queue.makes_dead_letter(DeathReason::BacklogFull)
}

fn is_beyond_limits(queue: &Queue, dead: &DeadRun, ctx: &Context) -> bool {
    let limits = &queue.config().dead_letters;
    let is_too_old = dead.dead_lettered_at.after(limits.age) <= ctx.now;

    dead.state == MoveState::Kept && (is_too_old || queue.dead_letters().kept.reaches(limits))
}

fn is_below_purge(queue: &Queue, removed: &Removed<'_>) -> bool {
    matches!(removed, Unleased(position, _) | Leased(position, _) if queue.is_purging_below(position + removed.messages().count))
}

fn may_go_nowhere(queue: &Queue, topic: &Topic, dead: &DeadRun) -> bool {
    dead.destination.as_ref().is_some_and(|destination| match destination.guarantee {
        Guarantee::AtMostOnce => true,
        Guarantee::AtLeastOnce => false,
        Guarantee::Due => {
            queue.is_deleting()
                || topic.block_at(dead.run.offset).is_none_or(|(_, block)| !block.needs_route())
        }
    })
}

fn may_be_deleted(queue: &Queue, ctx: &Context) -> bool {
    match queue.config().queue_type {
        QueueType::Delay => queue.is_empty() || ctx.request == Request::DeleteTopic,
        // MQTT decides when these end, and a stream has the messages of its readers.
        QueueType::MqttSession | QueueType::MqttShare | QueueType::StreamReader => true,
        QueueType::Standard | QueueType::Classic | QueueType::Quorum | QueueType::Reply => {
            ctx.request == Request::DeleteQueue
                || queue.config().lifetime.owner.is_some()
                || queue.deletion_time().is_some_and(|at| at <= ctx.now)
        }
    }
}

/// Whether the parts have every message of the block that a queue or a key needs.
fn has_all_needed(block: &Block, parts: &[&Block]) -> bool {
    parts.iter().map(|part| part.unsettled).sum::<u64>() == block.unsettled
        && parts.iter().map(|part| part.newest_count).sum::<u32>() == block.newest_count
}
