//! Tests of the rules by which nodes import their definitions files.

use crate::common::{Driver, node_record};
use quorate_machine::DefinitionsEvent::{ImportBegan, ImportEnded, ImportedByHand, Read, Refused};
use quorate_machine::NodeStart::{Founding, Joining, Restart};
use quorate_machine::{DefinitionFiles, DefinitionsEvent, Fingerprint, NodeStart, SystemOp};
use quorate_types::NodeId;

const FIRST: Fingerprint = Fingerprint(10);
const SECOND: Fingerprint = Fingerprint(20);
const THIRD: Fingerprint = Fingerprint(30);
const MISTAKE: Fingerprint = Fingerprint(40);

#[test]
fn each_change_of_the_file_is_imported_once() {
    let mut cluster = Cluster::with_first_file();

    for (node, file, imports, case) in [
        (1, FIRST, false, "a restart"),
        (1, SECOND, true, "the start of a rollout"),
        (2, FIRST, false, "a restart before the rollout reaches the node"),
        (2, SECOND, false, "the rest of the rollout"),
        (1, FIRST, true, "a rollback"),
        (2, SECOND, false, "a restart before the rollback reaches the node"),
        (3, SECOND, true, "the same rollout again"),
        (1, THIRD, true, "a new file on a node that has missed a rollout"),
    ] {
        assert_eq!(cluster.restart(node, file), imports, "{case}");
        assert_eq!(cluster.problems(), [], "{case}");
    }
}

#[test]
fn late_node_brings_back_no_older_file() {
    let mut cluster = Cluster::with_first_file();
    cluster.restart(1, SECOND);
    cluster.restart(1, THIRD);

    assert!(!cluster.restart(2, SECOND), "a file that the node has missed");

    cluster.refuse(3, MISTAKE);
    assert!(!cluster.restart(3, FIRST), "the node's own file after a mistake");
    assert_eq!(cluster.problems(), []);
}

#[test]
fn late_node_brings_back_no_file_that_was_imported_by_hand() {
    let mut cluster = Cluster::with_first_file();
    cluster.record(SECOND, ImportedByHand(String::new()));
    cluster.restart(1, THIRD);

    assert!(!cluster.restart(3, SECOND));
}

#[test]
fn replaced_node_imports_only_its_next_change() {
    let mut cluster = Cluster::with_first_file();
    cluster.replace_disk(3);

    assert!(!cluster.read(3, SECOND, Joining));
    assert!(!cluster.restart(3, SECOND));
    assert!(cluster.restart(3, THIRD));
}

#[test]
fn node_without_a_record_only_reports_its_file() {
    let mut cluster = Cluster::with_first_file();
    (1..=3).for_each(|node| cluster.replace_disk(node));

    assert!(!cluster.restart(1, SECOND));
    assert_eq!(cluster.problems(), [(1, "it may be older than the definitions of the cluster".to_owned())]);

    cluster.record(SECOND, ImportedByHand(String::new()));
    assert_eq!(cluster.problems(), []);
}

#[test]
fn refused_file_is_due_until_another_one_arrives() {
    let mut cluster = Cluster::with_first_file();
    cluster.refuse(1, SECOND);
    cluster.refuse(2, SECOND);

    assert_eq!(cluster.problems(), [(1, "a mistake".to_owned()), (2, "a mistake".to_owned())]);
    assert!(cluster.read(1, SECOND, Restart));

    assert!(cluster.restart(3, THIRD));
    assert!(!cluster.restart(1, SECOND));
    assert_eq!(cluster.problems(), []);
}

#[test]
fn rollback_of_a_refused_file_imports_nothing() {
    let mut cluster = Cluster::with_first_file();
    cluster.refuse(1, SECOND);

    assert!(!cluster.restart(1, FIRST));
    assert_eq!(cluster.problems(), []);
}

#[test]
fn interrupted_import_is_repeated_or_rolled_back() {
    for (node, file) in [(1, SECOND), (2, SECOND), (1, FIRST)] {
        let mut cluster = Cluster::with_first_file();
        cluster.read(1, SECOND, Restart);
        cluster.record(SECOND, ImportBegan);

        assert_eq!(cluster.problems(), [(1, "its import has not finished".to_owned())]);
        assert!(cluster.restart(node, file));
        assert_eq!(cluster.problems(), []);
    }
}

#[test]
fn overtaken_import_does_not_count() {
    let mut cluster = Cluster::with_first_file();
    cluster.read(1, SECOND, Restart);
    cluster.record(SECOND, ImportBegan);
    cluster.read(2, THIRD, Restart);

    assert!(!cluster.files().is_due(SECOND));
    cluster.record(SECOND, ImportEnded(String::new()));
    assert!(cluster.files().is_due(THIRD));
}

#[test]
fn import_by_hand_counts_only_for_the_file_of_a_node() {
    let mut cluster = Cluster::with_first_file();
    cluster.refuse(1, SECOND);

    cluster.record(THIRD, ImportedByHand(String::new()));
    assert!(cluster.files().is_due(SECOND));

    cluster.record(SECOND, ImportedByHand("a queue".to_owned()));
    assert_eq!(cluster.problems(), []);
    assert_eq!(cluster.files().differences_of(NodeId::new(1)), Some("a queue"));
    assert!(cluster.restart(1, FIRST), "a rollback");
}

#[test]
fn only_a_new_cluster_awaits_its_first_import() {
    for (start, awaits) in [(Founding, true), (Restart, false)] {
        let mut cluster = Cluster(Driver::formed_cluster(3));
        assert!(cluster.read(1, MISTAKE, start));
        assert!(cluster.read(1, MISTAKE, Restart));
        assert_eq!(cluster.files().awaits_first_import(), awaits);

        assert!(cluster.restart(2, FIRST));
        assert!(!cluster.files().awaits_first_import());
    }
}

struct Cluster(Driver);

impl Cluster {
    fn with_first_file() -> Self {
        let mut cluster = Self(Driver::formed_cluster(3));

        assert!((1..=3).all(|node| cluster.read(node, FIRST, Founding)));
        cluster.record(FIRST, ImportEnded(String::new()));
        cluster
    }

    /// Returns whether the node imports the file.
    fn restart(&mut self, node: u64, file: Fingerprint) -> bool {
        let is_due = self.read(node, file, Restart);
        if is_due {
            self.record(file, ImportBegan);
            self.record(file, ImportEnded(String::new()));
        }
        is_due
    }

    fn refuse(&mut self, node: u64, file: Fingerprint) {
        assert!(self.read(node, file, Restart));
        self.record(file, Refused("a mistake".to_owned()));
    }

    /// Returns whether the file is due.
    fn read(&mut self, node: u64, file: Fingerprint, start: NodeStart) -> bool {
        self.record(file, Read { node: NodeId::new(node), start });
        self.files().is_due(file)
    }

    fn replace_disk(&mut self, node: u64) {
        self.0.run_leader(SystemOp::RegisterNode { node: node_record(node, 100 + node) }).0.unwrap();
    }

    fn record(&mut self, file: Fingerprint, event: DefinitionsEvent) {
        self.0.run_leader(SystemOp::RecordDefinitions { file, event }).0.unwrap();
    }

    fn problems(&self) -> Vec<(u64, String)> {
        let files = self.files();

        (1..=3).filter_map(|node| Some((node, files.problem_of(NodeId::new(node))?.to_owned()))).collect()
    }

    fn files(&self) -> DefinitionFiles {
        self.0.reloaded().system().unwrap().definitions().clone()
    }
}
