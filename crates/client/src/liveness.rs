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

/// A response is overdue after this multiple of the time that the previous one took. Otherwise all clients of a busy node
/// would open connections for health checks, and slow it down further.
const OVERDUE_FACTOR: u32 = 4;
/// The bounds of that time. The upper one is about as long as the election after a leader hangs.
const OVERDUE_MIN: Duration = Duration::from_millis(300);
const OVERDUE_MAX: Duration = Duration::from_millis(1_200);

/// Monitors the node of one stream.
pub(crate) struct LivenessProbe {
    client: Client,
    address: String,
    overdue_after: Duration,
    /// When the next health check is due.
    next_check: Instant,
    /// May fire before `next_check`. Only `wait_for_hang` moves the timer, which keeps `reset` cheap.
    timer: Pin<Box<Sleep>>,
    check: Option<HealthCheck>,
}

impl LivenessProbe {
    pub(crate) fn new(client: &Client, address: &str) -> Self {
        let next_check = Instant::now() + OVERDUE_MIN;
        let timer = Box::pin(sleep_until(next_check));
        Self {
            client: client.clone(),
            address: address.to_owned(),
            overdue_after: OVERDUE_MIN,
            next_check,
            timer,
            check: None,
        }
    }

    /// Adapts the timer to the time that the node took for a response.
    pub(crate) fn record_response_time(&mut self, time: Duration) {
        self.overdue_after = (time * OVERDUE_FACTOR).clamp(OVERDUE_MIN, OVERDUE_MAX);
    }

    /// Restarts the timer. Called when the node has responded, or when no response is outstanding.
    pub(crate) fn reset(&mut self, now: Instant) {
        self.next_check = now + self.overdue_after;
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
