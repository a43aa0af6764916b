//! The diagnostic calls of `quorate.v1.Reader`. `Peek` lists runs of the unsettled messages and dead letters
//! of a queue, without leasing them. `Trace` reports what happened to one message in each
//! queue.

use crate::admin::hidden_names::as_seen_by;
use crate::admin::reader::{RESPONSE_BYTES_MAX, beyond_end, find_topic, replica};
use crate::auth::Caller;
use crate::data::delivery::MessageReader;
use crate::data::gateway::Gateway;
use crate::net::Admission;
use quorate_machine::{
    FinishedRun, Machine, OpError, Outcome, PeekPage, PeekStates, PeekedRun, PeekedState, Shard, TopicView,
    TraceRoute,
};
use quorate_types::message::Headers;
use quorate_types::{Millis, Refusal, TopicId};
use quorate_wire::{self as wire, MessageView, v1};
use std::sync::Arc;

/// Maximum and default number of messages that one `Peek` returns.
const PEEK_MAX: u32 = 1_000;
const PEEK_DEFAULT: u32 = 100;

pub(crate) async fn peek(
    gateway: &Gateway,
    request: &v1::PeekRequest,
    admission: Arc<Admission>,
) -> Result<v1::PeekResponse, Refusal> {
    let name = wire::queue(&request.queue)?;
    let limit = if request.limit == 0 { PEEK_DEFAULT } else { request.limit.min(PEEK_MAX) };
    let states = parse_states(&request.states)?;
    let location = gateway.shard(&request.vhost, request.shard).await?;
    let local_group = Box::pin(replica(gateway, location, request.linearizable)).await?;
    let peek_replica = || {
        let peek = |m: &Machine| m.shard().map(|s| s.peek(&name, request.position, limit.into(), states));
        local_group.group.read(peek).unwrap_or(Ok(PeekPage { runs: Vec::new(), next: None }))
    };
    let PeekPage { runs, next } = match peek_replica() {
        Err(OpError::QueueNotFound(_)) => {
            // This replica may lag behind the one on which the client saw the queue.
            gateway.caught_up_replica(local_group.group.id(), gateway.deadline()).await?;
            peek_replica()?
        }
        result => result?,
    };
    let mut reader = MessageReader::new(local_group.delivery.replica()).for_client(admission);
    let mut response = v1::PeekResponse { runs: Vec::new(), next_position: next };
    let mut bytes_left = RESPONSE_BYTES_MAX;
    for peeked in runs {
        if bytes_left == 0 {
            response.next_position = Some(peeked.position);
            break;
        }
        let read = reader.read(peeked.topic, peeked.offset, peeked.count, bytes_left).await?;
        for message_run in read.runs {
            bytes_left = bytes_left.saturating_sub(message_run.bytes);
            let status = status_to_proto(&peeked, message_run.first - peeked.offset);
            response.runs.push(v1::PeekedRun { status: Some(status), run: Some(message_run.run) });
        }
        if read.end < peeked.offset + peeked.count {
            response.next_position = Some(peeked.position + (read.end - peeked.offset));
            break;
        }
    }
    Ok(response)
}

pub(crate) async fn trace(
    gateway: &Gateway,
    request: &v1::TraceRequest,
    admission: Arc<Admission>,
    caller: Caller,
) -> Result<v1::TraceResponse, Refusal> {
    let offset = request.offset;
    let names = (request.vhost.as_str(), request.shard, request.topic.as_str());
    let is_ahead = |view: &TopicView| offset >= view.next_offset;
    let (local_group, topic) = Box::pin(find_topic(gateway, names, request.linearizable, is_ahead)).await?;
    if offset >= topic.next_offset {
        return Err(beyond_end(offset, &topic));
    }
    let mut reader = MessageReader::new(local_group.delivery.replica()).for_client(admission);
    let read = reader.read(topic.id, offset, 1, RESPONSE_BYTES_MAX).await?;
    let run = read.runs.into_iter().next().map(|message_run| message_run.run);
    let message = run.as_ref().and_then(|run| run.messages.first());
    let routing_key = message.and_then(|m| MessageView::parse(m).ok()).map_or("", |view| view.routing_key);
    let headers = message.map(|message| Headers::of(message)).unwrap_or_default();
    let (routes, index, since) = local_group.group.read_with_history(|machine, history| {
        let Some(shard) = machine.shard() else { return (Vec::new(), None, history.since()) };
        let slice = shard.locate(topic.id, offset, 1).into_iter().next();
        let finished = history.outcomes_of(topic.id, offset);
        let routes = shard.trace(topic.id, offset, routing_key, &headers, &finished);
        let routes: Vec<_> = routes.iter().map(|route| route_to_proto(route, shard)).collect();
        (routes, slice.map(|slice| slice.index), history.since())
    });

    let trace = v1::TraceResponse {
        group: local_group.group.id().get(),
        index: index.filter(|_| run.is_some()).unwrap_or(0),
        run,
        routes,
        history_since_ms: since.get(),
    };
    as_seen_by(trace, &caller, &request.vhost)
}

fn parse_states(requested: &[i32]) -> Result<PeekStates, Refusal> {
    if requested.is_empty() {
        return Ok(PeekStates::ALL);
    }
    let mut states = PeekStates { ready: false, leased: false, delayed: false, dead: false };
    for state in requested {
        match v1::PeekState::try_from(*state) {
            Ok(v1::PeekState::Ready) => states.ready = true,
            Ok(v1::PeekState::Leased) => states.leased = true,
            Ok(v1::PeekState::Delayed) => states.delayed = true,
            Ok(v1::PeekState::Dead) => states.dead = true,
            Ok(v1::PeekState::Unspecified) | Err(_) => {
                let text =
                    format!("unknown message state {state}: choose one that this version supports, or none");
                return Err(Refusal::invalid(text));
            }
        }
    }
    Ok(states)
}

/// The position and state of the message at index `skip` in a peeked run.
fn status_to_proto(peeked: &PeekedRun, skip: u64) -> v1::MessageStatus {
    let status = |state: v1::PeekState, until_ms| v1::MessageStatus {
        position: peeked.position + skip,
        state: state.into(),
        attempts: peeked.attempts,
        until_ms,
        ..v1::MessageStatus::default()
    };
    match peeked.state {
        PeekedState::Ready => status(v1::PeekState::Ready, 0),
        PeekedState::Delayed { until } => status(v1::PeekState::Delayed, until.get()),
        PeekedState::Leased { consumer, node, until } => v1::MessageStatus {
            consumer: consumer.to_string(),
            node: node.map_or(0, |node| node.get()),
            ..status(v1::PeekState::Leased, until.map_or(0, Millis::get))
        },
        PeekedState::Dead { reason, dead_lettered_at, until } => v1::MessageStatus {
            reason: reason.code().to_owned(),
            dead_lettered_at_ms: dead_lettered_at.get(),
            failure: peeked.failure.as_ref().map(ToString::to_string).unwrap_or_default(),
            ..status(v1::PeekState::Dead, until.map_or(0, Millis::get))
        },
    }
}

fn route_to_proto(route: &TraceRoute, shard: &Shard) -> v1::TraceRoute {
    let outcome = if !route.occurrences.is_empty() {
        v1::TraceOutcome::Unsettled
    } else if !route.is_complete {
        v1::TraceOutcome::Unknown
    } else if route.awaits_backfill {
        v1::TraceOutcome::NotReached
    } else if !route.outcomes.is_empty() {
        v1::TraceOutcome::Finished
    } else {
        v1::TraceOutcome::NoRecord
    };
    v1::TraceRoute {
        queue: route.queue.to_string(),
        filters: route.selectors.iter().map(ToString::to_string).collect(),
        outcome: outcome.into(),
        statuses: route.occurrences.iter().map(|peeked| status_to_proto(peeked, 0)).collect(),
        backfill_pending: route.awaits_backfill,
        history: route.outcomes.iter().map(|finished| finished_to_proto(finished, shard)).collect(),
    }
}

fn finished_to_proto(finished: &FinishedRun, shard: &Shard) -> v1::FinishRecord {
    let message = |outcome: v1::FinishOutcome| v1::FinishRecord {
        outcome: outcome.into(),
        attempts: finished.attempts,
        consumer: finished.consumer.map(|consumer| consumer.to_string()).unwrap_or_default(),
        at_ms: finished.at.get(),
        ..v1::FinishRecord::default()
    };
    match finished.outcome {
        Outcome::Acked => message(v1::FinishOutcome::Acked),
        Outcome::Expired => message(v1::FinishOutcome::Expired),
        Outcome::Purged => message(v1::FinishOutcome::Purged),
        Outcome::Redriven { reason, dead_lettered_at } => v1::FinishRecord {
            reason: reason.code().to_owned(),
            dead_lettered_at_ms: dead_lettered_at.get(),
            ..message(v1::FinishOutcome::Redriven)
        },
        Outcome::Dropped { reason } => {
            let reason = reason.map_or(finished.cause.code(), |reason| reason.code());
            v1::FinishRecord { reason: reason.to_owned(), ..message(v1::FinishOutcome::Dropped) }
        }
        Outcome::DeadLettered { reason, topic, offset } => v1::FinishRecord {
            reason: reason.code().to_owned(),
            dead_letter_topic: shard.topic_name(topic).map(ToString::to_string).unwrap_or_default(),
            dead_letter_offset: offset,
            failure: failure_at(shard, topic, offset).unwrap_or_default(),
            ..message(v1::FinishOutcome::DeadLettered)
        },
    }
}

/// The failure text of a message in a dead-letter topic.
fn failure_at(shard: &Shard, topic: TopicId, offset: u64) -> Option<String> {
    let slice = shard.locate(topic, offset, 1).pop()?;

    slice.provenance?.death()?.failure.as_ref().map(ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::DeathReason;
    use quorate_types::{ConsumerId, Millis, NodeId, QueueId, Reason, SessionId};

    fn peeked(state: PeekedState) -> PeekedRun {
        let topic_name = wire::topic("t").unwrap();
        PeekedRun {
            position: 7,
            topic: TopicId::new(1),
            topic_name,
            offset: 3,
            count: 5,
            attempts: 2,
            state,
            failure: None,
        }
    }

    #[test]
    fn empty_state_filter_selects_all_states() {
        assert_eq!(parse_states(&[]), Ok(PeekStates::ALL));
        let chosen = parse_states(&[v1::PeekState::Leased.into(), v1::PeekState::Delayed.into()]);
        assert_eq!(chosen, Ok(PeekStates { ready: false, leased: true, delayed: true, dead: false }));
        assert_eq!(parse_states(&[0]).map_err(|r| r.reason), Err(Reason::InvalidArgument));
        assert_eq!(parse_states(&[1, 99]).map_err(|r| r.reason), Err(Reason::InvalidArgument));
    }

    #[test]
    fn trace_outcome_reflects_the_state_of_the_shard() {
        let finished = |outcomes: &[Outcome]| -> Vec<FinishedRun> {
            let one = |outcome: &Outcome| FinishedRun {
                cause: quorate_machine::Cause::OverLimit,
                queue: QueueId::new(1),
                topic: TopicId::new(1),
                offset: 3,
                count: 1,
                outcome: *outcome,
                attempts: 2,
                consumer: Some(ConsumerId { session: SessionId::new(4), number: 9 }),
                at: Millis::new(1_500),
            };
            outcomes.iter().map(one).collect()
        };
        let with = |occurrences: Vec<PeekedRun>, finished, awaits_backfill, is_complete| {
            let queue = wire::queue("s").unwrap();
            let route = TraceRoute {
                queue,
                selectors: Vec::new(),
                awaits_backfill,
                occurrences,
                outcomes: finished,
                is_complete,
            };
            route_to_proto(&route, &Shard::default())
        };
        let route = |occurrences, is_ahead, is_whole| with(occurrences, Vec::new(), is_ahead, is_whole);
        let consumer = ConsumerId { session: SessionId::new(4), number: 9 };
        let leased =
            PeekedState::Leased { consumer, node: Some(NodeId::new(2)), until: Some(Millis::new(1_500)) };
        let found = route(vec![peeked(leased)], true, true);
        assert_eq!((found.outcome(), found.backfill_pending), (v1::TraceOutcome::Unsettled, true));
        let status = &found.statuses[0];
        assert_eq!((status.position, status.attempts, status.node, status.until_ms), (7, 2, 2, 1_500));
        assert_eq!((status.state(), status.consumer.clone()), (v1::PeekState::Leased, consumer.to_string()));
        assert_eq!(route(Vec::new(), true, true).outcome(), v1::TraceOutcome::NotReached);
        assert_eq!(route(Vec::new(), false, true).outcome(), v1::TraceOutcome::NoRecord);
        assert_eq!(route(Vec::new(), false, false).outcome(), v1::TraceOutcome::Unknown);
        let reason = Some(DeathReason::BacklogFull);
        let over = finished(&[Outcome::Acked, Outcome::Dropped { reason }]);
        let found = with(Vec::new(), over.clone(), false, true);
        assert_eq!((found.outcome(), found.history.len()), (v1::TraceOutcome::Finished, 2));
        let [acked, dropped] = &found.history[..] else { panic!("expected two finished deliveries") };
        assert_eq!((acked.outcome(), acked.attempts, acked.at_ms), (v1::FinishOutcome::Acked, 2, 1_500));
        assert_eq!((acked.consumer.clone(), acked.reason.as_str()), (consumer.to_string(), ""));
        assert_eq!(
            (dropped.outcome(), dropped.reason.as_str()),
            (v1::FinishOutcome::Dropped, "backlog_full")
        );
        assert_eq!(with(vec![peeked(leased)], over, false, true).outcome(), v1::TraceOutcome::Unsettled);
        assert_eq!(status_to_proto(&peeked(PeekedState::Ready), 2).position, 9);
    }
}
