//! Builds one page of the list of client connections within its size limits, and merges the pages of all nodes.

use quorate_types::NodeId;
use quorate_wire::v1;

/// Maximum number of connections on a page. The lists of topics and queues have the same limit.
const CONNECTIONS_MAX: usize = 1_000;
/// A page ends when it lists this many consumers and channels. Each takes up to 800 bytes, so the page fits into one response.
const CONSUMERS_MAX: usize = 5_000;

/// A page that is being filled.
pub(super) struct Page {
    pub(super) response: v1::ListConnectionsResponse,
    pub(super) connections_max: usize,
    consumers: usize,
}

impl Page {
    /// Creates an empty page for the `limit` of a request.
    pub(super) fn new(limit: u32) -> Self {
        let limit = usize::try_from(limit).ok().filter(|limit| (1..=CONNECTIONS_MAX).contains(limit));
        let response = v1::ListConnectionsResponse::default();
        Self { response, connections_max: limit.unwrap_or(CONNECTIONS_MAX), consumers: 0 }
    }

    /// Adds the next connection. If the page has ended, this sets `has_more` and does not call `connection`.
    pub(super) fn push(&mut self, connection: impl FnOnce() -> v1::ClientConnection) {
        let is_full =
            self.response.connections.len() >= self.connections_max || self.consumers >= CONSUMERS_MAX;
        self.response.has_more |= is_full;
        if !self.response.has_more {
            let connection = connection();
            self.consumers += connection.consumers.len();
            self.consumers +=
                connection.channels.iter().map(|channel| 1 + channel.consumers.len()).sum::<usize>();
            self.response.connections.push(connection);
        }
    }

    /// Merges the pages of all nodes, each of which has the node's highest connections.
    pub(super) fn merge_ranked(
        mut self,
        mut pages: Vec<(NodeId, Option<v1::ListConnectionsResponse>)>,
        ranking: v1::ConnectionRanking,
    ) -> v1::ListConnectionsResponse {
        let figure = |connection: &v1::ClientConnection| match ranking {
            v1::ConnectionRanking::Channels => f64::from(connection.channels_total),
            _ => connection.published.unwrap_or_default().per_second,
        };

        let answers = pages.iter_mut().filter_map(|(_, page)| page.as_mut());
        let mut connections: Vec<_> =
            answers.flat_map(|page| std::mem::take(&mut page.connections)).collect();
        connections.sort_by(|a, b| figure(b).total_cmp(&figure(a)));

        connections.into_iter().for_each(|connection| self.push(|| connection));
        pages.into_iter().for_each(|(node, page)| self.append(node, page));
        v1::ListConnectionsResponse { has_more: false, ..self.response }
    }

    /// Appends the page of the next node, or `None` if that node did not answer. Nodes must be appended in ascending order.
    pub(super) fn append(&mut self, node: NodeId, page: Option<v1::ListConnectionsResponse>) {
        let Some(page) = page else { return self.response.unreachable_nodes.push(node.get()) };
        self.response.total += page.total;
        self.response.unsettled += page.unsettled;
        for connection in page.connections {
            self.push(|| connection);
        }
        // The connections of later nodes must wait, or the next page would skip the rest of this node's.
        self.response.has_more |= page.has_more;
    }
}
