//! The hash chain, by which replicas detect that their states have diverged. Each value covers the previous value, one
//! log entry and the result of applying that entry.

use crate::codec;
use crate::op::applied::Applied;
use crate::op::batch::Batch;
use quorate_types::LogId;
use xxhash_rust::xxh3::Xxh3;

/// A batch and the result of applying it.
#[derive(Clone, Copy)]
pub(crate) struct AppliedBatch<'a> {
    pub(crate) batch: &'a Batch,
    pub(crate) applied: &'a Applied,
    /// The replies, each encoded by [`codec::append`], concatenated.
    pub(crate) replies: &'a [u8],
}

/// Computes the hash after log entry `id` from the previous hash. `outcome` is `None` for Raft's own entries.
pub(crate) fn next(previous_hash: u64, id: LogId, outcome: Option<AppliedBatch<'_>>) -> u64 {
    let mut hasher = Xxh3::with_seed(previous_hash);
    let mut bytes = Vec::with_capacity(256);
    codec::append(&mut bytes, &id);
    if let Some(AppliedBatch { batch, applied, replies }) = outcome {
        hasher.update(&batch.block);
        codec::append(&mut bytes, &(batch.timestamp, &batch.ops, applied.replies.len()));
        hasher.update(&bytes);
        hasher.update(replies);
        bytes.clear();
        codec::append(&mut bytes, &applied.effects);
    }
    hasher.update(&bytes);
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::applied::{Answer, Effect};
    use crate::op_error::OpError;
    use bytes::Bytes;
    use quorate_types::Millis;

    const ID: LogId = LogId { term: 1, index: 1 };

    fn outcome<'a>(batch: &'a Batch, applied: &'a Applied, replies: &'a mut Vec<u8>) -> AppliedBatch<'a> {
        replies.clear();
        applied.replies.iter().for_each(|reply| codec::append(replies, reply));
        AppliedBatch { batch, applied, replies }
    }

    #[test]
    fn every_part_of_an_entry_changes_the_hash() {
        let batch = Batch { timestamp: Millis::new(1), ops: vec![], block: Bytes::from_static(b"a") };
        let applied = Applied::default();
        let next = |previous_hash, id, batch: &Batch, applied: &Applied| {
            next(previous_hash, id, Some(outcome(batch, applied, &mut Vec::new())))
        };
        let first = next(0, ID, &batch, &applied);
        assert_eq!(first, next(0, ID, &batch.clone(), &applied));
        assert_ne!(first, next(0, ID, &Batch { timestamp: Millis::new(2), ..batch.clone() }, &applied));
        assert_ne!(first, next(0, ID, &Batch { block: Bytes::from_static(b"b"), ..batch.clone() }, &applied));
        assert_ne!(
            first,
            next(0, ID, &batch, &Applied { replies: vec![Ok(Answer::Done)], ..applied.clone() })
        );
        let effects = vec![Effect::DropBlock { index: 1 }];
        assert_ne!(first, next(0, ID, &batch, &Applied { effects, ..applied.clone() }));
        assert_ne!(first, next(1, ID, &batch, &applied));
        assert_ne!(first, next(0, LogId { term: 2, ..ID }, &batch, &applied));
        assert_ne!(first, super::next(0, ID, None));
    }

    /// Nodes that run different binaries compare their hashes, so the hashed bytes must not change.
    #[test]
    fn hash_covers_the_block_followed_by_the_encoded_entry() {
        let batch = Batch { timestamp: Millis::new(9), ops: vec![], block: Bytes::from_static(b"payload") };
        let applied = Applied {
            depends_on_block: false,
            steps: 0,
            replies: vec![Ok(Answer::Purged { messages: 7 }), Err(OpError::EntryBudgetExhausted)],
            effects: vec![Effect::DropBlock { index: 3 }],
            events: vec![],
        };
        let mut bytes = batch.block.to_vec();
        codec::append(&mut bytes, &(&ID, batch.timestamp, &batch.ops, &applied.replies, &applied.effects));
        let expected = xxhash_rust::xxh3::xxh3_64_with_seed(&bytes, 5);
        assert_eq!(next(5, ID, Some(outcome(&batch, &applied, &mut Vec::new()))), expected);
    }
}
