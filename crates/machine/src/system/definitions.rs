//! Decides when a node imports its definitions file: once for each change, and never an older file over a newer one.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::rows::RowKey;
use quorate_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node can miss this many versions of the file, and still not bring one of them back.
const HISTORY_MAX: usize = 100;

/// The hash of a definitions file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

/// How the data directory of a node came to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStart {
    /// This process has formed the cluster.
    Founding,
    /// This process has joined an existing cluster with an empty disk.
    Joining,
    /// The data directory already belonged to the cluster.
    Restart,
}

/// A step in the life of a definitions file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefinitionsEvent {
    /// A node has read the file. A standby does not report its file.
    Read {
        /// The node whose settings name the file.
        node: NodeId,
        /// A joining node brings no change.
        start: NodeStart,
    },
    /// The import has failed for this reason.
    Refused(String),
    /// A node is about to make the first change of the import.
    ImportBegan,
    /// A node has imported the file. The text names the objects that differ from it, and is empty if none does.
    ImportEnded(String),
    /// Like `ImportEnded`, for the import of an operator. It counts if any node has the file.
    ImportedByHand(String),
}

/// The definitions files of the nodes, and which of them is in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionFiles {
    nodes: BTreeMap<NodeId, NodeFile>,
    /// The files that nodes have read or operators have imported, with the newest last.
    history: Vec<Fingerprint>,
    /// The newest change, until its import begins.
    pending: Option<Fingerprint>,
    last_import: Option<Import>,
    /// Why the last attempt to import the due file has failed.
    refusal: Option<String>,
    /// Whether the cluster was formed with a file, and has not imported one yet.
    awaits_first_import: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NodeFile {
    file: Fingerprint,
    /// Whether the node has had the file of the last import. Only then is an earlier file a rollback, and not a late rollout.
    is_up_to_date: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Import {
    file: Fingerprint,
    /// The text of [`DefinitionsEvent::ImportEnded`]. `None` until then.
    differences: Option<String>,
}

impl DefinitionFiles {
    /// Whether the cluster has recorded no file.
    pub fn is_empty(&self) -> bool {
        self.history.is_empty()
    }

    /// Whether the cluster is new, so that its founders are not ready before an import has succeeded.
    pub fn awaits_first_import(&self) -> bool {
        self.awaits_first_import
    }

    /// The file that a node has read last.
    pub fn file_of(&self, node: NodeId) -> Option<Fingerprint> {
        self.nodes.get(&node).map(|known| known.file)
    }

    /// Whether this file is the newest, and still needs an import.
    pub fn is_due(&self, file: Fingerprint) -> bool {
        let unfinished = self.last_import.as_ref().filter(|import| import.differences.is_none());

        self.pending.or(unfinished.map(|import| import.file)) == Some(file)
    }

    /// Why the file of a node is not in force. `None` also for a node that a rollout has not reached yet.
    pub fn problem_of(&self, node: NodeId) -> Option<&str> {
        if self.is_due(self.file_of(node)?) {
            return Some(self.refusal.as_deref().unwrap_or("its import has not finished"));
        }

        let newest = self.pending.or(self.last_imported());
        let is_abandoned = newest.is_none_or(|file| !self.has_node_with(file));
        is_abandoned.then_some("it may be older than the definitions of the cluster")
    }

    /// The objects that the last import has left different from the file, if that is the file of this node.
    pub fn differences_of(&self, node: NodeId) -> Option<&str> {
        let import = self.last_import.as_ref().filter(|import| Some(import.file) == self.file_of(node))?;

        import.differences.as_deref().filter(|text| !text.is_empty())
    }

    pub(crate) fn record(&mut self, file: Fingerprint, event: &DefinitionsEvent, ctx: &mut Context) -> Reply {
        match event {
            DefinitionsEvent::Read { node, start } => self.record_read(*node, file, *start),
            DefinitionsEvent::Refused(reason) if self.is_due(file) => self.refusal = Some(reason.clone()),
            DefinitionsEvent::ImportBegan if self.is_due(file) => self.record_import(file, None),
            DefinitionsEvent::ImportEnded(text) if self.is_due(file) => self.record_import(file, Some(text)),
            DefinitionsEvent::ImportedByHand(text) if self.has_node_with(file) => {
                self.record_import(file, Some(text));
            }
            DefinitionsEvent::ImportedByHand(_) => self.remember(file),
            // A newer file has overtaken this one.
            _ => return Ok(Answer::Done),
        }

        ctx.touch(RowKey::DefinitionFiles);
        Ok(Answer::Done)
    }

    /// The next machine with this node ID may have an older file, which must not count as a change.
    pub(crate) fn forget_node(&mut self, node: NodeId, ctx: &mut Context) {
        if self.nodes.remove(&node).is_some() {
            self.drop_abandoned_change();
            ctx.touch(RowKey::DefinitionFiles);
        }
    }

    fn record_read(&mut self, node: NodeId, file: Fingerprint, start: NodeStart) {
        self.awaits_first_import |= start == NodeStart::Founding && self.last_import.is_none();

        if start != NodeStart::Joining && self.is_change(node, file) && !self.is_due(file) {
            self.pending = Some(file);
            self.refusal = None;
        }

        let was_up_to_date = self.nodes.get(&node).is_some_and(|known| known.is_up_to_date);
        let is_up_to_date = was_up_to_date || self.last_imported() == Some(file);
        self.nodes.insert(node, NodeFile { file, is_up_to_date });
        self.drop_abandoned_change();
        self.remember(file);
    }

    fn remember(&mut self, file: Fingerprint) {
        self.history.retain(|known| *known != file);
        self.history.push(file);
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
    }

    fn is_change(&self, node: NodeId, file: Fingerprint) -> bool {
        if self.file_of(node) == Some(file) || self.last_imported() == Some(file) {
            return false;
        }
        if self.last_import.is_none() || self.awaits_first_import {
            return true;
        }

        // A node without a record, such as a promoted standby, cannot tell how old its file is.
        self.nodes.get(&node).is_some_and(|known| known.is_up_to_date || !self.history.contains(&file))
    }

    fn record_import(&mut self, file: Fingerprint, differences: Option<&String>) {
        self.awaits_first_import &= differences.is_none();
        self.last_import = Some(Import { file, differences: differences.cloned() });
        self.pending = None;
        self.refusal = None;

        for known in self.nodes.values_mut() {
            known.is_up_to_date = known.file == file;
        }
    }

    /// A refused file has changed nothing, so its rollback needs no import.
    fn drop_abandoned_change(&mut self) {
        if self.pending.is_some_and(|file| !self.has_node_with(file)) {
            self.pending = None;
            self.refusal = None;
        }
    }

    fn last_imported(&self) -> Option<Fingerprint> {
        self.last_import.as_ref().map(|import| import.file)
    }

    fn has_node_with(&self, file: Fingerprint) -> bool {
        self.nodes.values().any(|known| known.file == file)
    }
}

#[cfg(test)]
impl DefinitionFiles {
    /// A value that uses every field, for the golden encodings.
    pub(crate) fn example(node: NodeId) -> Self {
        Self {
            nodes: [(node, NodeFile { file: Fingerprint(7), is_up_to_date: true })].into(),
            history: vec![Fingerprint(1 << 60), Fingerprint(7)],
            pending: Some(Fingerprint(7)),
            last_import: Some(Import { file: Fingerprint(1 << 60), differences: Some("a queue".to_owned()) }),
            refusal: Some("a mistake".to_owned()),
            awaits_first_import: false,
        }
    }
}
