//! The messages of `bob`, and every kind of place in which they wait.

use crate::access::ADMIN_PASSWORD;
use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{Client, Message, Settings, v1};
use quorate_mqtt::client::{ConnectOptions, Event};
use quorate_mqtt::codec::{Publish, Qos};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Each payload of `bob` begins with this word.
pub(super) const SECRET: &str = "classified";

/// The first topic retains its messages, and forwards them to the second.
pub(super) const TOPICS: [&str; 2] = ["events", "amq.topic"];

pub(super) const QUEUES: [&str; 3] = ["bob.inbox", "mqtt-subscription-bobqos1", "mqtt-share-bob/+/a"];

const DAY: Duration = Duration::from_secs(86_400);

pub(super) struct Victim {
    admin: Client,
    published: u64,
}

impl Victim {
    pub(super) async fn new(cluster: &Cluster, vhost: &str) -> Result<Self> {
        let user = format!("{vhost}:admin");
        let mut device = wait_until("the virtual host to open", async || {
            let options = ConnectOptions {
                client_id: "bob",
                session_expiry_s: u32::MAX,
                user: Some(&user),
                password: Some(ADMIN_PASSWORD),
                ..ConnectOptions::default()
            };
            Ok(quorate_mqtt::client::Client::connect(
                TcpStream::connect(cluster.nodes[0].mqtt_address()).await?,
                options,
            )
            .await?)
        })
        .await?;

        device.subscribe("bob/a", Qos::AtLeastOnce).await?;
        device.subscribe("$share/bob/+/a", Qos::AtLeastOnce).await?;
        device.publish(Publish { retain: true, ..Publish::new("bob/state", SECRET, Qos::AtLeastOnce) });
        ensure!(matches!(timeout(WAIT_TIMEOUT, device.next_event()).await??, Event::Acked { .. }));
        device.disconnect().await?;

        let admin = cluster.client(0)?.vhost(vhost);
        admin.create_topic(TOPICS[0], Settings::new().retention_age(DAY)).await?;
        admin.bind_topic(TOPICS[0], TOPICS[1], "bob.#").await?;
        admin.create_queue(QUEUES[0], Settings::new(), &[(TOPICS[0], "bob.#")]).await?;
        admin
            .publisher(Default::default())
            .publish(TOPICS[0], Message::new(SECRET).routing_key("bob.a").delay(DAY))
            .await?;
        Ok(Self { admin, published: 0 })
    }

    pub(super) async fn publish(&mut self) -> Result<()> {
        let published = self
            .admin
            .publisher(Default::default())
            .publish(TOPICS[0], Message::new(SECRET).routing_key("bob.a"))
            .await;

        self.published += 1;
        published.map(drop).with_context(|| format!("a {SECRET} message is refused"))
    }

    /// Checks that each place has taken exactly the published messages, and still has them.
    pub(super) async fn check(&self) -> Result<()> {
        for name in QUEUES {
            let queue = self.admin.describe_queue(name).await?;
            let counters = queue.stats().counters.context("no counters")?;

            let is_intact = [counters.routed, counters.ready, counters.delayed, counters.redelivered]
                == [self.published + 1, self.published, 1, 0];
            ensure!(
                is_intact && queue.stats().pause.is_none(),
                "{name} should have {} {SECRET} messages: {queue:?}",
                self.published
            );
        }

        let request = v1::ListRetainedMessagesRequest { filter: "bob/#".to_owned(), ..Default::default() };
        let retained = self.admin.retained_messages(request).await?.messages;
        ensure!(
            retained.len() == 1 && format!("{retained:?}").contains(SECRET),
            "the retained message should be {SECRET}: {retained:?}"
        );
        Ok(())
    }
}
