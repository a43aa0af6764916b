//! Lists and deletes retained messages.

use super::{current_replica, read};
use crate::admin::topology::paging::page_size;
use crate::data::delivery::MessageReader;
use crate::data::gateway::{Gateway, LocalGroup, unexpected_answer};
use crate::net::Admission;
use bytes::Bytes;
use quorate_auth::Caller;
use quorate_machine::{Answer, MqttOp, RetainedView, VhostOp};
use quorate_types::mqtt::{TopicFilter, TopicPath};
use quorate_types::{Millis, Refusal};
use quorate_wire::{MessageView, v1};
use std::sync::Arc;

/// A list shows this much of each payload.
const SHOWN_BYTES_MAX: usize = 1 << 10;

/// A page ends when this much has been read from the log.
const READ_BYTES_MAX: usize = 16 << 20;

/// The names that are examined while the replica is locked. They take about a millisecond.
const SCAN_NAMES_MAX: usize = 2_000;

pub(crate) async fn list(
    gateway: &Gateway,
    request: &v1::ListRetainedMessagesRequest,
    admission: Arc<Admission>,
) -> Result<v1::ListRetainedMessagesResponse, Refusal> {
    let replica = current_replica(gateway, &request.vhost).await?;
    let limit = page_size(request.limit);

    let mut reader = MessageReader::new(replica.delivery.replica()).for_client(admission);
    let mut response = v1::ListRetainedMessagesResponse::default();
    let mut read_bytes = 0;

    for retained in find(&replica, request, limit + 1).await? {
        if response.messages.len() == limit || read_bytes >= READ_BYTES_MAX {
            return Ok(v1::ListRetainedMessagesResponse { has_more: true, ..response });
        }

        // The message is missing if it has just been replaced.
        let runs = reader.read(retained.topic, retained.offset, 1, READ_BYTES_MAX).await?.runs;
        let Some(stored) = runs.first().and_then(|run| run.run.messages.first()) else { continue };
        let payload = MessageView::parse(stored).map_or(&[][..], |view| view.payload);
        read_bytes += stored.len();

        response.messages.push(v1::RetainedMessage {
            topic_name: retained.name.to_string(),
            payload: Bytes::copy_from_slice(&payload[..payload.len().min(SHOWN_BYTES_MAX)]),
            payload_bytes: payload.len() as u64,
            stored_ms: retained.stored_at.get(),
            expires_ms: retained.expires_at.map(Millis::get),
        });
    }
    Ok(response)
}

/// Finds the first messages that a request selects: at least `count`, unless there are fewer.
async fn find(
    replica: &LocalGroup,
    request: &v1::ListRetainedMessagesRequest,
    count: usize,
) -> Result<Vec<RetainedView>, Refusal> {
    let filter = (!request.filter.is_empty()).then(|| parse_filter(&request.filter)).transpose()?;
    let mut after = (!request.after.is_empty())
        .then(|| TopicPath::parse(&request.after))
        .transpose()
        .map_err(Refusal::invalid)?;
    let mut found = Vec::new();

    while found.len() < count {
        let mut part: Vec<RetainedView> =
            read(replica, |state| state.mqtt_retained(after.as_ref()).take(SCAN_NAMES_MAX).collect());
        let Some(last) = part.last() else { break };
        after = Some(last.name.clone());

        part.retain(|retained| filter.as_ref().is_none_or(|filter| filter.matches(&retained.name)));
        found.append(&mut part);
        tokio::task::yield_now().await;
    }
    Ok(found)
}

pub(crate) async fn delete(
    gateway: &Gateway,
    request: &v1::DeleteRetainedMessagesRequest,
    caller: Caller,
) -> Result<v1::DeleteRetainedMessagesResponse, Refusal> {
    let op = VhostOp::from(MqttOp::DeleteRetained { filter: parse_filter(&request.filter)? });
    caller.authorize(&request.vhost, |rules| rules.operation(&op))?;
    let group = gateway.group_of(&request.vhost).await?;

    match gateway.call(group, op, gateway.deadline()).await? {
        Answer::Purged { messages } => Ok(v1::DeleteRetainedMessagesResponse { messages }),
        other => Err(unexpected_answer(&other)),
    }
}

fn parse_filter(text: &str) -> Result<TopicFilter, Refusal> {
    TopicFilter::parse(text)
        .map_err(|error| Refusal::invalid(format_args!("the topic filter is invalid: {error}")))
}
