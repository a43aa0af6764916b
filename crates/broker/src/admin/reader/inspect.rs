//! `Reader.Peek`: lists runs of the unsettled messages and dead letters of a queue, without leasing them.

use crate::admin::reader::{RESPONSE_BYTES_MAX, replica};
use crate::data::delivery::MessageReader;
use crate::data::gateway::Gateway;
use crate::net::Admission;
use quorate_machine::{Machine, OpError, PeekPage, PeekStates, PeekedRun, PeekedState};
use quorate_types::{Millis, Refusal};
use quorate_wire::{self as wire, v1};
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
    let group = gateway.group_of(&request.vhost).await?;
    let local_group = Box::pin(replica(gateway, group, request.linearizable)).await?;
    let peek_replica = || {
        let peek = |m: &Machine| m.vhost().map(|s| s.peek(&name, request.position, limit.into(), states));
        local_group.group.read(peek).unwrap_or(Ok(PeekPage { runs: Vec::new(), next: None }))
    };
    let PeekPage { runs, next } = match peek_replica() {
        Err(OpError::QueueNotFound(_)) => {
            // This replica may lag behind the one on which the client saw the queue.
            gateway.caught_up_replica(group, gateway.deadline()).await?;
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
pub(super) fn status_to_proto(peeked: &PeekedRun, skip: u64) -> v1::MessageStatus {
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Reason;

    #[test]
    fn empty_state_filter_selects_all_states() {
        assert_eq!(parse_states(&[]), Ok(PeekStates::ALL));
        let chosen = parse_states(&[v1::PeekState::Leased.into(), v1::PeekState::Delayed.into()]);
        assert_eq!(chosen, Ok(PeekStates { ready: false, leased: true, delayed: true, dead: false }));
        assert_eq!(parse_states(&[0]).map_err(|r| r.reason), Err(Reason::InvalidArgument));
        assert_eq!(parse_states(&[1, 99]).map_err(|r| r.reason), Err(Reason::InvalidArgument));
    }
}
