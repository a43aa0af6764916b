//! Output that counts against the memory limit for clients.

use super::{Admission, Charge};
use bytes::{Buf, Bytes};
use std::sync::Arc;

/// A part of a response. It counts against the memory limit until it is written to the socket.
pub struct Chunk {
    bytes: Bytes,
    _charge: Charge,
}

impl Chunk {
    /// Counts `bytes` against the limit of this connection.
    pub fn new(bytes: Bytes, admission: &Arc<Admission>) -> Self {
        Self { _charge: admission.charge_output(bytes.len()), bytes }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
