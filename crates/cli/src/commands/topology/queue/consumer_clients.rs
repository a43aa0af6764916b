//! Finds the client behind each consumer of a queue, for `quorate queue describe`.

use crate::commands::access::connection;
use crate::commands::time;
use quorate_client::{Client, v1};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time limit for listing the connections, after which `describe` prints the consumers without their clients. It is
/// longer than the one second that the called node waits for the other nodes.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// The users, addresses and last acks of the consumers of one queue. A consumer is missing if its node did not
/// answer.
#[derive(Default)]
pub(super) struct ConsumerClients {
    /// Maps a consumer ID to the ID of the connection and the details that its node reported.
    by_consumer: BTreeMap<String, (String, v1::ConnectedConsumer)>,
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
            for consumer in consumers {
                by_consumer.insert(consumer.consumer.clone(), (id.clone(), consumer));
            }
        }
        Self { by_consumer }
    }

    fn get(&self, consumer: &v1::AttachedConsumer) -> Option<&(String, v1::ConnectedConsumer)> {
        self.by_consumer.get(&consumer.consumer)
    }

    /// Returns the text to append to a consumer's line in the output. Empty if its client is unknown.
    pub(super) fn text(&self, consumer: &v1::AttachedConsumer) -> String {
        let Some((_, client)) = self.get(consumer) else { return String::new() };
        let user = if client.user.is_empty() { String::new() } else { format!("user {} ", client.user) };
        let last_ack = client.last_ack_ms.map(|ms| format!("last ack at {}", time::format_seconds(ms)));
        let name = if client.client_name.is_empty() {
            String::new()
        } else {
            format!("client {} ", client.client_name)
        };

        format!("; {name}{user}from {}, {}", client.address, last_ack.as_deref().unwrap_or("no ack yet"))
    }

    /// Adds the client's fields to a consumer's JSON object. They are null if the client is unknown.
    pub(super) fn add_fields(&self, consumer: &v1::AttachedConsumer, mut document: Value) -> Value {
        let (connection, client) = self.get(consumer).map(|(id, client)| (id, client)).unzip();
        document["connection"] = json!(connection);
        document["user"] = json!(client.map(|client| &client.user).filter(|user| !user.is_empty()));
        document["client_name"] =
            json!(client.map(|client| &client.client_name).filter(|name| !name.is_empty()));
        document["address"] = json!(client.map(|client| &client.address));
        document["last_ack_ms"] = json!(client.and_then(|client| client.last_ack_ms));
        document
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(clients.add_fields(&attached("7"), json!({}))["connection"], "1-b7-2");
        assert_eq!(clients.text(&attached("8")), "");
        assert_eq!(clients.add_fields(&attached("8"), json!({}))["address"], Value::Null);
    }
}
