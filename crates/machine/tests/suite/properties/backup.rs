//! Backs up a virtual host and restores it into a new one, with the same steps that a node uses.

use crate::common::{Driver, Step, VHOST};
use crate::properties::runner::limits;
use bytes::{Bytes, BytesMut};
use quorate_machine::{
    Answer, ContentHash, EncodedRow, Envelope, ExtractedEntry, Op, Origin, Reply, Restore, RestoreEntry,
    RestoreStep, VhostOp,
};

const TOKEN: [u8; 16] = [3; 16];

/// Restores a backup of `source` in steps of up to `rows_max` rows, and applies each step twice. Returns the new
/// virtual host and the content hash, which is checked against the backup.
pub(crate) fn backup_and_restore(
    source: &Driver,
    rows_max: usize,
    transitions_max: u32,
) -> (Driver, Option<ContentHash>) {
    let mut target = Driver::with_limits(VHOST, limits(transitions_max));
    target.open_node_session(1, 1);

    let mut backup = source.machine.clone().into_backup().unwrap();
    let mut steps = vec![(RestoreStep::Begin(backup.header.clone()), Bytes::new())];
    steps.extend(backup.rows.chunks(rows_max).map(rows));
    while let Some(entry) = backup.next_entry() {
        let (_, batch) = &source.log[usize::try_from(entry.index()).unwrap()];
        steps.extend(entry.extract(&batch.block).unwrap().chunks(rows_max).map(blocks));
    }
    steps.extend(backup.trailing_rows.chunks(rows_max).map(rows));
    steps.push((RestoreStep::End, Bytes::new()));
    let mut last_hash = None;
    for (number, (step, fragment)) in (0..).zip(steps) {
        let op = Op::Vhost(VhostOp::Restore(Box::new(Restore { token: TOKEN, number, step })));
        let answer = apply(&mut target, op.clone(), fragment.clone()).unwrap();
        let Answer::Restored { hash, .. } = answer else { panic!("{answer:?}") };
        assert_eq!(apply(&mut target, op, fragment), Ok(answer), "a retried step must get the same reply");
        last_hash = Some(hash);
    }

    // Leased messages become ready, so they can exceed a limit on waiting messages until the next tick.
    if target.state().queues().iter().all(|queue| !queue.config.backlog.evicts_oldest()) {
        target.check();
    }

    assert_eq!(last_hash, Some(backup.finish()));
    assert_eq!(target.state().restored_hash(&TOKEN), last_hash);
    (target, last_hash)
}

fn rows(rows: &[EncodedRow]) -> (RestoreStep, Bytes) {
    (RestoreStep::Rows(rows.to_vec()), Bytes::new())
}

fn blocks(cut: &[ExtractedEntry]) -> (RestoreStep, Bytes) {
    let mut payload = BytesMut::new();
    let entry = |cut: &ExtractedEntry| {
        payload.extend_from_slice(&cut.payload);
        RestoreEntry { rows: cut.rows.clone(), fragment_bytes: u32::try_from(cut.payload.len()).unwrap() }
    };
    (RestoreStep::Blocks(cut.iter().map(entry).collect()), payload.freeze())
}

fn apply(target: &mut Driver, op: Op, fragment: Bytes) -> Reply {
    let step = Step { envelope: Envelope { origin: Origin::Unnumbered, op }, fragment };
    target.apply(&[step]).replies.remove(0)
}
