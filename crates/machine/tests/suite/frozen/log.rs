//! [`Log`]: the entries of one group, with a digest of their results. Released files have this format, so it may only gain fields.

use bytes::Bytes;
use prost::Message;
use quorate_machine::entry::{self, DecodeError};
use quorate_machine::{Batch, Machine};
use quorate_types::{GroupId, LogId, Millis};
use xxhash_rust::xxh3::Xxh3;

/// Only this part of each entry's digest is stored, because a digest does not compress. It finds the first entry that differs.
const CHECK_MODULUS: u64 = 1 << 14;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Logs {
    #[prost(message, repeated, tag = "1")]
    pub(super) logs: Vec<Log>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Log {
    /// The test that has made the log.
    #[prost(string, tag = "1")]
    pub(super) test: String,
    #[prost(uint64, tag = "2")]
    pub(super) group: u64,
    /// The state before the first entry. Empty for a new group, so that its limits and its version are compared too.
    #[prost(message, repeated, tag = "3")]
    pub(super) rows: Vec<Row>,
    #[prost(message, repeated, tag = "4")]
    pub(super) entries: Vec<Entry>,
    /// For each entry, a part of the digest after it.
    #[prost(uint64, repeated, tag = "5")]
    checks: Vec<u64>,
    /// The whole digest after the last entry.
    #[prost(fixed64, tag = "6")]
    digest: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Row {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    pub(super) timestamp_ms: u64,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    envelopes: Vec<Bytes>,
    #[prost(bytes = "bytes", tag = "5")]
    block: Bytes,
}

impl Log {
    /// A log without entries, which begins with this state.
    pub(super) fn new(test: &str, machine: &Machine) -> Self {
        let image = machine.image();
        let is_new = image == Machine::new(machine.group()).image();
        let rows = image.into_iter().filter(|_| !is_new).map(|(key, value)| Row { key, value });

        Self { test: test.to_owned(), group: machine.group().get(), rows: rows.collect(), ..Self::default() }
    }

    /// Stores the results that this tree computes.
    pub(super) fn record_results(&mut self) {
        let digests = self.replay().unwrap();

        self.checks = digests.iter().map(|digest| digest % CHECK_MODULUS).collect();
        self.digest = *digests.last().unwrap();
    }

    /// Describes the first entry for which this tree computes other results than the stored ones.
    pub(super) fn first_difference(&self) -> Option<String> {
        let digests = match self.replay() {
            Ok(digests) => digests,
            Err(error) => return Some(format!("a log of {} cannot be read: {error}", self.test)),
        };
        if digests.last() == Some(&self.digest) {
            return None;
        }

        let first =
            digests.iter().zip(&self.checks).position(|(digest, check)| digest % CHECK_MODULUS != *check);
        let number = first.unwrap_or(digests.len() - 1);
        let ops = self.entries[number].to_batch().unwrap().ops;
        Some(format!("a log of {} differs after entry {number}: {:.400}", self.test, format!("{ops:?}")))
    }

    /// Returns a digest for each entry. It covers the bytes of that entry and all earlier ones, and after each of them the hash
    /// chain, the counted work and all rows.
    fn replay(&self) -> Result<Vec<u64>, Box<dyn std::error::Error>> {
        let rows = self.rows.iter().map(|row| (row.key.clone(), row.value.clone()));
        let mut machine = Machine::load(GroupId::new(self.group), rows)?;
        let mut hasher = Xxh3::new();
        let mut digests = Vec::new();

        for entry in &self.entries {
            let batch = entry.to_batch()?;
            let applied = machine.apply(LogId { term: entry.term, index: entry.index }, &batch);

            hasher.update(&entry::encode(&batch));
            hasher.update(&machine.hash().to_le_bytes());
            hasher.update(&applied.steps.to_le_bytes());
            for (key, value) in machine.image() {
                hasher.update(&key);
                hasher.update(&value);
            }
            digests.push(hasher.digest());
        }
        Ok(digests)
    }
}

impl Entry {
    pub(super) fn new(id: LogId, batch: &Batch) -> Self {
        Self {
            term: id.term,
            index: id.index,
            timestamp_ms: batch.timestamp.get(),
            envelopes: batch.ops.iter().map(entry::encode_envelope).collect(),
            block: batch.block.clone(),
        }
    }

    pub(super) fn to_batch(&self) -> Result<Batch, DecodeError> {
        let ops = self.envelopes.iter().map(|bytes| entry::decode_envelope(bytes));

        Ok(Batch {
            timestamp: Millis::new(self.timestamp_ms),
            ops: ops.collect::<Result<_, _>>()?,
            block: self.block.clone(),
        })
    }
}
