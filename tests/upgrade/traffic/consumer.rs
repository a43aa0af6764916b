//! Consumes the messages of a flow through one node, and reconnects after each failure.

use super::receiver::{Received, Receiver};
use crate::flows::{Endpoint, PAUSE, Protocol};
use crate::harness::{Cluster, wait_until};
use anyhow::{Result, ensure};
use quorate_client::{Client, Settings};
use quorate_mqtt::codec::Qos;
use std::collections::BTreeSet;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub(super) struct Consumer {
    /// The queue of the consumer, or of its MQTT session.
    queue: String,
    received: watch::Receiver<Vec<Received>>,
    task: JoinHandle<()>,
}

impl Consumer {
    /// Subscribes to a flow that has not started.
    pub(super) async fn start(cluster: &Cluster, endpoint: Endpoint, flow: &str) -> Result<Self> {
        let client = cluster.client(0)?;
        let name = format!("{flow}-consumer");

        let queue = if endpoint.protocol == Protocol::Mqtt {
            let mut session = endpoint.open_mqtt_session(&name).await?;
            session.subscribe(flow, Qos::AtLeastOnce).await?;
            session.disconnect().await?;
            client.describe_mqtt_session(&name).await?.session.unwrap_or_default().queue
        } else {
            client.create_queue(&name, Settings::new(), &[(flow, "#")]).await?;
            name.clone()
        };

        let (deliveries, received) = watch::channel(Vec::new());
        Ok(Self { queue, received, task: tokio::spawn(consume(endpoint, name, deliveries)) })
    }

    /// Checks that the consumer has received exactly the stored messages, and that each repetition was a redelivery. Returns the
    /// number of deliveries.
    pub(super) async fn finish(self, client: &Client, stored: &[u64]) -> Result<u64> {
        let counters = wait_until("the consumer to ack all messages", async || {
            let counters = client.describe_queue(&self.queue).await?.counters();
            ensure!(
                counters.acked == counters.routed && counters.routed >= stored.len() as u64,
                "{counters:?}"
            );
            Ok(counters)
        })
        .await?;
        self.task.abort();
        ensure!(
            counters.routed == stored.len() as u64,
            "{} messages were stored: {counters:?}",
            stored.len()
        );

        let received = self.received.borrow();
        let mut numbers = BTreeSet::new();
        for Received { number, is_redelivery } in received.iter() {
            ensure!(
                numbers.insert(number) || *is_redelivery,
                "message {number} has arrived twice as a new one"
            );
        }

        let differences = Vec::from_iter(numbers.symmetric_difference(&stored.iter().collect()).copied());
        ensure!(differences.is_empty(), "these messages were only stored or only delivered: {differences:?}");
        Ok(received.len() as u64)
    }
}

async fn consume(endpoint: Endpoint, name: String, deliveries: watch::Sender<Vec<Received>>) {
    loop {
        if let Ok(mut receiver) = Receiver::connect(&endpoint, &name).await {
            while let Ok(received) = receiver.next().await {
                deliveries.send_modify(|all| all.push(received));
            }
        }
        sleep(PAUSE).await;
    }
}
