//! [`IdentityFile`]: the stored identity of a serving node, which several tasks change.

use super::identity::{Identity, IdentityError};
use futures::future::BoxFuture;
use quorate_consensus::VersionRecord;
use quorate_storage::Disk;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::Mutex;

/// Applies one change at a time, so that no task overwrites the change of another.
pub(crate) struct IdentityFile {
    disk: Arc<dyn Disk>,
    stored: Mutex<Identity>,
    /// The machine version of `stored`. Each append reads it, and must not wait for a write.
    machine_version: AtomicU32,
}

impl IdentityFile {
    /// `stored` must be the identity that is on `disk`.
    pub(crate) fn new(disk: Arc<dyn Disk>, stored: Identity) -> Self {
        Self { disk, machine_version: AtomicU32::new(stored.machine_version()), stored: Mutex::new(stored) }
    }

    /// Changes the identity. Durable on return. Writes nothing if `change` has no effect.
    ///
    /// # Errors
    /// If the disk fails. The next change then starts from the same identity as this one.
    pub(crate) async fn update(&self, change: impl FnOnce(&mut Identity)) -> Result<(), IdentityError> {
        let mut stored = self.stored.lock().await;
        let mut changed = stored.clone();
        change(&mut changed);

        if changed != *stored {
            changed.save(&*self.disk).await?;
            self.machine_version.store(changed.machine_version(), Ordering::Release);
            *stored = changed;
        }
        Ok(())
    }
}

impl VersionRecord for IdentityFile {
    fn version(&self) -> u32 {
        self.machine_version.load(Ordering::Acquire)
    }

    fn raise(&self, version: u32) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.update(|identity| identity.raise_machine_version(version)).await.map_err(io::Error::other)
        })
    }
}
