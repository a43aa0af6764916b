//! Lists and closes the client connections of this node.

use super::id::ConnectionId;
use super::page::Page;
use crate::admin::hidden_keys::may_read_address;
use crate::admin::millis;
use crate::net::{ConnectionDetails, ConnectionTable, ConsumerDetails};
use quorate_auth::Caller;
use quorate_types::{ConsumerId, GroupId, Millis, NodeId, QueueName, Reason, Refusal, TextFilter, VhostName};
use quorate_wire::v1::ConnectionRanking;
use quorate_wire::{self as wire, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;

/// A list reads this many connections before it yields. The port cannot accept connections while its table is locked.
const CONNECTIONS_PER_STEP: usize = 512;
/// A connection shows this many of its consumers, so that a few connections do not fill a page.
const CONSUMERS_SHOWN_MAX: usize = 100;
/// A client receives this text if the operator has given no reason.
const DEFAULT_CLOSE_REASON: &str = "closed by an operator";

type AddressFilter = dyn Fn(&v1::PublishAddress) -> bool + Send + Sync;

/// A validated request for a list.
pub(super) struct Query {
    queue: Option<(VhostName, QueueName)>,
    /// Tells whether an address leads to `queue`. `None` if only its consumers are wanted.
    pub(super) reaches_queue: Option<Box<AddressFilter>>,
    pub(super) id: Option<ConnectionId>,
    after: Option<ConnectionId>,
    limit: u32,
    with_channels: bool,
    /// Empty if the list is not filtered by text.
    contains: Option<TextFilter>,
    /// The text is searched only in the routing keys that this caller may read. It could otherwise guess them letter by letter.
    pub(super) caller: Caller,
    pub(super) ranking: ConnectionRanking,
}

impl Query {
    /// # Errors
    /// `INVALID_ARGUMENT` for a malformed name or ID.
    pub(super) fn new(request: &v1::ListConnectionsRequest) -> Result<Self, Refusal> {
        let queue = match request.queue.as_str() {
            "" => None,
            name => Some((wire::vhost(&request.vhost)?, wire::queue(name)?)),
        };
        let id = |text: &str| (!text.is_empty()).then(|| text.parse::<ConnectionId>()).transpose();

        // Channels name other queues, which the caller may not be allowed to see.
        let with_channels = request.with_channels && queue.is_none();
        let has_text = queue.is_none() && !request.contains.is_empty();
        let contains = has_text.then(|| TextFilter::new(&request.contains, request.ignore_case));

        Ok(Self {
            contains,
            caller: Caller::Unrestricted,
            ranking: request.ranking(),
            queue,
            reaches_queue: None,
            with_channels,
            id: id(&request.id)?,
            after: id(&request.after)?,
            limit: request.limit,
        })
    }

    /// The consumers of a connection that match the query. `None` if the connection itself does not match.
    fn select(&self, id: ConnectionId, connection: &ConnectionDetails) -> Option<Vec<Arc<ConsumerDetails>>> {
        if self.id.is_some_and(|wanted| wanted != id) {
            return None;
        }
        let mut consumers = connection.consumers();
        let Some((vhost, queue)) = &self.queue else {
            return self.has_text(connection, &consumers).then_some(consumers);
        };
        consumers.retain(|consumer| {
            consumer.vhost == *vhost
                && (consumer.queue == *queue || consumer.permission_name.as_ref() == Some(queue))
        });
        (!consumers.is_empty() || self.is_publisher(connection, vhost)).then_some(consumers)
    }

    fn is_publisher(&self, connection: &ConnectionDetails, vhost: &VhostName) -> bool {
        let Some(reaches_queue) = &self.reaches_queue else { return false };

        connection
            .recent_addresses()
            .iter()
            .any(|address| address.vhost == vhost.as_str() && reaches_queue(address))
    }

    fn has_text(&self, connection: &ConnectionDetails, consumers: &[Arc<ConsumerDetails>]) -> bool {
        let Some(filter) = &self.contains else { return true };

        let host = connection.opened_host();
        let address = connection.origin.remote.to_string();
        let relayed_for = host.and_then(|host| host.relayed_for).map(|client| client.to_string());
        let mut published = connection.recent_addresses();
        published.extend(connection.last_unrouted());

        let texts = [
            connection.user().unwrap_or_default(),
            connection.client_name(),
            &address,
            relayed_for.as_deref().unwrap_or_default(),
            host.map_or("", |host| &host.virtual_host),
        ];
        let queues = consumers.iter().map(|consumer| consumer.queue.as_str());
        let topics = published.iter().map(|address| address.topic.as_str());
        let has_key = |address: &v1::PublishAddress| {
            filter.matches(&address.routing_key) && may_read_address(&self.caller, address)
        };

        texts.into_iter().chain(queues).chain(topics).any(|text| filter.matches(text))
            || published.iter().any(has_key)
    }
}

/// The client connections of this node.
pub(crate) struct LocalConnections {
    pub(crate) node: NodeId,
    /// The ID of this start of the node.
    pub(crate) boot: u64,
    pub(crate) table: Arc<ConnectionTable>,
}

impl LocalConnections {
    /// Returns one page, and the totals of all pages. `now` is the wall clock. `outstanding` returns the number of
    /// messages that each of the given consumers of a group holds. It locks the group's state machine, so it is called
    /// once per group and step.
    pub(super) async fn list(
        &self,
        query: &Query,
        now: Millis,
        outstanding: impl Fn(GroupId, &[ConsumerId]) -> Vec<u64>,
    ) -> v1::ListConnectionsResponse {
        let mut page = Page::new(query.limit);
        let highest = self.highest(query, page.connections_max).await;

        let clock = WallClock(now, Instant::now());
        let mut last_number = 0;
        loop {
            let connections = self.table.established(last_number, CONNECTIONS_PER_STEP);
            let mut selected = Vec::new();
            for connection in &connections {
                last_number = connection.number;
                let id = self.id_of(connection.number);
                selected.extend(query.select(id, connection).map(|consumers| (id, connection, consumers)));
            }
            let counts = count_held(selected.iter().flat_map(|(_, _, consumers)| consumers), &outstanding);
            for (id, connection, consumers) in selected {
                let count = |one: &ConsumerDetails| counts.get(&(one.group, one.id)).copied().unwrap_or(0);
                let held: Vec<_> = consumers.iter().map(|one| (&**one, count(one))).collect();
                page.response.total += 1;
                page.response.unsettled += held.iter().map(|(_, count)| count).sum::<u64>();
                if query.after.is_none_or(|after| id > after)
                    && highest.as_ref().is_none_or(|numbers| numbers.contains(&id.number))
                {
                    page.push(|| connection_to_proto(id, connection, &held, clock, query));
                }
            }
            if connections.len() < CONNECTIONS_PER_STEP {
                return page.response;
            }
            tokio::task::yield_now().await;
        }
    }

    /// The numbers of the `count` matching connections that rank highest. `None` if the query has no ranking.
    async fn highest(&self, query: &Query, count: usize) -> Option<BTreeSet<u64>> {
        let figure: fn(&ConnectionDetails) -> f64 = match query.ranking {
            ConnectionRanking::Unspecified => return None,
            ConnectionRanking::PublishRate => |connection| connection.published().per_second,
            ConnectionRanking::Channels => |connection| connection.channel_count().into(),
        };

        let mut ranked: Vec<(f64, u64)> = Vec::new();
        let mut last_number = 0;
        loop {
            let connections = self.table.established(last_number, CONNECTIONS_PER_STEP);
            let matching =
                connections.iter().filter(|one| query.select(self.id_of(one.number), one).is_some());
            ranked.extend(matching.map(|one| (figure(one), one.number)));
            ranked.sort_by(|(a, _), (b, _)| b.total_cmp(a));
            ranked.truncate(count);

            let Some(last) = connections.get(CONNECTIONS_PER_STEP - 1) else { break };
            last_number = last.number;
            tokio::task::yield_now().await;
        }

        Some(ranked.into_iter().map(|(_, number)| number).collect())
    }

    /// # Errors
    /// `CONNECTION_NOT_FOUND`, or `INVALID_ARGUMENT` for a malformed ID.
    pub(crate) fn close(&self, id: &str, reason: &str) -> Result<(), Refusal> {
        let id: ConnectionId = id.parse()?;
        let reason = if reason.is_empty() { DEFAULT_CLOSE_REASON } else { reason };
        let reason = wire::sanitize_client_name(reason.as_bytes());

        let was_open = id == self.id_of(id.number) && self.table.close(id.number, reason);
        if was_open { Ok(()) } else { Err(id.not_found()) }
    }

    const fn id_of(&self, number: u64) -> ConnectionId {
        ConnectionId { node: self.node, boot: self.boot, number }
    }
}

/// The number of messages that each consumer holds. Calls `outstanding` once per group.
fn count_held<'a>(
    consumers: impl Iterator<Item = &'a Arc<ConsumerDetails>>,
    outstanding: &impl Fn(GroupId, &[ConsumerId]) -> Vec<u64>,
) -> BTreeMap<(GroupId, ConsumerId), u64> {
    let mut by_group: BTreeMap<GroupId, Vec<ConsumerId>> = BTreeMap::new();
    for consumer in consumers {
        by_group.entry(consumer.group).or_default().push(consumer.id);
    }
    let mut counts = BTreeMap::new();
    for (group, ids) in by_group {
        counts.extend(ids.iter().map(|id| (group, *id)).zip(outstanding(group, &ids)));
    }
    counts
}

/// A reading of the wall clock, and the instant at which it was taken.
#[derive(Clone, Copy)]
struct WallClock(Millis, Instant);

impl WallClock {
    fn ms_at(self, instant: Instant) -> u64 {
        self.0.get().saturating_sub(millis(self.1.saturating_duration_since(instant)))
    }
}

/// `held` has the matching consumers, each with the number of messages that it holds. All count towards the totals, but
/// only the first [`CONSUMERS_SHOWN_MAX`] are listed.
fn connection_to_proto(
    id: ConnectionId,
    connection: &ConnectionDetails,
    held: &[(&ConsumerDetails, u64)],
    clock: WallClock,
    query: &Query,
) -> v1::ClientConnection {
    let consumers =
        held.iter().take(CONSUMERS_SHOWN_MAX).map(|&(consumer, outstanding)| v1::ConnectedConsumer {
            vhost: consumer.vhost.to_string(),
            queue: consumer.queue.to_string(),
            consumer: consumer.id.to_string(),
            outstanding,
            last_ack_ms: consumer.last_ack.get().map(|at| clock.ms_at(at)),
            user: consumer.user.clone().unwrap_or_default(),
            address: consumer.remote.to_string(),
            client_name: consumer.client_name.to_string(),
        });
    let host = connection.opened_host();

    v1::ClientConnection {
        id: id.to_string(),
        node: id.node.get(),
        user: connection.user().unwrap_or_default().to_owned(),
        address: connection.origin.remote.to_string(),
        protocol: connection.protocol().0.to_owned(),
        tls: connection.origin.tls,
        virtual_host: host.map(|host| host.virtual_host.clone()).unwrap_or_default(),
        name: connection.client_name().to_owned(),
        client_properties: connection.client_properties.get().cloned().unwrap_or_default(),
        relayed_for: host
            .and_then(|host| host.relayed_for)
            .map(|client| client.to_string())
            .unwrap_or_default(),
        channels: if query.with_channels { connection.channels() } else { Vec::new() },
        channels_total: connection.channel_count(),
        published: Some(connection.published()),
        last_publish: connection
            .recent_addresses()
            .pop()
            .filter(|_| query.queue.is_none() || query.reaches_queue.is_some()),
        last_unrouted: connection.last_unrouted().filter(|_| query.queue.is_none()),
        blocked_by: host.and_then(|host| *host.blocked_by.lock()).map_or("", Reason::code).to_owned(),
        connected_at_ms: clock.ms_at(connection.opened_at),
        consumers: consumers.collect(),
        consumers_total: held.len() as u64,
        unsettled: held.iter().map(|(_, count)| count).sum(),
    }
}
