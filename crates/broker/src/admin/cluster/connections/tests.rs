//! Tests of the filters, the paging and the IDs of connections.

use super::*;
use crate::config::ports::Protocol;
use crate::net::{Admission, ConnectionTable, ConsumerDetails, Origin, PortLimits};
use crate::observe::metrics::Connections;
use quorate_types::{ConsumerId, GroupId, Millis, NodeId, SessionId};
use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const NOW_MS: u64 = 100_000;

fn node(id: u64) -> LocalConnections {
    let table = ConnectionTable::new(PortLimits::new(10_000), Connections::default());
    LocalConnections { node: NodeId::new(id), boot: 0xb7, table }
}

fn connect(node: &LocalConnections) -> Arc<Admission> {
    let remote = SocketAddr::from(([10, 0, 0, 1], 50_000));
    let admission = node.table.admit(remote.ip(), Origin { remote, protocol: Protocol::PROXY, tls: true });
    admission.establish(Some("ann")).unwrap();
    admission
}

fn consumer(number: u64, vhost: &str, queue: &str) -> ConsumerDetails {
    ConsumerDetails {
        permission_name: None,
        id: ConsumerId { session: SessionId::NONE, number },
        vhost: quorate_wire::vhost(vhost).unwrap(),
        queue: quorate_wire::queue(queue).unwrap(),
        group: GroupId::new(1),
        user: Some("ann".to_owned()),
        remote: ([10, 0, 0, 2], 40_000).into(),
        client_name: Arc::default(),
        last_ack: Arc::default(),
        is_lost: Arc::default(),
    }
}

fn numbers(consumers: &[ConsumerId]) -> Vec<u64> {
    consumers.iter().map(|id| id.number).collect()
}

/// Lists the connections of several nodes. Each consumer holds as many messages as its number says.
async fn list(
    nodes: &[LocalConnections],
    request: &v1::ListConnectionsRequest,
) -> v1::ListConnectionsResponse {
    let (query, mut merged) = (Query::new(request).unwrap(), Page::new(request.limit));
    for node in nodes {
        let page = node.list(&query, Millis::new(NOW_MS), |_, ids| numbers(ids)).await;
        merged.append(node.node, Some(page));
    }
    merged.response
}

#[tokio::test]
async fn pages_contain_every_connection_once_in_order() {
    let nodes = [node(1), node(2), node(10)];
    let _open: Vec<_> = nodes.iter().flat_map(|node| (0..600).map(move |_| connect(node))).collect();
    let (mut request, mut ids) =
        (v1::ListConnectionsRequest { limit: 450, ..Default::default() }, Vec::new());
    for has_more in [true, true, true, false] {
        let page = list(&nodes, &request).await;
        assert_eq!((page.connections.len(), page.has_more, page.total), (450, has_more, 1_800));
        ids.extend(page.connections.into_iter().map(|connection| connection.id));
        request.after = ids.last().unwrap().clone();
    }
    let expected = [1, 2, 10].into_iter().flat_map(|node| (1..=600).map(move |n| format!("{node}-b7-{n}")));
    assert_eq!(ids, expected.collect::<Vec<_>>());
}

#[tokio::test]
async fn page_ends_early_if_its_connections_have_many_consumers() {
    let nodes = [node(1)];
    let open: Vec<_> = (0..51).map(|_| connect(&nodes[0])).collect();
    let mut listed = Vec::new();
    for admission in &open {
        listed.extend((0..101).map(|number| admission.details().list_consumer(consumer(number, "", "s"))));
    }
    let page = list(&nodes, &v1::ListConnectionsRequest::default()).await;
    assert_eq!((page.connections.len(), page.has_more, page.total), (50, true, 51));
    let first = &page.connections[0];
    assert_eq!((first.consumers.len(), first.consumers_total, first.unsettled), (100, 101, 5_050));

    drop(listed);
    let page = list(&nodes, &v1::ListConnectionsRequest::default()).await;
    assert_eq!((page.connections.len(), page.unsettled), (51, 0));
}

#[tokio::test]
async fn each_group_is_read_once_for_all_its_consumers() {
    let node = node(1);
    let open = [connect(&node), connect(&node)];
    let _listed = [(0, 1, 1), (0, 2, 20), (1, 1, 300), (1, 2, 1)].map(|(connection, group, number)| {
        let details = ConsumerDetails { group: GroupId::new(group), ..consumer(number, "", "s") };
        open[connection].details().list_consumer(details)
    });
    let (query, reads) = (Query::new(&v1::ListConnectionsRequest::default()).unwrap(), Cell::new(0));
    let outstanding = |_: GroupId, ids: &[ConsumerId]| {
        reads.set(reads.get() + 1);
        numbers(ids)
    };
    let page = node.list(&query, Millis::new(NOW_MS), outstanding).await;
    assert_eq!((reads.get(), page.connections[0].unsettled, page.connections[1].unsettled), (2, 21, 301));
}

#[tokio::test(start_paused = true)]
async fn queue_filter_hides_other_queues() {
    let nodes = [node(1)];
    let open = [connect(&nodes[0]), connect(&nodes[0]), connect(&nodes[0])];
    let mailer = consumer(1, "/", "mailer");
    tokio::time::advance(Duration::from_secs(3)).await;
    mailer.last_ack.record();
    tokio::time::advance(Duration::from_secs(2)).await;
    let _listed = [
        open[0].details().list_consumer(mailer),
        open[0].details().list_consumer(consumer(20, "/", "billing")),
        open[1].details().list_consumer(consumer(300, "other", "mailer")),
    ];
    let request = v1::ListConnectionsRequest { queue: "mailer".to_owned(), ..Default::default() };
    let page = list(&nodes, &request).await;
    assert_eq!((page.connections.len(), page.total, page.unsettled), (1, 1, 1));
    let connection = &page.connections[0];
    assert_eq!((connection.consumers.len(), connection.consumers_total, connection.unsettled), (1, 1, 1));
    assert_eq!((connection.address.as_str(), connection.connected_at_ms), ("10.0.0.1:50000", NOW_MS - 5_000));
    let shown = &connection.consumers[0];
    assert_eq!((shown.address.as_str(), shown.last_ack_ms), ("10.0.0.2:40000", Some(NOW_MS - 2_000)));

    let by_id = v1::ListConnectionsRequest { id: "1-b7-2".to_owned(), ..request };
    assert_eq!(list(&nodes, &by_id).await.total, 0);
    let page = list(&nodes, &v1::ListConnectionsRequest { queue: String::new(), ..by_id }).await;
    assert_eq!((page.total, page.unsettled), (1, 300));
}

#[tokio::test]
async fn ranking_finds_the_most_channels_among_the_matching_connections() {
    let nodes = [node(1), node(2)];
    let open: Vec<_> = nodes.iter().flat_map(|node| (0..600).map(move |_| connect(node))).collect();
    for (index, name, channels) in [(3, "web", 2), (599, "web", 4), (700, "cron", 9), (1_199, "web", 3)] {
        let details = open[index].details();
        details.set_virtual_host("/", Some(name), None);
        (1..=channels).for_each(|number| details.set_channel(number, Some(v1::AmqpChannel::default())));
    }

    let ranking = v1::ConnectionRanking::Channels;
    for (contains, total, expected) in [("", 1_200, [9, 4]), ("web", 3, [4, 3])] {
        let request = v1::ListConnectionsRequest {
            contains: contains.to_owned(),
            ranking: ranking.into(),
            limit: 2,
            ..Default::default()
        };
        let query = Query::new(&request).unwrap();
        let mut pages = Vec::new();
        for node in &nodes {
            pages
                .push((node.node, Some(node.list(&query, Millis::new(NOW_MS), |_, ids| numbers(ids)).await)));
        }

        let merged = Page::new(request.limit).merge_ranked(pages, ranking);
        let channels: Vec<u32> = merged.connections.iter().map(|one| one.channels_total).collect();
        assert_eq!((channels, merged.total), (expected.to_vec(), total));
    }
}

#[tokio::test]
async fn id_of_another_node_or_an_earlier_start_closes_nothing() {
    let node = node(1);
    let _open = connect(&node);
    let close = |id| node.close(id, "").map_err(|refusal| refusal.reason);
    for malformed in ["", "1", "1-b7", "1-b7-x", "1-b7-1-1", "1-b7-99999999999999999999"] {
        assert_eq!(close(malformed), Err(Reason::InvalidArgument), "{malformed}");
    }
    for other in ["2-b7-1", "1-b6-1", "1-b7-2"] {
        assert_eq!(close(other), Err(Reason::ConnectionNotFound), "{other}");
    }
    assert_eq!(close("1-b7-1"), Ok(()));
    assert_eq!(close("1-b7-1"), Err(Reason::ConnectionNotFound));
}

#[tokio::test]
async fn name_of_an_amqp_connection_is_short_and_has_no_control_characters() {
    let nodes = [node(1)];
    let connection = connect(&nodes[0]);
    connection.details().set_virtual_host("/", Some(&format!("mail\n{}", "é".repeat(1_000))), None);

    let page = list(&nodes, &v1::ListConnectionsRequest::default()).await;

    assert_eq!(page.connections[0].virtual_host, "/");
    assert_eq!(page.connections[0].name, format!("mail {}", "é".repeat(125)));
}
