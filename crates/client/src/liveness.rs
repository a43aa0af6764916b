//! Detects a hung node, so that a publisher or consumer can fail over quickly.
//!
//! The connections of a stopped process stay open, and HTTP/2 keep-alive takes ten seconds to notice. So when a
//! response is overdue, the client sends a health check. It uses a separate connection, so that it does not queue
//! behind other data. A node that is merely slow, has no leader, or is at its connection limit passes the check.

use crate::client::Client;
use crate::nodes::HealthCheck;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// A response is overdue after this long, and the client sends a health check.
const SILENCE_MAX: Duration = Duration::from_millis(300);

/// Monitors the node of one stream.
pub(crate) struct LivenessProbe {
    client: Client,
    address: String,
    /// When the next health check is due.
    next_check: Instant,
    /// May fire before `next_check`. Only `wait_for_hang` moves the timer, which keeps `reset` cheap.
    timer: Pin<Box<Sleep>>,
    check: Option<HealthCheck>,
}

impl LivenessProbe {
    pub(crate) fn new(client: &Client, address: &str) -> Self {
        let next_check = Instant::now() + SILENCE_MAX;
        let timer = Box::pin(sleep_until(next_check));
        Self { client: client.clone(), address: address.to_owned(), next_check, timer, check: None }
    }

    /// Restarts the timer. Called when the node has responded, or when no response is outstanding.
    pub(crate) fn reset(&mut self, now: Instant) {
        self.next_check = now + SILENCE_MAX;
        self.check = None;
    }

    /// Resolves when the node has been silent and fails a health check. Cancel safe.
    pub(crate) async fn wait_for_hang(&mut self) {
        // This is also the pause after a check that the node has passed.
        let check_timeout = self.client.options.ping_timeout;
        loop {
            if let Some(check) = &mut self.check {
                if !check.await {
                    return;
                }
                self.check = None;
                self.next_check = Instant::now() + check_timeout;
            }
            if self.timer.deadline() < self.next_check {
                self.timer.as_mut().reset(self.next_check);
            }
            self.timer.as_mut().await;
            if self.timer.deadline() >= self.next_check {
                self.check = Some(self.client.nodes.check_health(&self.address, check_timeout));
            }
        }
    }
}
