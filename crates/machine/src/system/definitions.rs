//! Remembers the nodes' definitions files, so that each change of a file is applied once.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::rows::RowKey;
use quorate_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A standby can run through many versions of the file before it first reads its own.
const HISTORY_MAX: usize = 1_000;

/// The hash of a definitions file, or of one entry of its lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

/// The files with which nodes have started, and the outcome of each entry of the newest one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedDefinitions {
    pub(super) files: KnownFiles,
    /// By [`Fingerprint::page`]. No page is empty.
    pub(super) entries: BTreeMap<u8, BTreeSet<Fingerprint>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownFiles {
    pub(crate) by_node: BTreeMap<NodeId, Fingerprint>,
    /// The files that were changes, with the newest last.
    pub(crate) history: Vec<Fingerprint>,
}

impl AppliedDefinitions {
    /// Whether no file has been applied yet.
    pub fn is_empty(&self) -> bool {
        self.files.history.is_empty()
    }

    /// Whether a node that starts with this file brings a change. During a rollout, the nodes have different files.
    pub fn is_change(&self, node: NodeId, file: Fingerprint) -> bool {
        match self.files.by_node.get(&node).copied() {
            Some(previous) => file != previous && !self.is_newest(file),
            None => !self.files.history.contains(&file),
        }
    }

    /// Whether this file has brought the last change.
    pub fn is_newest(&self, file: Fingerprint) -> bool {
        self.files.history.last() == Some(&file)
    }

    /// Whether a node has recorded this fingerprint for an entry of the newest file.
    pub fn contains(&self, entry: Fingerprint) -> bool {
        self.entries.get(&entry.page()).is_some_and(|page| page.contains(&entry))
    }

    pub(crate) fn record(
        &mut self,
        node: NodeId,
        file: Fingerprint,
        entries: &[Fingerprint],
        ctx: &mut Context,
    ) -> Reply {
        if self.is_change(node, file) {
            let history = &mut self.files.history;
            history.push(file);
            history.drain(..history.len().saturating_sub(HISTORY_MAX));

            self.keys().for_each(|key| ctx.touch(key));
            self.entries.clear();
        }
        if self.is_newest(file) {
            for entry in entries {
                self.entries.entry(entry.page()).or_default().insert(*entry);
            }
        }

        self.files.by_node.insert(node, file);
        self.keys().for_each(|key| ctx.touch(key));
        Ok(Answer::Done)
    }

    /// The next machine with this node ID may have an older file, which must not count as a change.
    pub(crate) fn forget_node(&mut self, node: NodeId, ctx: &mut Context) {
        if self.files.by_node.remove(&node).is_some() {
            ctx.touch(RowKey::DefinitionFiles);
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = RowKey> {
        let files = (!self.is_empty()).then_some(RowKey::DefinitionFiles);

        files.into_iter().chain(self.entries.keys().copied().map(RowKey::DefinitionEntries))
    }
}

impl Fingerprint {
    /// With 256 pages, the entries of the largest file fit into rows of a few kilobytes.
    fn page(self) -> u8 {
        self.0.to_le_bytes()[0]
    }
}
