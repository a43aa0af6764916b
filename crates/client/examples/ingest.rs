//! Publishes each line of a file exactly once, even across restarts, by using line numbers as sequence numbers.
//!
//! Start a cluster (`quorate dev`), then run `cargo run -p quorate-client --example ingest -- FILE [host:port …]`. You
//! can kill and restart the program and the nodes at any time. If two instances run, the newer one fences the older
//! one. In the end, `quorate topic describe lines` shows one message per line.
//!
//! `quorate publish lines --file FILE --lines --producer ingest --sequence 1` does the same from the command line.

use anyhow::Context;
use quorate_client::{
    Client, ClientOptions, Confirmation, Message, ProducerOptions, PublishError, Sequenced,
};
use std::collections::VecDeque;
use std::io::{BufRead, BufReader};

const TOPIC: &str = "lines";
/// Maximum number of unconfirmed lines.
const WINDOW: usize = 1_000;
/// Number of results that the cluster caches. Older lines need no resending: a refusal would have stopped the program.
const CACHED_RESULTS: u64 = 10_000;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let path = args.next().context("usage: ingest FILE [host:port ...]")?;
    let mut nodes: Vec<String> = args.collect();
    if nodes.is_empty() {
        nodes.extend([7411, 7412, 7413].map(|port| format!("127.0.0.1:{port}")));
    }
    let client = Client::connect(&nodes, ClientOptions::default()).await?;
    client.create_topic(TOPIC, Default::default()).await?;
    let producer = client.producer("ingest", ProducerOptions::default()).await?;
    println!("producer epoch {}; {} lines were sent before", producer.epoch(), producer.last_sequence());

    let first = producer.last_sequence().saturating_sub(CACHED_RESULTS) + 1;
    let lines = BufReader::new(std::fs::File::open(&path).with_context(|| path.clone())?).lines();
    let mut waiting = VecDeque::new();
    for (number, line) in (1..).zip(lines).skip_while(|(number, _)| *number < first) {
        waiting.push_back(producer.send_at(number, TOPIC, [Message::new(line?)]).await?);
        if waiting.len() >= WINDOW
            && let Some(oldest) = waiting.pop_front()
        {
            wait_until_stored(oldest).await?;
        }
    }
    for sent in waiting {
        wait_until_stored(sent).await?;
    }
    println!("all lines of {path} are stored");
    Ok(())
}

/// Succeeds if the line was stored, now or earlier. Any other result stops the program, and the next run resends the
/// line.
async fn wait_until_stored(sent: Sequenced<Confirmation>) -> anyhow::Result<()> {
    let number = sent.sequence();
    match sent.await {
        Ok(_) | Err(PublishError::Duplicate) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("line {number}")),
    }
}
