//! Encodes and decodes the values that several Raft messages and disk records contain: voters, votes, log ids and
//! memberships. An optional value is a flag byte, followed by the value if the flag is 1.

use super::{DecodeError, Input};
use crate::type_config::{LeaderId, Membership, RaftLogId, Vote, raft_log_id};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::{Incarnation, LogId, NodeId, Voter};
use std::collections::BTreeSet;

/// A value that can be part of a format. [`Input`] has the methods that read it.
pub(super) trait Field {
    /// Appends the encoded value to `out`.
    fn put(&self, out: &mut BytesMut);
}

/// Encodes a version byte, followed by `fields`.
pub(super) fn encode(version: u8, fields: &[&dyn Field]) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    out.put_u8(version);
    fields.iter().for_each(|field| field.put(&mut out));
    out.freeze()
}

/// Writes a count as `u32`. All counts are of items in memory, and far below 2^32.
pub(super) fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).unwrap_or(u32::MAX));
}

impl Field for u8 {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(*self);
    }
}

impl Field for Voter {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node.get());
        out.put_u64_le(self.incarnation.get());
    }
}

impl Field for Vote {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.leader_id.term);
        self.leader_id.voted_for.put(out);
        out.put_u8(u8::from(self.committed));
    }
}

impl Field for RaftLogId {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.leader_id.term);
        out.put_u64_le(self.index);
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(self.is_some()));
        self.iter().for_each(|value| value.put(out));
    }
}

/// A *config* is a set of voters; there are two during joint consensus.
///
/// ```text
/// [configs u32] { [voters u32] { [node u64][incarnation u64] } }
/// [members u32] { [node u64][incarnation u64] }
/// ```
impl Field for Membership {
    fn put(&self, out: &mut BytesMut) {
        let configs = self.get_joint_config();
        put_count(out, configs.len());
        for voters in configs {
            put_count(out, voters.len());
            voters.iter().for_each(|voter| voter.put(out));
        }
        put_count(out, self.nodes().count());
        self.nodes().for_each(|(voter, ())| voter.put(out));
    }
}

impl Input {
    pub(super) fn voter(&mut self) -> Result<Voter, DecodeError> {
        Ok(Voter { node: NodeId::new(self.u64()?), incarnation: Incarnation::new(self.u64()?) })
    }

    pub(super) fn vote(&mut self) -> Result<Vote, DecodeError> {
        let leader_id = LeaderId { term: self.u64()?, voted_for: self.voter()? };
        Ok(Vote { leader_id, committed: self.flag()? })
    }

    pub(super) fn log_id(&mut self) -> Result<RaftLogId, DecodeError> {
        Ok(raft_log_id(LogId { term: self.u64()?, index: self.u64()? }))
    }

    pub(super) fn optional_log_id(&mut self) -> Result<Option<RaftLogId>, DecodeError> {
        self.flag()?.then(|| self.log_id()).transpose()
    }

    pub(super) fn membership(&mut self) -> Result<Membership, DecodeError> {
        let mut configs = Vec::new();
        for _ in 0..self.count(4)? {
            let voters = (0..self.count(16)?).map(|_| self.voter());
            configs.push(voters.collect::<Result<BTreeSet<_>, _>>()?);
        }
        let members = (0..self.count(16)?).map(|_| self.voter()).collect::<Result<BTreeSet<_>, _>>()?;
        // An uninitialized group has no configs. openraft's constructor validates the rest.
        Membership::new(configs, members).map_err(|_| self.invalid())
    }
}
