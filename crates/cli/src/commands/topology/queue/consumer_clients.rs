//! Finds the client behind each consumer of a queue, for `quorate queue describe`.

use crate::commands::access::connection;
use crate::commands::time;
use quorate_client::{Client, v1};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time limit for listing the connections, after which `describe` prints the consumers without their clients. It is
/// longer than the one second that the called node waits for the other nodes.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// The users, addresses and last acks of the consumers of one queue. A consumer is missing if its node did not
/// answer.
#[derive(Default, Serialize)]
#[serde(transparent)]
pub(super) struct ConsumerClients {
    by_consumer: BTreeMap<String, ConsumerClient>,
}

#[derive(Serialize)]
struct ConsumerClient {
    /// The ID of the connection.
    connection: String,
    #[serde(flatten)]
    client: v1::ConnectedConsumer,
}

impl ConsumerClients {
    /// Asks the nodes, if there are consumers. The result is empty if the call fails.
    pub(super) async fn fetch(client: &Client, queue: &str, consumers: &[v1::AttachedConsumer]) -> Self {
        if consumers.is_empty() {
            return Self::default();
        }
        let filter = v1::ListConnectionsRequest { queue: queue.to_owned(), ..Default::default() };

        match tokio::time::timeout(LIST_TIMEOUT, connection::list_all(client, filter)).await {
            Ok(Ok((connections, _))) => Self::new(connections),
            Ok(Err(_)) | Err(_) => Self::default(),
        }
    }

    fn new(connections: Vec<v1::ClientConnection>) -> Self {
        let mut by_consumer = BTreeMap::new();
        for v1::ClientConnection { id, consumers, .. } in connections {
            for client in consumers {
                by_consumer
                    .insert(client.consumer.clone(), ConsumerClient { connection: id.clone(), client });
            }
        }
        Self { by_consumer }
    }

    /// Returns the text to append to a consumer's line in the output. Empty if its client is unknown.
    pub(super) fn text(&self, consumer: &v1::AttachedConsumer) -> String {
        let Some(ConsumerClient { client, .. }) = self.by_consumer.get(&consumer.consumer) else {
            return String::new();
        };
        let user = if client.user.is_empty() { String::new() } else { format!("user {} ", client.user) };
        let last_ack = client.last_ack_ms.map(|ms| format!("last ack at {}", time::format_seconds(ms)));
        let name = if client.client_name.is_empty() {
            String::new()
        } else {
            format!("client {} ", client.client_name)
        };

        format!("; {name}{user}from {}, {}", client.address, last_ack.as_deref().unwrap_or("no ack yet"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn client_is_matched_by_consumer_id() {
        let connected = v1::ConnectedConsumer {
            consumer: "7".to_owned(),
            user: "ann".to_owned(),
            address: "10.0.0.2:40000".to_owned(),
            last_ack_ms: Some(1_000),
            ..Default::default()
        };
        let id = "1-b7-2".to_owned();
        let clients = ConsumerClients::new(vec![v1::ClientConnection {
            id,
            consumers: vec![connected],
            ..Default::default()
        }]);
        let attached = |id: &str| v1::AttachedConsumer { consumer: id.to_owned(), ..Default::default() };
        assert_eq!(
            clients.text(&attached("7")),
            "; user ann from 10.0.0.2:40000, last ack at 1970-01-01T00:00:01Z"
        );
        assert_eq!(json!(clients)["7"]["connection"], "1-b7-2");
        assert_eq!(clients.text(&attached("8")), "");
        assert_eq!(json!(clients).get("8"), None);
    }
}
