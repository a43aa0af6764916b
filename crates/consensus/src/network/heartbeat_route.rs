//! Lets a heartbeat use the append connection to its follower while no entries are on their way.
//!
//! Each linearizable read needs a heartbeat, and a gRPC call costs both nodes several times as much as a frame. A heartbeat must not wait
//! behind large entries, so it is a call whenever the connection is busy.

use crate::codec::AppendResponse;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// After this time, a heartbeat is repeated as a call. It is far below the lease, so a silent connection causes no election.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// An encoded request without entries. Dropping it tells the sender to make a call.
pub(super) struct Heartbeat {
    pub(super) frame: Bytes,
    pub(super) answer: oneshot::Sender<AppendResponse>,
}

/// Leads from the sender of a follower's heartbeats to its newest append connection. Clones share the route.
#[derive(Clone, Default)]
pub(super) struct HeartbeatRoute {
    connection: Arc<Mutex<Option<mpsc::Sender<Heartbeat>>>>,
}

impl HeartbeatRoute {
    /// Directs the heartbeats to a new connection.
    pub(super) fn connect(&self) -> mpsc::Receiver<Heartbeat> {
        let (sender, heartbeats) = mpsc::channel(1);

        *self.connection.lock() = Some(sender);
        heartbeats
    }

    /// Returns `None` if the connection is missing, busy or slow. The follower may then have received the heartbeat.
    pub(super) async fn send(&self, frame: Bytes) -> Option<AppendResponse> {
        let (answer, answered) = oneshot::channel();
        self.connection.lock().as_ref()?.try_send(Heartbeat { frame, answer }).ok()?;

        timeout(ANSWER_TIMEOUT, answered).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn heartbeat_waits_only_for_a_connection_that_has_taken_it() {
        let route = HeartbeatRoute::default();
        let send = || route.send(Bytes::new());
        let start = Instant::now();
        assert!(send().await.is_none(), "no connection yet");

        let mut heartbeats = route.connect();
        let answer = async { heartbeats.recv().await.unwrap().answer.send(Ok(None)).unwrap() };
        assert!(join(send(), answer).await.0.is_some());

        let decline = async { drop(heartbeats.recv().await) };
        assert!(join(send(), decline).await.0.is_none());
        assert_eq!(start.elapsed(), Duration::ZERO);

        assert!(send().await.is_none(), "the connection is silent");
        assert_eq!(start.elapsed(), ANSWER_TIMEOUT);

        drop(heartbeats);
        assert!(send().await.is_none(), "the connection has ended");
        assert_eq!(start.elapsed(), ANSWER_TIMEOUT);
    }
}
