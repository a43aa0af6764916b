//! Streams the shards of a virtual host into a backup. A node sends a shard as a sequence of parts, from a
//! header to a trailer. A shard without its trailer is incomplete.

use super::error::{BackupError, FormatError};
use super::format::BackupWriter;
use crate::client::Client;
use crate::error::CallError;
use crate::nodes::{answer_within, unavailable};
use quorate_types::{Reason, Refusal, Shards};
use quorate_wire::v1;
use quorate_wire::v1::backup_part::Part;
use tokio::io::AsyncWrite;
use tonic::Streaming;

/// Selects how current a backup must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackupSource {
    /// Include everything that was confirmed before the backup started. Requires a majority of the shard's nodes.
    #[default]
    Majority,
    /// Back up one replica's current state, even without a majority. The newest changes may be missing.
    Replica,
}

impl Client {
    /// Writes a backup of a virtual host while it keeps serving clients. Each shard is captured at a single point in time.
    /// `progress` is called with the number of bytes written so far.
    ///
    /// # Errors
    /// [`BackupError`]. The partial backup is then unusable.
    pub async fn back_up<W: AsyncWrite + Unpin>(
        &self,
        vhost: &str,
        source: BackupSource,
        backup: &mut BackupWriter<W>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), BackupError> {
        let client = self.vhost(vhost);
        let shards = match source {
            BackupSource::Majority => client.shards().await?,
            BackupSource::Replica => self.shards_in_status(vhost).await?,
        };
        backup.vhost(vhost, shards.count()).await?;
        for shard in shards.numbers() {
            let interrupted = |last| BackupError::Interrupted { vhost: vhost.to_owned(), shard, last };
            let mut parts = client.export_shard(shard, source).await?;
            let mut is_complete = false;
            loop {
                let (limit, timed_out) = (self.options.call_timeout, "timed out waiting for the next part");
                let next = answer_within(limit, parts.message(), timed_out).await;
                let Some(part) = next.map_err(interrupted)? else { break };
                backup.part(&part).await?;
                progress(backup.bytes());
                is_complete = matches!(part.part, Some(Part::Trailer(_)));
            }
            if !is_complete {
                return Err(interrupted(unavailable("the stream ended before its last part")));
            }
        }
        Ok(())
    }

    /// Counts a virtual host's shards from the cluster status, which a node can provide without a majority.
    async fn shards_in_status(&self, vhost: &str) -> Result<Shards, CallError> {
        let status = self.status().await?;
        let count = status.groups.iter().filter(|group| group.vhost == vhost).count();
        Shards::new(u32::try_from(count).unwrap_or(u32::MAX)).map_err(|_| {
            let text = format!("virtual host {vhost} does not exist on this node");
            CallError::Refused(Refusal::new(Reason::VhostNotFound, text))
        })
    }

    /// Opens the backup stream of a shard on the first node that can provide it.
    async fn export_shard(
        &self,
        shard: u32,
        source: BackupSource,
    ) -> Result<Streaming<v1::BackupPart>, CallError> {
        let from_replica = source == BackupSource::Replica;
        let request = v1::ExportShardRequest { vhost: self.vhost_name(), shard, from_replica };
        // A large shard can be slow to produce its first part, so one attempt may use the whole call timeout.
        let client = self.with_timeout(self.options.call_timeout);
        client.call(request, async |node, r| node.backup().export_shard(r).await).await
    }
}

impl From<FormatError> for std::io::Error {
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Io(error) => error,
            other => Self::other(other),
        }
    }
}
