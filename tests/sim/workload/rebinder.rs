//! A client that replays messages through a header filter, and removes the filter at once. It checks that the replay still routes
//! every confirmed message.

use super::Shared;
use super::rounds::{RoundResult, Rounds};
use crate::rng::Rng;
use quorate_client::{Client, Headers, Message, PublisherOptions, Settings, Start};
use quorate_types::simulation;
use std::rc::Rc;
use std::time::Duration;

const HEADER: &str = "version";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(shared: Rc<Shared>) {
    Rounds { feature: "rebind", runs_percent: 40, wait_ms: (200, 2_000) }.run(&shared, replace_filters).await;
}

async fn replace_filters(client: &Client, name: &str, rng: &mut Rng) -> RoundResult {
    let config = Settings::new().retention_bytes(1 << 20);
    client.create_topic(name, config).await.ok()?;
    client.create_queue(name, Settings::new(), &[]).await.ok()?;

    let publisher = client.publisher(PublisherOptions::default());
    let mut confirmed = 0;
    for version in 0..rng.between(1, 4) {
        let version = version.to_string();
        let filter = Headers::all([(HEADER, version.clone())]);

        let count = rng.between(1, 20);
        let batch = (0..count).map(|_| Message::new("x").header(HEADER, version.clone()));
        publisher.publish_batch(name, batch).await.ok()?;
        confirmed += count;

        client.bind_headers(name, name, ("#", &filter), Start::Earliest).await.ok()?;
        client.unbind_headers(name, name, ("#", &filter)).await.ok()?;
    }

    let routed = routed_after_backfill(client, name).await?;
    if routed != confirmed {
        return Some(Err(format!("{confirmed} messages were confirmed, but {routed} were routed")));
    }
    simulation::reached("messages of removed bindings routed");
    Some(Ok(()))
}

/// Waits until the queue's backfill has ended. Returns how many messages the queue has received.
async fn routed_after_backfill(client: &Client, name: &str) -> Option<u64> {
    loop {
        let description = client.describe_queue(name).await.ok()?;
        if description.backfills.is_empty() {
            return Some(description.counters().routed);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
