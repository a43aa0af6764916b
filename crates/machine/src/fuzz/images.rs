//! Fuzz targets for complete sets of rows, as found in a snapshot or in a backup that may have been written by hand.

use super::rows::{any_key, any_value};
use super::seeds::{self, Driver, GROUP};
use crate::{EncodedRow, Machine, Op, Origin, Restore, RestoreEntry, RestoreStep, VhostBackup, VhostOp};
use bytes::Bytes;
use quorate_fuzz::{InputStats, Source, run};
use quorate_types::{GroupId, LogId};
use std::sync::LazyLock;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Damages a set of rows by changing, removing or adding some.
fn damage(source: &mut Source<'_>, rows: &mut Rows) {
    for _ in 0..=source.below(3) {
        let at = source.below(rows.len());
        let choice = source.byte() % 6;
        match (choice, rows.get_mut(at)) {
            // Raw damage often makes a value undecodable. Case 2 gets past the decoder with another well-formed value.
            (0 | 1, Some((_, value))) => source.damage(value),
            (2, Some((key, value))) => {
                let key = crate::rows::RowKey::decode(key);
                if let Some(Ok(other)) = key.map(|key| any_value(key, source)) {
                    *value = other;
                }
            }
            (3, Some(_)) => drop(rows.remove(at)),
            _ => {
                let Some(key) = any_key(source) else { return };
                if let Ok(value) = any_value(key, source) {
                    rows.push((key.encode(), value));
                }
            }
        }
    }
}

fn load(group: GroupId, mut rows: Rows, source: &mut Source<'_>, seen: &InputStats) {
    seen.count_valid();
    damage(source, &mut rows);
    let loaded = Machine::load(group, rows);
    seen.count_damaged(loaded.is_ok());
    if let Ok(machine) = loaded {
        let image = machine.image();
        let again = Machine::load(group, image.clone()).map(|machine| machine.image());
        assert_eq!(again, Ok(image), "the image of a loaded state must load unchanged");
    }
}

#[test]
fn fuzz_image() {
    let vhost = seeds::vhost().machine.image();
    let system = seeds::system().machine.image();
    assert!(vhost.len() > 20 && system.len() > 8, "{} and {} rows", vhost.len(), system.len());
    run!(|source, seen| {
        if source.boolean() {
            load(GROUP, vhost.clone(), source, seen)
        } else {
            load(GroupId::SYSTEM, system.clone(), source, seen)
        }
    });
}

static BACKUP: LazyLock<(VhostBackup, Vec<Bytes>)> = LazyLock::new(|| {
    let Driver { machine, blocks, .. } = seeds::vhost();
    (machine.into_backup().unwrap(), blocks)
});

fn encoded_rows(rows: Rows) -> Vec<EncodedRow> {
    rows.into_iter().map(|(key, value)| EncodedRow { key, value: value.into() }).collect()
}

fn pairs(rows: &[EncodedRow]) -> Rows {
    rows.iter().map(|row| (row.key.clone(), row.value.to_vec())).collect()
}

/// Restores a virtual host from the sample backup, after damaging it if `corrupt` is set. Returns whether all steps succeeded.
fn restore(source: &mut Source<'_>, driver: &mut Driver, corrupt: bool) -> bool {
    let (backup, blocks) = &*BACKUP;
    let mut head = backup.header.clone();
    if corrupt && source.one_in(4) {
        head.last_topic = source.number();
        head.last_queue = source.number();
        head.last_binding = source.number();
        head.now = quorate_types::Millis::new(source.number());
    }
    let parts = [pairs(&backup.rows), pairs(&backup.trailing_rows)];
    let which = source.below(3);
    let [rows, last] = [0, 1].map(|at| {
        let mut rows = parts[at].clone();
        if corrupt && at == which {
            damage(source, &mut rows);
        }
        encoded_rows(rows)
    });
    let mut payload = Vec::new();
    let mut entries = Vec::new();
    let mut remaining = backup.clone();
    while let Some(entry) = remaining.next_entry() {
        let index = usize::try_from(entry.index()).unwrap();
        for cut in entry.extract(&blocks[index]).unwrap() {
            let mut rows = pairs(&cut.rows);
            if corrupt && which == 2 && source.one_in(3) {
                damage(source, &mut rows);
            }
            entries.push(RestoreEntry {
                rows: encoded_rows(rows),
                fragment_bytes: u32::try_from(cut.payload.len()).unwrap(),
            });
            payload.extend_from_slice(&cut.payload);
        }
    }
    let steps = [
        (RestoreStep::Begin(head), Bytes::new()),
        (RestoreStep::Rows(rows), Bytes::new()),
        (RestoreStep::Blocks(entries), Bytes::from(payload)),
        (RestoreStep::Rows(last), Bytes::new()),
        (RestoreStep::End, Bytes::new()),
    ];
    (0..).zip(steps).all(|(number, (step, block))| {
        let op = Op::Vhost(VhostOp::Restore(Box::new(Restore { token: [7; 16], number, step })));
        driver.apply(Origin::Unnumbered, (op, block)).is_ok()
    })
}

/// The user who restores a backup may have crafted it. No backup may make later operations panic, and one that is
/// accepted must yield a virtual host that keeps its invariants.
#[test]
fn fuzz_restore() {
    let empty = Machine::new(GROUP);
    let mut intact = Driver::new(empty.clone());
    assert!(restore(&mut Source::new(&[]), &mut intact, false), "an intact backup must be restored");
    intact.open_node_session(2);
    for op in seeds::follow_up_ops() {
        let said = format!("{:?}", op.0);
        let reply = intact.apply_in_session(op);
        assert!(reply.is_ok(), "{said}: {reply:?}");
    }
    run!(|source, seen| {
        let mut driver = Driver::new(empty.clone());
        seen.count_valid();
        let accepted = restore(source, &mut driver, true);
        seen.count_damaged(accepted);
        let image = driver.machine.image();
        let again = Machine::load(GROUP, image.clone()).map(|machine| machine.image());
        assert_eq!(again, Ok(image), "the image of a restored virtual host must load unchanged");
        driver.open_node_session(2);
        let mut all = seeds::follow_up_ops();
        all.extend(seeds::cleanup_ops());
        for op in all {
            let _ = driver.apply_in_session(op);
            let _ = (driver.attach("s-1"), driver.attach("s-2"), driver.apply_as_leader(Op::Tick));
        }
        if accepted {
            assert_eq!(
                driver.machine.violations(),
                [],
                "a restored virtual host must satisfy the invariants"
            );
        }
        assert!(driver.machine.applied() > Some(LogId::default()));
    });
}
