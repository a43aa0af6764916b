//! Restores virtual hosts from a backup, by sending the parts of each (header, content, trailer) to the cluster in order.

use super::error::RestoreError;
use super::format::{BackupItem, BackupReader, VhostSummary, hex};
use crate::client::Client;
use crate::error::CallError;
use bytes::Bytes;
use quorate_wire::v1::{self, backup_part::Part};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use tokio::io::AsyncRead;

/// A virtual host that was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RestoredVhost {
    /// Name of the restored virtual host.
    pub vhost: String,
    /// The virtual host in the backup that it was restored from.
    pub source: VhostSummary,
}

/// A restore in progress.
struct RestoreJob<'a> {
    client: &'a Client,
    /// Random ID of this restore, sent with each of its requests.
    token: Bytes,
    /// Maps names in the backup to target names. Empty: restore all virtual hosts under their own names.
    names: &'a BTreeMap<String, String>,
    /// Virtual hosts whose restore has started, as (target name, name in the backup).
    started: Vec<(String, String)>,
    /// The empty virtual hosts that the restore has replaced.
    replaced: BTreeSet<String>,
    /// The target name and next part number of the virtual host being read. `None` if that virtual host is skipped.
    current: Option<(String, u64)>,
}

impl Client {
    /// Checks that a restore could create or replace a virtual host now. Changes nothing.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_EMPTY`, `VHOST_PROTECTED`, or no answer.
    pub async fn check_restore_target(&self, vhost: &str) -> Result<(), CallError> {
        let request =
            v1::BeginRestoreRequest { vhost: vhost.to_owned(), dry_run: true, ..Default::default() };
        self.call(request, async |node, r| node.backup().begin_restore(r).await).await.map(drop)
    }

    /// Restores virtual hosts from a backup. `names` maps the virtual hosts to restore to their target names. If it is empty,
    /// all virtual hosts are restored under their own names. A target virtual host must be empty or not exist. `progress` is
    /// called with the number of parts read so far.
    ///
    /// The virtual hosts are unavailable (`VHOST_RESTORING`) until the entire backup has been read and their content
    /// hashes match. They are then opened to clients one by one. If an error occurs before opening starts, the
    /// client tries to delete them, and to create the empty virtual hosts again that they have replaced.
    ///
    /// # Errors
    /// [`RestoreError`]. If opening a virtual host fails, nothing is deleted: the virtual hosts that were already opened are
    /// usable, and the others stay unavailable.
    pub async fn restore<R: AsyncRead + Unpin>(
        &self,
        backup: &mut BackupReader<R>,
        names: &BTreeMap<String, String>,
        progress: impl FnMut(u64),
    ) -> Result<Vec<RestoredVhost>, RestoreError> {
        let token = self.random_identity();
        let mut job = RestoreJob {
            client: self,
            token,
            names,
            started: Vec::new(),
            replaced: BTreeSet::new(),
            current: None,
        };
        match job.send_all_parts(backup, progress).await {
            Ok(vhosts) => job.open(vhosts).await,
            Err(error) => {
                job.abort().await;
                Err(error)
            }
        }
    }
}

impl RestoreJob<'_> {
    async fn send_all_parts<R: AsyncRead + Unpin>(
        &mut self,
        backup: &mut BackupReader<R>,
        mut progress: impl FnMut(u64),
    ) -> Result<Vec<VhostSummary>, RestoreError> {
        let mut parts = 0;
        let mut current = String::new();

        loop {
            match backup.next().await? {
                BackupItem::Vhost { vhost } => current = vhost,
                BackupItem::Part(part) => {
                    if let Some(Part::Header(header)) = &part.part {
                        self.begin(std::mem::take(&mut current), header.machine_version).await?;
                    }
                    self.send_part(part).await?;
                    parts += 1;
                    progress(parts);
                }
                BackupItem::End(vhosts) => {
                    let is_in_backup = |name: &&String| vhosts.iter().any(|n| n.vhost == **name);
                    if let Some(missing) = self.names.keys().find(|name| !is_in_backup(name)) {
                        return Err(RestoreError::Missing(missing.clone()));
                    }
                    return Ok(vhosts);
                }
            }
        }
    }

    async fn begin(&mut self, vhost: String, machine_version: u32) -> Result<(), RestoreError> {
        self.current = None;
        let name = if self.names.is_empty() { Some(&vhost) } else { self.names.get(&vhost) };
        let Some(name) = name.cloned() else { return Ok(()) };

        let request = v1::DescribeVhostRequest { vhost: name.clone() };
        let exists =
            match self.client.call(request, async |node, r| node.admin().describe_vhost(r).await).await {
                Ok(_) => true,
                Err(CallError::Refused(_)) => false,
                Err(error) => return Err(error.into()),
            };

        let request = v1::BeginRestoreRequest {
            vhost: name.clone(),
            token: self.token.clone(),
            dry_run: false,
            machine_version,
        };
        self.client.call(request, async |node, r| node.backup().begin_restore(r).await).await?;

        if exists {
            self.replaced.insert(name.clone());
        }
        self.started.push((name.clone(), vhost));
        self.current = Some((name, 0));
        Ok(())
    }

    async fn send_part(&mut self, part: v1::BackupPart) -> Result<(), RestoreError> {
        let Some((vhost, number)) = self.current.as_mut() else { return Ok(()) };
        let expected_hash = match &part.part {
            Some(Part::Trailer(end)) => Some(end.content_hash.clone()),
            _ => None,
        };
        let request = v1::RestorePartRequest {
            vhost: vhost.clone(),
            token: self.token.clone(),
            part_number: *number,
            part: Some(part),
        };
        *number += 1;
        let response = self.client.call(request, async |node, r| node.backup().restore_part(r).await).await?;
        match expected_hash.filter(|expected| *expected != response.content_hash) {
            None => Ok(()),
            Some(expected) => Err(RestoreError::HashMismatch {
                vhost: vhost.clone(),
                copied: hex(&expected),
                restored: hex(&response.content_hash),
            }),
        }
    }

    /// Ends the restore of each virtual host, which makes it available to clients.
    async fn open(self, vhosts: Vec<VhostSummary>) -> Result<Vec<RestoredVhost>, RestoreError> {
        let mut restored = Vec::new();
        for (vhost, source_name) in self.started {
            let request = v1::EndRestoreRequest { vhost: vhost.clone(), token: self.token.clone() };
            self.client.call(request, async |node, r| node.backup().end_restore(r).await).await?;
            let source = vhosts.iter().find(|source| source.vhost == source_name).cloned();
            restored.extend(source.map(|source| RestoredVhost { vhost, source }));
        }
        Ok(restored)
    }

    /// Deletes the partially restored virtual hosts, best effort. A leftover virtual host shows as restoring and can be
    /// deleted later.
    async fn abort(&self) {
        for (name, _) in &self.started {
            if let Err(error) = self.client.delete_vhost(name).await {
                tracing::warn!(vhost = name, %error, "cannot delete the partially restored virtual host: delete it manually");
            } else if self.replaced.contains(name)
                && let Err(error) = self.client.create_vhost(name).await
            {
                tracing::warn!(vhost = name, %error, "cannot create the replaced virtual host again: create it manually");
            }
        }
    }
}
