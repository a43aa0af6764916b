//! The fuzz target for checkpoints, which a remote server returns.

use super::checkpoint::{Progress, Record, Stamp};
use crate::definition::shovel::DeleteAfter;
use quorate_fuzz::run;

#[test]
fn fuzz_link_checkpoint() {
    run!(|source, stats| {
        let mut progress = Progress {
            origin: [source.byte(); 16],
            delete_after: if source.boolean() {
                DeleteAfter::Count(source.number())
            } else {
                DeleteAfter::QueueLength
            },
            remaining: source.boolean().then(|| source.number()),
            ..Progress::default()
        };
        for _ in 0..source.below(8) {
            progress.stored.insert(source.number());
        }
        let stamp = Stamp { writer: source.number(), sequence: source.number() };
        let record = Record { stamp, progress: (!source.one_in(8)).then_some(progress) };

        let mut bytes = record.encode();
        assert_eq!(Record::decode(&bytes), Some(record));
        stats.count_valid();

        source.damage(&mut bytes);
        let decoded = Record::decode(&bytes);
        stats.count_damaged(decoded.is_some());

        if let Some(record) = decoded {
            assert_eq!(Record::decode(&record.encode()), Some(record));
        }
    });
}
