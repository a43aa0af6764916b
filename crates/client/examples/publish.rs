//! Publishes 10,000 messages in a pipeline and counts the confirmations.
//!
//! Run a cluster (`quorate dev`), then `cargo run -p quorate-client --example publish [-- host:port …]`.

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Client, ClientOptions, Message, PublishError, PublisherOptions};

const TOPIC: &str = "readings";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut nodes: Vec<String> = std::env::args().skip(1).collect();
    if nodes.is_empty() {
        nodes.push("127.0.0.1:7411".to_owned());
    }
    let client = Client::connect(&nodes, ClientOptions::default()).await?;
    client.create_topic(TOPIC, Default::default()).await?;
    let publisher = client.publisher(PublisherOptions::default());

    let mut confirmations = FuturesUnordered::new();
    for number in 0..10_000_u32 {
        let message =
            Message::new(number.to_be_bytes().to_vec()).routing_key(format!("sensor.{}", number % 10));
        // Waits only for room in the window. Messages are stored in the order of these calls.
        confirmations.push(publisher.send(TOPIC, message).await?);
    }
    let (mut confirmed, mut unknown) = (0, 0);
    while let Some(outcome) = confirmations.next().await {
        match outcome {
            Ok(_) => confirmed += 1,
            // The message may be stored. Only the application can decide whether a duplicate is acceptable.
            Err(PublishError::TimedOut { .. } | PublishError::OutcomeUnknown) => unknown += 1,
            Err(error) => return Err(error.into()),
        }
    }
    println!("confirmed {confirmed}, unknown {unknown}");
    Ok(())
}
