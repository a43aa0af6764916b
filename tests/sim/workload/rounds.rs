//! The loop of clients that check one feature again and again, each time on a new topic and queue.

use super::{Phase, Shared, now};
use crate::oracle::Violation;
use crate::rng::Rng;
use quorate_client::{Client, Consumer, Delivery};
use std::time::Duration;
use tokio::time::timeout;

/// A round ends when no message arrives for this long. Other clients check that the cluster makes progress.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a round: `None` if a fault interrupted it, and an error if the cluster behaved wrongly.
pub(super) type RoundResult = Option<Result<(), String>>;

/// The schedule of a client's rounds.
pub(super) struct Rounds {
    /// Names the client's random stream, its topics and queues, and the violations that it reports.
    pub(super) feature: &'static str,
    /// Percentage of the runs that have this client.
    pub(super) runs_percent: u64,
    /// The shortest and the longest wait before a round, in milliseconds.
    pub(super) wait_ms: (u64, u64),
}

impl Rounds {
    /// Calls `round` until the faults end. Each call gets a new name, for the topic and the queue that it creates.
    pub(super) async fn run(
        self,
        shared: &Shared,
        round: impl AsyncFn(&Client, &str, &mut Rng) -> RoundResult,
    ) {
        let mut rng = Rng::new(shared.seed, self.feature);
        if !rng.percent(self.runs_percent) {
            return;
        }
        let Some(client) = shared.client(&mut rng, None) else { return };
        loop {
            shared.pause(rng.ms(self.wait_ms.0, self.wait_ms.1)).await;
            if shared.phase.get() != Phase::Faults {
                return;
            }
            // The time keeps names unique after this host was restarted.
            let name = format!("{}-{}", self.feature, now().as_millis());
            if let Some(Err(detail)) = round(&client, &name, &mut rng).await {
                shared.oracle.borrow_mut().report(Violation::new(self.feature, format!("{name}: {detail}")));
            }
            drop(client.delete_queue(&name).await);
            drop(client.delete_topic(&name).await);
        }
    }
}

/// Waits for a consumer's next message. Returns `None` if none arrives in time, or the consumer fails.
pub(super) async fn next_delivery(consumer: &mut Consumer) -> Option<Delivery> {
    timeout(DELIVERY_TIMEOUT, consumer.next()).await.ok()??.ok()
}
