//! Tests of the record of definitions files.

use crate::common::Driver;
use quorate_machine::{Fingerprint, SystemOp};
use quorate_types::{GroupId, NodeId};

#[test]
fn each_change_of_the_file_counts_once() {
    let starts = [
        (1, 10, 10, "the first file"),
        (2, 10, 10, "the same file on another node"),
        (1, 20, 20, "the start of a rollout"),
        (2, 10, 20, "a restart before the rollout reaches the node"),
        (3, 10, 20, "a new node with an outdated file"),
        (2, 20, 20, "the rest of the rollout"),
        (1, 10, 10, "a return to the earlier file"),
        (2, 20, 10, "a restart before the return reaches the node"),
        (4, 30, 30, "a new node with a new file"),
    ];
    let mut driver = Driver::new(GroupId::SYSTEM);

    for (node, file, in_effect, case) in starts {
        let file = Fingerprint(file);
        driver
            .run_leader(SystemOp::RecordDefinitions { node: NodeId::new(node), file, entries: vec![file] })
            .0
            .unwrap();

        let machine = driver.reloaded();
        let applied = [10, 20, 30]
            .into_iter()
            .filter(|entry| machine.system().unwrap().definitions().contains(Fingerprint(*entry)));
        assert_eq!(Vec::from_iter(applied), [in_effect], "{case}");
    }
}
