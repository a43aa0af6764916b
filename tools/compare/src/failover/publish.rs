//! The publisher of the failover benchmark. It sends numbered messages at a fixed rate and retries each one on another
//! node until it is confirmed.

use super::STEP_TIMEOUT;
use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use quorate_bench::{Producer, Target, ticks};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The confirm timeout for third-party brokers, whose clients leave retries to the application. After it, the message
/// is retried on the next node. Shorter than their elections, so that the timeout does not dominate the result.
pub(super) const PEER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before a refused message is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The delay before the next node is tried after a failed connection attempt.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);

/// How long the old connection stays open after a switch, so that its pending confirms can arrive.
const LINGER: Duration = Duration::from_secs(1);

/// Maximum number of unconfirmed messages. Each broker confirms as many within [`PEER_CONFIRM_TIMEOUT`]. With more, the retries
/// after an election would time out too, and would keep the broker overloaded forever.
const WINDOW: u32 = 256;

const NODES: usize = 3;

/// The time of the first attempt and the confirm time of the newest confirmed message.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewestConfirm {
    pub(super) first_sent_at: Instant,
    pub(super) confirmed_at: Instant,
}

/// Publishes numbered messages until it is stopped.
pub(super) struct RetryingPublisher<T: Target> {
    pub(super) target: Arc<T>,
    /// The timeout for connecting, sending and each confirm.
    pub(super) confirm_timeout: Duration,
    pub(super) newest_confirm: watch::Sender<NewestConfirm>,
}

/// A message that is in flight.
#[derive(Clone, Copy, Debug)]
struct InFlightMessage {
    number: u64,
    first_sent_at: Instant,
    /// The number of the connection on which the message was sent.
    connection: u64,
}

struct Connection<T: Target> {
    producer: T::Producer,
    node: usize,
    /// Increases with each reconnect.
    number: u64,
}

impl<T: Target + 'static> RetryingPublisher<T> {
    /// Publishes until stopped and until every message is confirmed. Returns the number of messages. Starts with the
    /// first node, and switches when a message fails or `target_node` receives the index of another node.
    pub(super) async fn run(
        self,
        per_second: u32,
        stopped: watch::Receiver<bool>,
        mut target_node: watch::Receiver<usize>,
    ) -> Result<u64> {
        let period = Duration::from_secs(1) / per_second.max(1);
        let mut connection = self.connect(0, 0).await?;
        let mut schedule = ticks(period, Duration::ZERO, Instant::now(), move |_, _| !*stopped.borrow());
        let mut in_flight = JoinSet::new();
        let (mut number, mut open) = (0_u64, true);
        while open || !in_flight.is_empty() {
            tokio::select! {
                biased;
                Some(result) = in_flight.join_next() => match result? {
                    (sent, Some(confirmed_at)) => self.record_confirm(sent, confirmed_at),
                    (sent, None) => {
                        // Reconnect only for the first failure on a connection.
                        if sent.connection == connection.number {
                            let next = connection.node + 1;
                            self.reconnect(&mut connection, next).await?;
                        }
                        self.send(&mut connection, &mut in_flight, sent).await?;
                    }
                },
                Ok(()) = target_node.changed() => {
                    let node = *target_node.borrow_and_update();
                    if node != connection.node {
                        self.reconnect(&mut connection, node).await?;
                    }
                }
                at = schedule.recv(), if open && in_flight.len() < WINDOW as usize => match at {
                    Some(_) => {
                        let sent = InFlightMessage { number, first_sent_at: Instant::now(), connection: connection.number };
                        self.send(&mut connection, &mut in_flight, sent).await?;
                        number += 1;
                    }
                    None => open = false,
                },
            }
        }
        Ok(number)
    }

    /// Connects to `node`, or to the next node that responds.
    async fn connect(&self, node: usize, number: u64) -> Result<Connection<T>> {
        let started_at = Instant::now();
        for node in (0..NODES).cycle().skip(node % NODES) {
            let index = u32::try_from(node)?;
            if let Ok(Ok(producer)) = timeout(self.confirm_timeout, self.target.producer(index, WINDOW)).await
            {
                return Ok(Connection { producer, node, number });
            }
            if started_at.elapsed() > STEP_TIMEOUT {
                break;
            }
            sleep(RECONNECT_DELAY).await;
        }
        bail!("timed out: no node accepted the publisher's connection")
    }

    /// Replaces the connection with one to `node`, or to the next node that responds.
    async fn reconnect(&self, connection: &mut Connection<T>, node: usize) -> Result<()> {
        let new = self.connect(node, connection.number + 1).await?;
        let old = std::mem::replace(connection, new);
        // Messages that are in flight on the old connection may still be confirmed.
        tokio::spawn(async move {
            sleep(LINGER).await;
            drop(old);
        });
        Ok(())
    }

    /// Sends a message, and reconnects to the next node if sending fails. The task that is added to `in_flight` returns the
    /// time of the confirm, or `None` if the message was refused or its confirm timed out.
    async fn send(
        &self,
        connection: &mut Connection<T>,
        in_flight: &mut JoinSet<(InFlightMessage, Option<Instant>)>,
        message: InFlightMessage,
    ) -> Result<()> {
        let payload = Bytes::copy_from_slice(&message.number.to_le_bytes());
        let confirm_timeout = self.confirm_timeout;
        let started_at = Instant::now();
        loop {
            let sending = connection.producer.send(super::TOPIC, super::TOPIC, payload.clone());
            if let Ok(Ok(confirm)) = timeout(confirm_timeout, sending).await {
                let message = InFlightMessage { connection: connection.number, ..message };
                in_flight.spawn(async move {
                    let is_confirmed =
                        timeout(confirm_timeout, confirm).await.map(|confirmed| confirmed.is_ok());
                    if is_confirmed == Ok(false) {
                        sleep(RETRY_DELAY).await;
                    }
                    (message, (is_confirmed == Ok(true)).then(Instant::now))
                });
                return Ok(());
            }
            ensure!(started_at.elapsed() < STEP_TIMEOUT, "timed out: no node accepted the message");
            self.reconnect(connection, connection.node + 1).await?;
        }
    }

    fn record_confirm(&self, message: InFlightMessage, confirmed_at: Instant) {
        if message.first_sent_at > self.newest_confirm.borrow().first_sent_at {
            self.newest_confirm
                .send_replace(NewestConfirm { first_sent_at: message.first_sent_at, confirmed_at });
        }
    }
}
