//! Derives the problems of the nodes' definitions files.

use super::problems::problem;
use quorate_wire::v1::{Node, Problem, Severity};
use std::collections::BTreeMap;

/// Nodes with the same file share one problem.
pub(super) fn definitions_problems(nodes: &[Node]) -> Vec<Problem> {
    let mut problems = Vec::new();

    for (reason, nodes) in nodes_by_text(nodes, |node| &node.definitions_error) {
        let text = format!("the definitions file of node(s) {nodes} is not applied: {reason}");
        let advice = "correct the file or remove the cause, and restart such a node. To apply the file as it is, run `quorate definitions import` with it";
        problems.push(problem(Severity::Warning, "DEFINITIONS_NOT_APPLIED", text, advice));
    }
    for (objects, nodes) in nodes_by_text(nodes, |node| &node.definitions_differences) {
        let text = format!("the import of the definitions file of node(s) {nodes} has skipped {objects}");
        let advice = "change the file to match the cluster. Or remove the cause, and run `quorate definitions import` with the file";
        problems.push(problem(Severity::Notice, "DEFINITIONS_DIFFER", text, advice));
    }
    problems
}

/// Each text that is not empty, with the IDs of the nodes that report it.
fn nodes_by_text(nodes: &[Node], text_of: fn(&Node) -> &String) -> BTreeMap<&String, String> {
    let mut ids: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| !text_of(node).is_empty()) {
        ids.entry(text_of(node)).or_default().push(node.id.to_string());
    }

    ids.into_iter().map(|(text, ids)| (text, ids.join(", "))).collect()
}
