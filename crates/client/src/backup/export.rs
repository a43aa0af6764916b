//! Streams a virtual host into a backup. A node sends it as a sequence of parts, from a header to a trailer. A virtual
//! host without its trailer is incomplete.

use super::error::{BackupError, FormatError};
use super::format::BackupWriter;
use crate::client::Client;
use crate::error::CallError;
use crate::nodes::{answer_within, unavailable};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use quorate_wire::v1::backup_part::Part;
use tokio::io::AsyncWrite;
use tonic::Streaming;

/// Selects how current a backup must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackupSource {
    /// Include everything that was confirmed before the backup started. Requires a majority of the virtual host's nodes.
    #[default]
    Majority,
    /// Back up one replica's current state, even without a majority. The newest changes may be missing.
    Replica,
}

impl Client {
    /// Writes a backup of a virtual host while it keeps serving clients. It is captured at a single point in time.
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
        if source == BackupSource::Replica {
            self.check_vhost_in_status(vhost).await?;
        }
        let mut parts = self.export_vhost(vhost, source).await?;
        backup.vhost(vhost).await?;

        let interrupted = |last| BackupError::Interrupted { vhost: vhost.to_owned(), last };
        let mut is_complete = false;
        loop {
            let timed_out = "timed out waiting for the next part";
            let next = answer_within(self.options.call_timeout, parts.message(), timed_out).await;
            let Some(part) = next.map_err(interrupted)? else { break };

            backup.part(&part).await?;
            progress(backup.bytes());
            is_complete = matches!(part.part, Some(Part::Trailer(_)));
        }

        if !is_complete {
            return Err(interrupted(unavailable("the stream ended before its last part")));
        }
        Ok(())
    }

    /// Checks that a virtual host exists, using the cluster status, which a node can provide without a majority.
    async fn check_vhost_in_status(&self, vhost: &str) -> Result<(), CallError> {
        if self.serving_status().await?.groups.iter().any(|group| group.vhost == vhost) {
            return Ok(());
        }

        let text = format!("virtual host {vhost} does not exist on this node");
        Err(Refusal::new(Reason::VhostNotFound, text).into())
    }

    /// Opens the backup stream of a virtual host on the first node that can provide it.
    async fn export_vhost(
        &self,
        vhost: &str,
        source: BackupSource,
    ) -> Result<Streaming<v1::BackupPart>, CallError> {
        let from_replica = source == BackupSource::Replica;
        let request = v1::ExportVhostRequest { vhost: vhost.to_owned(), from_replica };
        // A large virtual host can be slow to produce its first part, so one attempt may use the whole call timeout.
        let client = self.with_timeout(self.options.call_timeout);
        client.call(request, async |node, r| node.backup().export_vhost(r).await).await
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
