//! `quorate.v1.Backup`: streams the backup of a shard to a client. Restoring is in [`crate::rpc::backup::restore`].
//!
//! A backup is a sequence of *parts*: a header, rows of state, log entries with their payloads, the remaining rows, and
//! a trailer with a hash of the content.

pub(super) mod parts;
mod restore;

use crate::data::delivery::lost_message;
use crate::data::gateway::Gateway;
use crate::rpc::backup::parts::{entries_parts, header_part, rows_parts, trailer_part};
use futures::stream::BoxStream;
use quorate_consensus::{FrozenState, Group};
use quorate_machine::{ShardBackup, SourceEntry, entry};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1::{self, backup_part::Part, backup_server::Backup};
use std::collections::VecDeque;
use tonic::{Request, Response, Status};

/// Maximum number of log entries that are read before parts are sent. Reading several lets small entries share a part.
const BATCH_ENTRIES_MAX: usize = 256;
/// No further entry is read for a batch once its payloads reach this size.
const BATCH_BYTES: usize = 1 << 20;

/// Implements `quorate.v1.Backup`.
#[derive(Clone)]
pub(crate) struct BackupService {
    gateway: Gateway,
}

impl BackupService {
    /// Creates a service that backs up the replicas on the gateway's node.
    pub(crate) fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    async fn begin(&self, request: v1::ExportShardRequest) -> Result<BackupStream, Refusal> {
        let location = self.gateway.shard(&request.namespace, Some(request.shard)).await?;
        let local_group = self.gateway.serving_group(location.group)?;
        if !request.from_replica {
            self.gateway.current_replica(location.group, self.gateway.deadline()).await?;
        }
        let frozen = local_group.group.freeze().await.map_err(storage_failed)?;
        let machine = frozen.machine().map_err(storage_failed)?;
        let shard_backup = machine.into_backup().ok_or_else(|| {
            Refusal::new(Reason::NotReady, "the shard is not open yet, or is being restored: try again")
        })?;
        tracing::info!(group = %location.group, at = %shard_backup.log_id, content = %shard_backup.hash, "started a backup");
        Ok(BackupStream::new(self.gateway.clone(), local_group.group, frozen, shard_backup))
    }
}

/// The state of a backup that is being streamed to a client.
struct BackupStream {
    gateway: Gateway,
    group: Group,
    /// Prevents the payloads from being deleted while the backup runs.
    _frozen: FrozenState,
    parts: VecDeque<Part>,
    entries: VecDeque<SourceEntry>,
    /// The parts that are sent after the entries.
    trailing_parts: VecDeque<Part>,
}

impl BackupStream {
    fn new(gateway: Gateway, group: Group, frozen: FrozenState, shard_backup: ShardBackup) -> Self {
        let mut parts = VecDeque::from([header_part(&shard_backup)]);
        parts.extend(rows_parts(shard_backup.rows));
        let mut trailing_parts: VecDeque<Part> = rows_parts(shard_backup.trailing_rows).collect();
        trailing_parts.push_back(trailer_part(shard_backup.hash));
        Self { gateway, group, _frozen: frozen, parts, entries: shard_backup.entries.into(), trailing_parts }
    }

    /// Returns the next part, or `None` when the backup is complete.
    async fn next(&mut self) -> Result<Option<v1::BackupPart>, Refusal> {
        if self.gateway.is_draining() {
            return Err(Refusal::new(
                Reason::Unavailable,
                "the node is stopping: restart the backup on another node",
            ));
        }
        if self.parts.is_empty() && !self.entries.is_empty() {
            self.parts = self.read_entries().await?;
        }
        let part = self.parts.pop_front().or_else(|| self.trailing_parts.pop_front());
        Ok(part.map(|part| v1::BackupPart { part: Some(part) }))
    }

    async fn read_entries(&mut self) -> Result<VecDeque<Part>, Refusal> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for _ in 0..BATCH_ENTRIES_MAX {
            if bytes >= BATCH_BYTES {
                break;
            }
            let Some(source) = self.entries.pop_front() else { break };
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
                source.extract_lost(&lost_message())
            } else {
                source.extract(&payloads).map_err(storage_failed)?
            };
            bytes += parts.iter().map(|part| part.payload.len()).sum::<usize>();
            batch.extend(parts);
        }
        Ok(entries_parts(batch).collect())
    }
}

fn storage_failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(Reason::StorageFailed, error.to_string())
}

#[tonic::async_trait]
impl Backup for BackupService {
    type ExportShardStream = BoxStream<'static, Result<v1::BackupPart, Status>>;

    async fn export_shard(
        &self,
        request: Request<v1::ExportShardRequest>,
    ) -> Result<Response<Self::ExportShardStream>, Status> {
        let backup = self.begin(request.into_inner()).await.map_err(|r| self.gateway.status(&r))?;
        let parts = futures::stream::unfold(Some(backup), |backup| async move {
            let mut backup = backup?;
            match backup.next().await {
                Ok(part) => part.map(|part| (Ok(part), Some(backup))),
                Err(refusal) => {
                    let status = backup.gateway.status(&refusal);
                    Some((Err(status), None))
                }
            }
        });
        Ok(Response::new(Box::pin(parts)))
    }

    async fn begin_restore(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<v1::BeginRestoreResponse>, Status> {
        self.gateway.respond(self.handle_begin_restore(request.into_inner()).await)
    }

    async fn restore_part(
        &self,
        request: Request<v1::RestorePartRequest>,
    ) -> Result<Response<v1::RestorePartResponse>, Status> {
        self.gateway.respond(self.handle_restore_part(request.into_inner()).await)
    }

    async fn end_restore(
        &self,
        request: Request<v1::EndRestoreRequest>,
    ) -> Result<Response<v1::EndRestoreResponse>, Status> {
        self.gateway.respond(self.handle_end_restore(request.into_inner()).await)
    }
}
