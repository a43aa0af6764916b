//! Fuzz targets for this crate's decoders. See docs/development/fuzzing.md.

mod files;
mod records;

use std::future::Future;

/// Runs a future on a runtime without an I/O driver. The targets use only the in-memory disk.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work)
}

/// Recomputes the checksum at the end of an envelope.
fn fix_checksum(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len().saturating_sub(4));
    let crc = crc32c::crc32c(bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
}
