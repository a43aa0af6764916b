//! The encoding of a group's membership. A *config* is a set of voters; there are two during joint consensus.
//!
//! ```text
//! [configs u32] { [voters u32] { [node u64][incarnation u64] } }
//! [members u32] { [node u64][incarnation u64][address length u32][address] }
//! ```

use super::fields::{Field, put_count};
use super::{DecodeError, Input};
use crate::type_config::Membership;
use bytes::{BufMut, BytesMut};
use std::collections::{BTreeMap, BTreeSet};

impl Field for Membership {
    fn put(&self, out: &mut BytesMut) {
        let configs = self.get_joint_config();
        put_count(out, configs.len());
        for voters in configs {
            put_count(out, voters.len());
            voters.iter().for_each(|voter| voter.put(out));
        }
        put_count(out, self.nodes().count());
        for (voter, address) in self.nodes() {
            voter.put(out);
            put_count(out, address.len());
            out.put_slice(address.as_bytes());
        }
    }
}

pub(super) fn get_membership(input: &mut Input) -> Result<Membership, DecodeError> {
    let mut configs = Vec::new();
    for _ in 0..input.count(4)? {
        let voters = (0..input.count(16)?).map(|_| input.voter());
        configs.push(voters.collect::<Result<BTreeSet<_>, _>>()?);
    }
    let mut members = BTreeMap::new();
    for _ in 0..input.count(20)? {
        let voter = input.voter()?;
        let len = input.count(1)?;
        let address = String::from_utf8(input.bytes(len)?.to_vec()).map_err(|_| input.invalid())?;
        members.insert(voter, address);
    }
    // An uninitialized group has no configs. openraft's constructor validates the rest.
    Membership::new(configs, members).map_err(|_| input.invalid())
}
