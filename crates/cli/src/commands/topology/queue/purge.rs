//! `quorate queue purge`: deletes the ready and delayed messages of a queue.

use crate::output::failure::Failure;
use crate::output::{Output, counted};
use quorate_client::{Client, v1};

/// Fails with the number of messages that the purge would delete.
pub(super) async fn refuse_deletion(client: &Client, name: &str, before: Option<u64>) -> Result<(), Failure> {
    let queue = client.describe_queue(name).await?;
    let counters = queue.counters();
    let waiting = counters.ready + counters.delayed;

    let deleted = match before.filter(|end| *end < queue.next_position) {
        // Some of the earlier positions may be settled or leased.
        Some(end) => {
            let positions = end.saturating_sub(queue.oldest_unsettled.unwrap_or_default());
            format!("up to {}", counted(waiting.min(positions), "message"))
        }
        None => counted(waiting, "message"),
    };
    let kept = [(counters.leased, "unacked message"), (counters.dead, "dead letter")];
    let kept: Vec<_> =
        kept.iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(*count, noun)).collect();
    let kept = if kept.is_empty() { String::new() } else { format!(", and keep {}", kept.join(" and ")) };

    // The command fails even if the queue is empty, because messages can arrive before the purge.
    Err(Failure::Usage(format!("this would delete {deleted} from {name}{kept}: add --yes to purge it")))
}

pub(super) async fn run(
    client: &Client,
    name: &str,
    before: Option<u64>,
    output: Output,
) -> Result<(), Failure> {
    let messages = match before {
        None => client.purge_queue(name).await?,
        Some(position) => client.purge_queue_before(name, position).await?,
    };

    let text = format!("purged {} from {name}", counted(messages, "message"));
    output.result(text, &v1::PurgeQueueResponse { messages })
}
