//! Limits the unanswered publishes of a node to a part of its free disk space.
//!
//! A node notices that its disk is low only after it has written to it. Without this limit, the publishes that the nodes had
//! accepted by then could fill a small disk.

use super::{MEASURE_INTERVAL, Pressure};
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// The room is this fraction of the space above the critical level. The other nodes accept publishes too.
const ROOM_DIVISOR: u64 = 8;

/// Publishes may always share this much, so that workers can drain a backlog at a useful rate.
const ROOM_BYTES_MIN: u64 = 1 << 20;

/// The permits that stand for all of the room, whatever its current size.
const PERMITS: u32 = 1 << 24;

/// The room for the unanswered publishes of all groups.
pub(super) struct DiskRoom {
    permits: Arc<Semaphore>,
    /// Only the first waiting publish asks for permits. The room shrinks while the others wait, so their parts of it grow.
    line: Mutex<()>,
}

impl Default for DiskRoom {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(PERMITS as usize)), line: Mutex::default() }
    }
}

impl Pressure {
    /// Waits until the disk has room for a publish. Keep the result until the publish is answered.
    pub(crate) async fn reserve_disk(&self, bytes: u64) -> OwnedSemaphorePermit {
        loop {
            if let Some(permits) = self.wait_for_disk_permits(bytes).await {
                return permits;
            }
            sleep(MEASURE_INTERVAL).await;
        }
    }

    /// Returns `None` if the disk is too low for the publish.
    async fn wait_for_disk_permits(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let DiskRoom { permits, line } = &self.disk_room;
        if let Ok(taken) = Arc::clone(permits).try_acquire_many_owned(self.disk_permits(bytes)?) {
            return Some(taken);
        }

        let _first_in_line = line.lock().await;
        let taken = Arc::clone(permits).acquire_many_owned(self.disk_permits(bytes)?).await.ok()?;

        // The publishes that were ahead may have used up the space.
        self.disk_permits(bytes).map(|_| taken)
    }

    /// The part of the room that a publish takes. `None` if it must wait for more space, although the node has accepted it.
    fn disk_permits(&self, bytes: u64) -> Option<u32> {
        let state = self.state.lock();
        let room = state.free_bytes.saturating_sub(self.watermarks.disk_free_bytes_min / 2) / ROOM_DIVISOR;
        if state.disk.is_tripped() && bytes > room {
            return None;
        }

        let count = u128::from(bytes) * u128::from(PERMITS) / u128::from(room.max(ROOM_BYTES_MIN));
        Some(u32::try_from(count).map_or(PERMITS, |count| count.min(PERMITS)))
    }
}
