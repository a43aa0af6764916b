//! Checks whether the process behind a port has exited.

use crate::dial::Dial;
use quorate_types::NodeId;
use std::io;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Delays before each attempt to connect to the port. An exiting process may close its port after its streams.
const PORT_CHECK_DELAYS: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(20),
    Duration::from_millis(80),
    Duration::from_millis(200),
    Duration::from_millis(400),
];

/// Timeout of a connection attempt. A timeout does not show that the process has exited.
const PORT_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether `node` starts to refuse connections within a second. Call it after a connection to it has closed.
pub async fn closes_its_port(dial: &dyn Dial, node: NodeId) -> bool {
    for delay in PORT_CHECK_DELAYS {
        sleep(delay).await;
        if refuses_connections(dial, node).await {
            return true;
        }
    }
    false
}

/// Whether the host of `node` answers that no process listens on the port.
async fn refuses_connections(dial: &dyn Dial, node: NodeId) -> bool {
    let answer = timeout(PORT_CHECK_TIMEOUT, dial.probe(node)).await;
    matches!(answer, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}
