//! Fuzz targets for data from other nodes and from the log: entries, operations, replies and blocks.

use super::BINCODE_BYTES;
use crate::codec::{DecodeError, entry};
use crate::{Batch, Envelope, Op, Publish, Publishes, RenderedReply, VhostOp, block};
use bytes::{BufMut, Bytes};
use quorate_fuzz::{Codec, InputStats, InvalidValue, Source, Target, run};
use quorate_types::Millis;

/// Generates valid [`Publishes`]. They have their own encoding, which random bytes would not satisfy.
fn publishes(source: &mut Source<'_>) -> Result<Publishes, InvalidValue> {
    Ok(Publishes::new(&source.any::<Vec<Publish>>()?))
}

fn envelope(source: &mut Source<'_>) -> Result<Envelope, InvalidValue> {
    let mut envelope: Envelope = source.any()?;
    match &mut envelope.op {
        Op::Vhost(VhostOp::Publish(all)) => *all = publishes(source)?,
        Op::Vhost(VhostOp::Commit(commit)) => commit.publishes = publishes(source)?,
        Op::Vhost(VhostOp::SettleAndPublish(both)) => both.publishes = publishes(source)?,
        _ => {}
    }
    Ok(envelope)
}

#[test]
fn fuzz_entry() {
    let codec = Codec::<Batch, DecodeError> {
        encode: |batch| entry::encode(batch).to_vec(),
        decode: |bytes| entry::decode(Bytes::copy_from_slice(bytes)),
    };
    let target = Target::new(&codec).with_memory_limit(BINCODE_BYTES + (4 << 20), 256);
    run!(|source, seen| {
        let ops: Result<Vec<Envelope>, InvalidValue> =
            (0..source.below(3)).map(|_| envelope(source)).collect();
        if let Ok(ops) = ops {
            let batch =
                Batch { timestamp: Millis::new(source.number()), ops, block: source.bytes(40).into() };
            target.check(source, seen, &batch);
        }
        let mut bytes = source.bytes(60);
        bytes.insert(0, 2);
        let bytes = Bytes::from(bytes);
        assert!(entry::block_of(&bytes).is_none_or(|block| bytes.ends_with(&block)));
        assert!(entry::with_lost_block(&bytes).is_none_or(|kept| kept.len() == bytes.len()));
    });
}

#[test]
fn fuzz_operation() {
    let codec = Codec::<Envelope, DecodeError> {
        encode: |envelope| entry::encode_envelope(envelope).to_vec(),
        decode: entry::decode_envelope,
    };
    let target = Target::new(&codec).with_memory_limit(BINCODE_BYTES + (4 << 20), 256);
    run!(|source, seen| {
        if let Ok(envelope) = envelope(source) {
            // These methods are called before an operation is applied, and must not panic either.
            let _ = (envelope.op.fragment_bytes(), envelope.op.publishes().count());
            target.check(source, seen, &envelope);
        }
    });
}

#[test]
fn fuzz_reply() {
    let codec = Codec::<RenderedReply, DecodeError> {
        encode: |reply| entry::encode_reply(reply).to_vec(),
        decode: entry::decode_reply,
    };
    let target = Target::new(&codec).with_memory_limit(BINCODE_BYTES + (4 << 20), 256);
    run!(|source, seen| {
        if let Ok(reply) = source.any() {
            target.check(source, seen, &reply);
        }
    });
}

/// The replies in a session's reply cache are read from rows, and have typed errors.
#[test]
fn fuzz_cached_reply() {
    let codec = Codec::<crate::Reply, DecodeError> {
        encode: crate::codec::encode_row,
        decode: crate::codec::decode_row,
    };
    let target = Target::new(&codec).with_memory_limit(BINCODE_BYTES + (4 << 20), 256);
    run!(|source, seen| {
        if let Ok(reply) = source.any() {
            target.check(source, seen, &reply);
        }
    });
}

#[test]
fn fuzz_publishes() {
    let codec = Codec::<Publishes, crate::MalformedPublishes> {
        encode: |publishes| publishes.encoded().to_vec(),
        decode: |bytes| Publishes::try_from(Bytes::copy_from_slice(bytes)),
    };
    let target = Target::new(&codec);
    run!(|source, seen| {
        if let Ok(publishes) = publishes(source) {
            target.check(source, seen, &publishes);
        }
    });
}

#[test]
fn fuzz_block() {
    run!(|source, seen| {
        let bodies: Vec<Vec<u8>> = (0..=source.below(4)).map(|_| source.bytes(20)).collect();
        let mut bytes = block::fragment(&bodies).to_vec();
        let second = bytes.len();
        bytes.put_slice(&block::fragment(&bodies[..1]));
        let count = u32::try_from(bodies.len() + 1).unwrap();
        let intact = Bytes::from(bytes.clone());
        assert_eq!(block::bodies(&intact, 0, count).unwrap().last().unwrap(), &bodies[0]);
        seen.count_valid();
        source.damage(&mut bytes);
        read_random_range(&Bytes::from(bytes), source, second, seen);
    });
}

fn read_random_range(block: &Bytes, source: &mut Source<'_>, second: usize, seen: &InputStats) {
    let at = if source.boolean() { source.number() } else { second as u64 };
    let numbers = [at, source.number()].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
    let [at, count] = numbers;
    let bodies = block::bodies(block, at, count);
    if let Ok(bodies) = &bodies {
        assert_eq!(bodies.len(), count as usize);
    }
    seen.count_damaged(bodies.is_ok());
}
