//! Restores virtual hosts from a backup, by sending the parts of each (header, content, trailer) to the cluster in order.

use super::error::RestoreError;
use super::format::{BackupItem, BackupReader, VhostSummary};
use crate::client::Client;
use crate::error::CallError;
use bytes::Bytes;
use quorate_wire::v1::{self, backup_part::Part};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use tokio::io::AsyncRead;
use xxhash_rust::xxh3::xxh3_128;

/// A virtual host that was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RestoredVhost {
    /// Name of the restored virtual host.
    pub vhost: String,
    /// The virtual host in the backup that it was restored from.
    pub source: VhostSummary,
}

/// A restore whose virtual hosts are complete, but not yet open to clients.
#[must_use = "the virtual hosts stay closed until they are opened"]
pub struct LoadedRestore<'a> {
    client: &'a Client,
    token: Bytes,
    vhosts: Vec<RestoredVhost>,
    /// Number of virtual hosts at the start of `vhosts` that an interrupted run has already opened.
    kept: usize,
}

/// A restore in progress.
struct RestoreJob<'a> {
    client: &'a Client,
    /// Identifies the restore in each of its requests. Empty until the first virtual host begins.
    token: Bytes,
    /// Maps names in the backup to target names. Empty: restore all virtual hosts under their own names.
    names: &'a BTreeMap<String, String>,
    /// Virtual hosts whose restore has started, as (target name, name in the backup).
    started: Vec<(String, String)>,
    /// See [`LoadedRestore::kept`].
    kept: usize,
    /// The virtual hosts that were open before the restore.
    existing: BTreeSet<String>,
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
    /// usable, and the others stay unavailable until the call is repeated.
    pub async fn restore<R: AsyncRead + Unpin>(
        &self,
        backup: &mut BackupReader<R>,
        names: &BTreeMap<String, String>,
        progress: impl FnMut(u64),
    ) -> Result<Vec<RestoredVhost>, RestoreError> {
        self.load_restore(backup, names, progress).await?.open().await
    }

    /// The part of [`Self::restore`] before the virtual hosts are opened. An interruption until then can be repeated.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub async fn load_restore<R: AsyncRead + Unpin>(
        &self,
        backup: &mut BackupReader<R>,
        names: &BTreeMap<String, String>,
        progress: impl FnMut(u64),
    ) -> Result<LoadedRestore<'_>, RestoreError> {
        let open = self.vhosts().await?.into_iter().filter(|vhost| !vhost.restoring);
        let mut job = RestoreJob {
            client: self,
            token: Bytes::new(),
            names,
            started: Vec::new(),
            kept: 0,
            existing: open.map(|vhost| vhost.name).collect(),
            current: None,
        };

        let sources = match job.send_all_parts(backup, progress).await {
            Ok(sources) => sources,
            Err(error) => {
                job.abort().await;
                return Err(error);
            }
        };

        let vhosts = job.started.into_iter().filter_map(|(vhost, name)| {
            let source = sources.iter().find(|source| source.vhost == name)?.clone();
            Some(RestoredVhost { vhost, source })
        });
        Ok(LoadedRestore { client: self, token: job.token, vhosts: vhosts.collect(), kept: job.kept })
    }
}

impl LoadedRestore<'_> {
    /// The virtual hosts, in the order of the backup.
    #[must_use]
    pub fn vhosts(&self) -> &[RestoredVhost] {
        &self.vhosts
    }

    /// Makes the virtual hosts available to clients, one by one.
    ///
    /// # Errors
    /// As [`Client::restore`].
    pub async fn open(self) -> Result<Vec<RestoredVhost>, RestoreError> {
        for RestoredVhost { vhost, .. } in self.vhosts.iter().skip(self.kept) {
            let request = v1::EndRestoreRequest { vhost: vhost.clone(), token: self.token.clone() };
            self.client.call(request, async |node, r| node.backup().end_restore(r).await).await?;
        }
        Ok(self.vhosts)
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
                        if self.token.is_empty() {
                            self.token = self.derive_token(backup, header);
                        }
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

    /// A repetition gets the same token, so the nodes recognise the work that is done.
    fn derive_token<R: AsyncRead + Unpin>(
        &self,
        backup: &BackupReader<R>,
        first: &v1::BackupHeader,
    ) -> Bytes {
        let identity = json!([backup.cluster(), backup.created_ms(), first.term, first.index, self.names]);

        xxh3_128(identity.to_string().as_bytes()).to_le_bytes().to_vec().into()
    }

    async fn begin(&mut self, vhost: String, machine_version: u32) -> Result<(), RestoreError> {
        self.current = None;
        let name = if self.names.is_empty() { Some(&vhost) } else { self.names.get(&vhost) };
        let Some(name) = name.cloned() else { return Ok(()) };

        let request = v1::BeginRestoreRequest {
            vhost: name.clone(),
            token: self.token.clone(),
            dry_run: false,
            machine_version,
            // An interrupted run has opened the virtual hosts in this order. A later one is from a restore that has ended.
            keep_if_opened: self.kept == self.started.len(),
        };
        let begun = self.client.call(request, async |node, r| node.backup().begin_restore(r).await).await?;

        self.started.push((name.clone(), vhost));
        if begun.is_kept {
            self.kept += 1;
        } else {
            self.current = Some((name, 0));
        }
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
                copied: hex::encode(&expected),
                restored: hex::encode(&response.content_hash),
            }),
        }
    }

    /// Deletes the partially restored virtual hosts, best effort. The status reports any leftover.
    async fn abort(&self) {
        for (name, _) in self.started.iter().skip(self.kept) {
            let request = v1::DeleteVhostRequest {
                vhost: name.clone(),
                restore_token: self.token.clone(),
                ..Default::default()
            };

            if let Err(error) = self.client.request_vhost_deletion(request).await {
                tracing::warn!(vhost = name, %error, "cannot delete the partially restored virtual host");
            } else if self.existing.contains(name)
                && let Err(error) = self.client.create_vhost(name).await
            {
                tracing::warn!(vhost = name, %error, "cannot create the replaced virtual host again: create it manually");
            }
        }
    }
}
