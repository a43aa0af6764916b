//! Lists, describes and deletes MQTT sessions.

use super::{current_replica, read};
use crate::admin::hidden_keys::may_read_topic;
use crate::admin::millis;
use crate::admin::topology::paging::page_size;
use crate::data::gateway::Gateway;
use quorate_auth::Caller;
use quorate_auth::Requirement::AnyOnName;
use quorate_machine::{DeleteConditions, MqttSessionView, VhostOp};
use quorate_types::mqtt::{ClientId, TOPIC};
use quorate_types::{HIDDEN_NAME, NodeId, Reason, Refusal, TextFilter};
use quorate_wire::v1;
use std::cmp::Reverse;

pub(crate) async fn list(
    gateway: &Gateway,
    request: &v1::ListMqttSessionsRequest,
    caller: Caller,
) -> Result<v1::ListMqttSessionsResponse, Refusal> {
    let replica = current_replica(gateway, &request.vhost).await?;
    let all: Vec<MqttSessionView> = read(&replica, |state| state.mqtt_sessions(None).collect());

    let mut visible = Vec::new();
    for session in all {
        if caller.may(AnyOnName(&request.vhost, session.client_id.queue_name().as_str())) {
            visible.push(session);
        }
        tokio::task::consume_budget().await;
    }

    let mut page = select(&visible, request);
    hide_wills(&mut page.sessions, &caller, &request.vhost);
    Ok(page)
}

pub(crate) async fn describe(
    gateway: &Gateway,
    request: &v1::DescribeMqttSessionRequest,
    caller: Caller,
) -> Result<v1::DescribeMqttSessionResponse, Refusal> {
    let client_id = ClientId::parse(&request.client_id).map_err(Refusal::invalid)?;
    let replica = current_replica(gateway, &request.vhost).await?;

    let found =
        read(&replica, |state| Some((state.mqtt_session(&client_id)?, state.mqtt_subscriptions(&client_id))));
    let (session, filters) = found.ok_or_else(|| not_found(&client_id))?;

    let mut subscriptions: Vec<_> = filters
        .iter()
        .map(|(filter, options)| v1::MqttSubscription {
            filter: filter.to_string(),
            qos: options.qos.number().into(),
        })
        .collect();
    subscriptions.sort_by(|a, b| a.filter.cmp(&b.filter));

    let mut session = Some(to_proto(&session));
    hide_wills(session.as_mut_slice(), &caller, &request.vhost);
    Ok(v1::DescribeMqttSessionResponse { session, subscriptions })
}

pub(crate) async fn delete(
    gateway: &Gateway,
    request: &v1::DeleteMqttSessionRequest,
    caller: Caller,
) -> Result<v1::DeleteMqttSessionResponse, Refusal> {
    let client_id = ClientId::parse(&request.client_id).map_err(Refusal::invalid)?;
    let group = gateway.group_of(&request.vhost).await?;
    let op = VhostOp::DeleteQueue { queue: client_id.queue_name(), conditions: DeleteConditions::default() };
    caller.authorize(&request.vhost, |rules| rules.operation(&op))?;

    match gateway.call(group, op, gateway.deadline()).await {
        Ok(_) => Ok(v1::DeleteMqttSessionResponse {}),
        Err(refusal) if refusal.reason == Reason::QueueNotFound => Err(not_found(&client_id)),
        Err(refusal) => Err(refusal),
    }
}

/// A will is a message, and its topic name is the routing key.
fn hide_wills(sessions: &mut [v1::MqttSession], caller: &Caller, vhost: &str) {
    if may_read_topic(caller, vhost, TOPIC) {
        return;
    }

    for name in sessions.iter_mut().filter_map(|session| session.will_topic.as_mut()) {
        HIDDEN_NAME.clone_into(name);
    }
}

fn not_found(client_id: &ClientId) -> Refusal {
    Refusal::new(Reason::QueueNotFound, format!("the MQTT client {:?} has no session", client_id.as_str()))
}

/// The place of a session in a list.
fn sort_key(session: &MqttSessionView, largest_first: bool) -> (Reverse<u64>, &str) {
    let messages = if largest_first { session.waiting + session.unacked } else { 0 };

    (Reverse(messages), session.client_id.as_str())
}

fn select(
    sessions: &[MqttSessionView],
    request: &v1::ListMqttSessionsRequest,
) -> v1::ListMqttSessionsResponse {
    let filter = TextFilter::new(&request.client_id_contains, request.ignore_case);
    let is_selected = |session: &&MqttSessionView| {
        filter.matches(session.client_id.as_str())
            && request.is_connected.is_none_or(|is_connected| is_connected == session.node.is_some())
    };
    let mut selected: Vec<&MqttSessionView> = sessions.iter().filter(is_selected).collect();
    selected.sort_by_key(|session| sort_key(session, request.largest_first));

    // If the last session of the previous page has ended, a list that is sorted by size starts again from the top.
    let after = if request.largest_first {
        sessions
            .iter()
            .find(|session| session.client_id.as_str() == request.after)
            .map(|session| sort_key(session, true))
    } else {
        Some((Reverse(0), request.after.as_str()))
    };
    let skipped = selected.partition_point(|session| Some(sort_key(session, request.largest_first)) <= after);
    let page: Vec<_> =
        selected[skipped..].iter().take(page_size(request.limit)).map(|session| to_proto(session)).collect();

    v1::ListMqttSessionsResponse {
        has_more: skipped + page.len() < selected.len(),
        total: selected.len() as u64,
        skipped: skipped as u64,
        sessions: page,
    }
}

fn to_proto(session: &MqttSessionView) -> v1::MqttSession {
    v1::MqttSession {
        client_id: session.client_id.to_string(),
        queue: session.client_id.queue_name().to_string(),
        user: session.user.as_ref().map(|user| user.name.clone()).unwrap_or_default(),
        missed: session.missed,
        losses: session
            .losses
            .iter()
            .filter(|loss| !loss.is_dead_letter)
            .map(|loss| (loss.cause.code().to_owned(), loss.count))
            .collect(),
        node: session.node.map(NodeId::get),
        waiting: session.waiting,
        unacked: session.unacked,
        subscriptions: session.subscriptions,
        expiry_ms: session.expiry.map(millis),
        since_ms: session.since.get(),
        will_topic: session.will_topic.as_ref().map(ToString::to_string),
    }
}
