//! `quorate.v1.Backup`: streams the backup of a virtual host to a client. Restoring is in [`crate::admin::backup::restore`].
//!
//! A backup is a sequence of *parts*: a header, rows of state, log entries with their payloads, the remaining rows, and
//! a trailer with a hash of the content.

pub(crate) mod check;
pub(crate) mod parts;
pub(crate) mod restore;

use crate::admin::Responses;
use crate::admin::backup::parts::{entries_parts, header_part, rows_parts, trailer_part};
use crate::cluster::serving::Serving;
use crate::data::gateway::Gateway;
use crate::limits::pressure::Pressure;
use futures::stream::try_unfold;
use quorate_consensus::{FrozenState, Group};
use quorate_machine::{VhostBackup, entry};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use quorate_wire::v1::backup_part::Part;
use std::collections::VecDeque;
use std::iter::once;
use std::sync::Arc;

/// Maximum number of log entries that are read before parts are sent. Reading several lets small entries share a part.
const BATCH_ENTRIES_MAX: usize = 256;
/// No further entry is read for a batch once its payloads reach this size.
const BATCH_BYTES: usize = 1 << 20;

/// Freed memory is returned to the OS each time that a backup has read this many bytes. The allocator puts the buffers of large
/// entries into one free area after another, so all of its free memory would otherwise become resident again.
const BYTES_PER_TRIM: usize = 16 << 20;

/// Streams the backup of a virtual host from its replica on this node.
pub(crate) async fn export(
    gateway: &Gateway,
    serving: &Serving,
    pressure: &Arc<Pressure>,
    request: &v1::ExportVhostRequest,
) -> Result<Responses<v1::BackupPart>, Refusal> {
    let group = gateway.group_of(&request.vhost).await?;
    let local_group = gateway.local_group(group)?;
    if !(request.from_replica && serving.is_standby()) {
        serving.check()?;
    }
    if !request.from_replica {
        gateway.caught_up_replica(group, gateway.deadline()).await?;
    }
    let frozen = local_group.group.freeze().await.map_err(storage_failed)?;
    let machine = frozen.machine().map_err(storage_failed)?;
    let mut vhost_backup = machine.into_backup().ok_or_else(|| {
        Refusal::new(Reason::NotReady, "the virtual host is not open yet, or is being restored: try again")
    })?;
    tracing::info!(%group, at = %vhost_backup.log_id,  "started a backup");

    let rows = rows_parts(std::mem::take(&mut vhost_backup.rows));
    let backup = BackupStream {
        serving: serving.clone(),
        pressure: Arc::clone(pressure),
        group: local_group.group,
        _frozen: frozen,
        parts: once(header_part(&vhost_backup)).chain(rows).collect(),
        source: Some(vhost_backup),
        bytes_since_trim: 0,
    };
    Ok(Box::pin(try_unfold(backup, |mut backup| async move {
        let part = backup.next().await?;
        Ok(part.map(|part| (v1::BackupPart { part: Some(part) }, backup)))
    })))
}

/// The state of a backup that is being streamed to a client.
struct BackupStream {
    serving: Serving,
    pressure: Arc<Pressure>,
    group: Group,
    /// Prevents the payloads from being deleted while the backup runs, for up to 24 hours.
    _frozen: FrozenState,
    /// The parts that are ready to be sent.
    parts: VecDeque<Part>,
    /// Provides the remaining entries and the rows after them. `None` once all of them are in `parts`.
    source: Option<VhostBackup>,
    bytes_since_trim: usize,
}

impl BackupStream {
    /// Returns the next part, or `None` when the backup is complete.
    async fn next(&mut self) -> Result<Option<Part>, Refusal> {
        if self.serving.is_draining() {
            let text = "the node is stopping: restart the backup on another node";
            return Err(Refusal::new(Reason::Unavailable, text));
        }

        if self.parts.is_empty() {
            self.parts = self.read_entries().await?;
        }
        if let Some(mut source) = self.source.take_if(|_| self.parts.is_empty()) {
            let trailer = trailer_part(source.finish());
            self.parts = rows_parts(source.trailing_rows).chain([trailer]).collect();
        }

        Ok(self.parts.pop_front())
    }

    /// Reads the next few entries. Returns no part if none is left.
    async fn read_entries(&mut self) -> Result<VecDeque<Part>, Refusal> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for _ in 0..BATCH_ENTRIES_MAX {
            if bytes >= BATCH_BYTES {
                break;
            }
            let Some(source) = self.source.as_mut().and_then(VhostBackup::next_entry) else { break };
            let index = source.index();
            let read = self.group.entry(index).await.map_err(storage_failed)?;
            // The replica installed a snapshot since the backup began, or the backup took longer than the payloads are
            // retained.
            let payloads_missing = || {
                let text =
                    format!("the payloads of entry {index} are no longer on this node: restart the backup");
                Refusal::new(Reason::Unavailable, text)
            };
            let payloads = read.and_then(|bytes| entry::block_of(&bytes)).ok_or_else(payloads_missing)?;
            let parts = if quorate_machine::block::is_lost(&payloads) {
                source.extract_lost()
            } else {
                source.extract(&payloads).map_err(storage_failed)?
            };
            bytes += parts.iter().map(|part| part.payload.len()).sum::<usize>();
            batch.extend(parts);
        }

        self.bytes_since_trim += bytes;
        if self.bytes_since_trim >= BYTES_PER_TRIM {
            self.bytes_since_trim = 0;
            self.pressure.release_unused_memory();
        }

        Ok(entries_parts(batch).collect())
    }
}

fn storage_failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(Reason::StorageFailed, error.to_string())
}
