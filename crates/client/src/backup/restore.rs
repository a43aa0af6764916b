//! Restores namespaces from a backup, by sending the *parts* of each shard (header, content, trailer) to the cluster in
//! order.

use super::backup_client;
use super::error::RestoreError;
use super::format::{BackupItem, BackupReader, NamespaceSummary, hex};
use crate::client::Client;
use crate::error::CallError;
use bytes::Bytes;
use quorate_wire::v1::{self, backup_part::Part};
use std::collections::BTreeMap;
use tokio::io::AsyncRead;

/// A namespace that was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredNamespace {
    /// Name of the restored namespace.
    pub namespace: String,
    /// The namespace in the backup that it was restored from.
    pub source: NamespaceSummary,
}

/// A restore in progress.
struct RestoreJob<'a> {
    client: &'a Client,
    /// Random ID of this restore, sent with each of its requests.
    token: Bytes,
    /// Maps names in the backup to target names. Empty: restore all namespaces under their own names.
    names: &'a BTreeMap<String, String>,
    /// Namespaces whose restore has started, as (target name, name in the backup).
    started: Vec<(String, String)>,
    /// The target name, shard and next part number of the namespace being read. `None` if that namespace is skipped.
    current: Option<(String, u32, u64)>,
}

impl Client {
    /// Restores namespaces from a backup. `names` maps the namespaces to restore to their target names. If it is empty,
    /// all namespaces are restored under their own names. A target namespace must be empty or not exist. `progress` is
    /// called with the number of parts read so far.
    ///
    /// The namespaces are unavailable (`NAMESPACE_RESTORING`) until the entire backup has been read and their content
    /// hashes match. They are then opened one by one. If an error occurs earlier, they are deleted.
    ///
    /// # Errors
    /// [`RestoreError`]. If opening a namespace fails, the namespaces that were already opened remain.
    pub async fn restore<R: AsyncRead + Unpin>(
        &self,
        backup: &mut BackupReader<R>,
        names: &BTreeMap<String, String>,
        mut progress: impl FnMut(u64),
    ) -> Result<Vec<RestoredNamespace>, RestoreError> {
        let token = self.random_identity();
        let mut job = RestoreJob { client: self, token, names, started: Vec::new(), current: None };
        match job.send_all_parts(backup, &mut progress).await {
            Ok(namespaces) => job.open(namespaces).await,
            Err(error) => {
                job.abort().await;
                Err(error)
            }
        }
    }

    async fn begin_restore(&self, namespace: &str, shards: u32, token: &Bytes) -> Result<(), CallError> {
        let request =
            v1::BeginRestoreRequest { namespace: namespace.to_owned(), shards, token: token.clone() };
        let call = self.call(request, async |channel, r| backup_client(channel).begin_restore(r).await);
        call.await.result.map(drop)
    }

    async fn restore_part(&self, request: v1::RestorePartRequest) -> Result<Bytes, CallError> {
        let call = self.call(request, async |channel, r| backup_client(channel).restore_part(r).await);
        call.await.result.map(|response| response.content_hash)
    }

    async fn end_restore(&self, namespace: &str, token: &Bytes) -> Result<(), CallError> {
        let request = v1::EndRestoreRequest { namespace: namespace.to_owned(), token: token.clone() };
        self.call(request, async |channel, r| backup_client(channel).end_restore(r).await)
            .await
            .result
            .map(drop)
    }
}

impl RestoreJob<'_> {
    async fn send_all_parts<R: AsyncRead + Unpin>(
        &mut self,
        backup: &mut BackupReader<R>,
        progress: &mut impl FnMut(u64),
    ) -> Result<Vec<NamespaceSummary>, RestoreError> {
        let mut parts = 0;
        loop {
            match backup.next().await? {
                BackupItem::Namespace { namespace, shards } => self.begin(namespace, shards).await?,
                BackupItem::Part(part) => {
                    self.send_part(part).await?;
                    parts += 1;
                    progress(parts);
                }
                BackupItem::End(namespaces) => {
                    let is_in_backup = |name: &&String| namespaces.iter().any(|n| n.namespace == **name);
                    if let Some(missing) = self.names.keys().find(|name| !is_in_backup(name)) {
                        return Err(RestoreError::Missing(missing.clone()));
                    }
                    return Ok(namespaces);
                }
            }
        }
    }

    async fn begin(&mut self, namespace: String, shards: u32) -> Result<(), RestoreError> {
        let name = match self.names.get(&namespace) {
            Some(name) => name.clone(),
            None if self.names.is_empty() => namespace.clone(),
            None => {
                self.current = None;
                return Ok(());
            }
        };
        self.client.begin_restore(&name, shards, &self.token).await?;
        self.started.push((name.clone(), namespace));
        self.current = Some((name, 0, 0));
        Ok(())
    }

    async fn send_part(&mut self, part: v1::BackupPart) -> Result<(), RestoreError> {
        let Some((namespace, shard, number)) = self.current.as_mut() else { return Ok(()) };
        if let Some(Part::Header(head)) = &part.part {
            (*shard, *number) = (head.shard, 0);
        }
        let expected_hash = match &part.part {
            Some(Part::Trailer(end)) => Some(end.content_hash.clone()),
            _ => None,
        };
        let request = v1::RestorePartRequest {
            namespace: namespace.clone(),
            shard: *shard,
            token: self.token.clone(),
            part_number: *number,
            part: Some(part),
        };
        *number += 1;
        let restored_hash = self.client.restore_part(request).await?;
        match expected_hash.filter(|expected| *expected != restored_hash) {
            None => Ok(()),
            Some(expected) => Err(RestoreError::HashMismatch {
                namespace: namespace.clone(),
                shard: *shard,
                copied: hex(&expected),
                restored: hex(&restored_hash),
            }),
        }
    }

    /// Ends the restore of each namespace, which makes it available to clients.
    async fn open(self, namespaces: Vec<NamespaceSummary>) -> Result<Vec<RestoredNamespace>, RestoreError> {
        let mut restored = Vec::new();
        for (name, source_name) in &self.started {
            self.client.end_restore(name, &self.token).await?;
            let summary = namespaces.iter().find(|namespace| namespace.namespace == *source_name);
            restored.extend(
                summary.map(|summary| RestoredNamespace { namespace: name.clone(), source: summary.clone() }),
            );
        }
        Ok(restored)
    }

    /// Deletes the partially restored namespaces, best effort. A leftover namespace shows as restoring and can be
    /// deleted later.
    async fn abort(&self) {
        for (name, _) in &self.started {
            if let Err(error) = self.client.delete_namespace(name).await {
                tracing::warn!(namespace = name, %error, "cannot delete the partially restored namespace: delete it manually");
            }
        }
    }
}
