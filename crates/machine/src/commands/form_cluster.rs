//! Initializes a new cluster with its nodes and the `default` namespace.

use super::register_node::check_record;
use crate::op::NodeRecord;
use crate::op::applied::{Answer, Reply};
use crate::op_error::Invalid;
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use quorate_types::NamespaceName;
use std::collections::BTreeMap;

impl System {
    /// Succeeds without effect if the cluster has already been formed.
    pub(crate) fn form_cluster(&mut self, nodes: &[NodeRecord], ctx: &mut Context<'_>) -> Reply {
        if !self.nodes.is_empty() {
            return Ok(Answer::Done);
        }
        nodes.iter().try_for_each(check_record)?;
        let records: BTreeMap<_, _> = nodes.iter().map(|record| (record.node, record.clone())).collect();
        if records.is_empty() || records.len() != nodes.len() {
            return Err(Invalid::InitialNodes.into());
        }
        records.keys().for_each(|id| ctx.touch(RowKey::Node(*id)));
        self.nodes = records;
        if let Ok(default) = NamespaceName::parse(NamespaceName::DEFAULT) {
            self.create_namespace(&default, 1, ctx)?;
        }
        Ok(Answer::Done)
    }
}
