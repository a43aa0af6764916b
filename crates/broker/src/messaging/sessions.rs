//! Opens and closes sessions, and opens producers. A client numbers its publishes within a session, so that a retry is
//! not stored twice. A producer is a named session that survives restarts of the client.

use super::session_ids;
use crate::data::gateway::{Gateway, unexpected_answer};
use crate::limits::pressure::Pressure;
use crate::net::Client;
use quorate_machine::{Answer, KeyHash, Op, ProducerInstance, SessionOp, SessionOwner};
use quorate_types::{GroupId, Refusal, SessionId};
use quorate_wire::{self as wire, v1};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Bounds of a session's timeout. With a shorter timeout, a session would expire during every election. With a longer
/// one, the virtual host would keep the cached replies of a dead client for days.
const SESSION_TIMEOUT_MS: RangeInclusive<u64> = 10_000..=86_400_000;
const SESSION_TIMEOUT_MS_DEFAULT: u64 = 300_000;
/// Bounds of a producer's timeout: a minute to 365 days.
const PRODUCER_TIMEOUT_MS: RangeInclusive<u64> = 60_000..=31_536_000_000;
/// Default timeout of a producer: 7 days.
const PRODUCER_TIMEOUT_MS_DEFAULT: u64 = 604_800_000;

pub(crate) async fn open_session(
    gateway: &Gateway,
    pressure: &Pressure,
    request: &v1::OpenSessionRequest,
    client: &Client,
) -> Result<v1::OpenSessionResponse, Refusal> {
    let owner = owner(client);
    let timeout_ms = timeout_or_default(request.timeout_ms, &SESSION_TIMEOUT_MS, SESSION_TIMEOUT_MS_DEFAULT)?;
    let group = gateway.group_of(&request.vhost).await?;
    let op = Op::Session(SessionOp::OpenSession { owner, timeout: Duration::from_millis(timeout_ms) });
    let answer = gateway.call(group, op, gateway.deadline()).await?;
    let Answer::SessionOpened { session } = answer else { return Err(unexpected_answer(&answer)) };
    let (session, leader) = register_session(gateway, group, session, owner);
    let batch_messages_max = pressure.batch_messages_max(group);
    Ok(v1::OpenSessionResponse { session, timeout_ms, leader, batch_messages_max })
}

pub(crate) async fn open_producer(
    gateway: &Gateway,
    request: &v1::OpenProducerRequest,
    client: &Client,
) -> Result<v1::OpenProducerResponse, Refusal> {
    let owner = owner(client);
    let timeout_ms =
        timeout_or_default(request.timeout_ms, &PRODUCER_TIMEOUT_MS, PRODUCER_TIMEOUT_MS_DEFAULT)?;
    let producer = wire::producer(&request.producer)?;
    let instance = producer_instance(&request.instance)?;
    let group = gateway.group_of(&request.vhost).await?;
    let op = Op::Session(SessionOp::OpenProducer {
        producer,
        instance,
        timeout: Duration::from_millis(timeout_ms),
        owner,
    });
    let answer = gateway.call(group, op, gateway.deadline()).await?;
    let Answer::ProducerOpened { session, epoch, last_sequence } = answer else {
        return Err(unexpected_answer(&answer));
    };
    let (session, leader) = register_session(gateway, group, session, owner);
    Ok(v1::OpenProducerResponse { session, epoch, last_sequence, timeout_ms, leader })
}

/// Records a new session, so that the client can use it before the local replica has applied the opening. Returns the
/// session ID for the client, and the address of the group's leader (empty if unknown).
fn register_session(
    gateway: &Gateway,
    group: GroupId,
    session: SessionId,
    owner: SessionOwner,
) -> (u64, String) {
    gateway.record_client_session(group, session, owner);
    let leader = gateway.leader_client_address(group).unwrap_or_default();
    (session_ids::for_client(gateway.cluster(), group, session), leader)
}

pub(crate) async fn close_session(
    gateway: &Gateway,
    request: &v1::CloseSessionRequest,
    client: &Client,
) -> Result<v1::CloseSessionResponse, Refusal> {
    let group = gateway.group_of(&request.vhost).await?;
    let session = session_ids::from_client(gateway.cluster(), group, request.session)?;

    gateway.check_session_user(group, session, owner(client)).await?;
    gateway.call(group, SessionOp::CloseSession { session }, gateway.deadline()).await?;
    Ok(v1::CloseSessionResponse {})
}

/// The owner of the session that a request opens: the user, or the client's IP address if authentication is off.
/// Sessions, producers and cached replies are limited per owner.
fn owner(client: &Client) -> SessionOwner {
    match client.caller.user() {
        Some(user) => session_ids::owner_of_user(user),
        None => SessionOwner::Address(KeyHash::of(client.remote.ip().to_string().as_bytes())),
    }
}

/// The requested timeout, or the default for 0.
fn timeout_or_default(ms: u64, bounds: &RangeInclusive<u64>, default: u64) -> Result<u64, Refusal> {
    match ms {
        0 => Ok(default),
        ms if bounds.contains(&ms) => Ok(ms),
        ms => {
            let (min, max) = (bounds.start(), bounds.end());
            let text = format!("timeout_ms is {ms}; it must be {min} to {max}, or 0 for the default");
            Err(Refusal::invalid(text))
        }
    }
}

/// The random ID of the process that opens a producer. `None` if the request has none.
fn producer_instance(bytes: &[u8]) -> Result<Option<ProducerInstance>, Refusal> {
    if bytes.is_empty() {
        return Ok(None);
    }
    bytes.try_into().map(Some).map_err(|_| {
        let text = format!("the instance has {} bytes; it must have 16, or none", bytes.len());
        Refusal::invalid(text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Reason;

    #[test]
    fn timeout_out_of_bounds_and_instance_of_wrong_length_are_refused() {
        let reason = |refusal: Refusal| refusal.reason;
        let timeout =
            |ms| timeout_or_default(ms, &PRODUCER_TIMEOUT_MS, PRODUCER_TIMEOUT_MS_DEFAULT).map_err(reason);
        assert_eq!((timeout(0), timeout(60_000)), (Ok(604_800_000), Ok(60_000)));
        assert_eq!([59_999, 31_536_000_001].map(timeout), [Err(Reason::InvalidArgument); 2]);
        assert_eq!(producer_instance(&[]).map_err(reason), Ok(None));
        assert_eq!(producer_instance(&[7; 16]).map_err(reason), Ok(Some([7; 16])));
        assert_eq!(producer_instance(&[7; 15]).map_err(reason), Err(Reason::InvalidArgument));
    }
}
