//! Finds the names of the clients behind the consumer IDs in peeks.

use crate::client::Client;

use quorate_wire::v1;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// Longer than the one second that the called node waits for the other nodes.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The [names](crate::ClientOptions::name) of the clients of attached consumers in one virtual host.
#[derive(Clone, Debug, Default)]
pub struct ClientNames {
    by_consumer: BTreeMap<String, String>,
    queues: Vec<String>,
}

impl ClientNames {
    /// Adds the consumers on up to 1,000 connections of a queue. Does nothing for a queue that was already looked
    /// up, or if the call fails: the names only add to the IDs.
    pub async fn look_up(&mut self, client: &Client, queue: &str) {
        if self.queues.iter().any(|known| known == queue) {
            return;
        }
        self.queues.push(queue.to_owned());

        let (vhost, queue) = client.full_name(queue);
        let request = v1::ListConnectionsRequest { vhost, queue, ..Default::default() };
        let Ok(Ok(list)) = timeout(LOOKUP_TIMEOUT, client.list_connections(request)).await else { return };

        for consumer in list.connections.into_iter().flat_map(|connection| connection.consumers) {
            if !consumer.client_name.is_empty() {
                self.by_consumer.insert(consumer.consumer, consumer.client_name);
            }
        }
    }

    /// A consumer's ID, followed by the name of its client in parentheses if that is known.
    #[must_use]
    pub fn describe(&self, consumer: &str) -> String {
        match self.by_consumer.get(consumer) {
            Some(name) => format!("{consumer} ({name})"),
            None => consumer.to_owned(),
        }
    }
}
