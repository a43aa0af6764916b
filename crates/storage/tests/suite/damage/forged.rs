//! Tests that a payload crafted to look like log records is not mistaken for records when its segment file is reused.

use crate::support::{GROUP, Host, append, entry, id, small_options};
use bytes::Bytes;
use quorate_storage::{Checkpoint, Record, Storage};

/// Forges a record header in the format of `src/log/record.rs`, using only what a publisher can know. The salt is
/// guessed.
fn header(segment: u64, offset: u64) -> [u8; 48] {
    let mut header = [0; 48];
    // Use a write number above all real ones.
    header[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
    // `Kind::Noop`, which has no body, flagged as the last record of its write.
    header[16..18].copy_from_slice(&[11, 1]);
    let seed = crc32c::crc32c(&segment.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c_append(seed, &offset.to_le_bytes()), &header[4..]);
    header[..4].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Returns a payload of `len` bytes to be stored at `offset`. It is filled with forged records for the segments that
/// may reuse the file.
fn forged(offset: u64, len: u64) -> Bytes {
    let headers = (0..len / 48).map(|at| header(2 + at % 10, offset + at * 48));
    headers.flatten().collect::<Vec<u8>>().into()
}

async fn purge(storage: &Storage, upto: u64) {
    let (group, applied) = (storage.group(GROUP), id(1, upto));
    let checkpoint = Checkpoint { applied, meta: Vec::new(), rows: Vec::new(), dropped: Vec::new() };
    group.checkpoint(checkpoint).await.unwrap();
    group.write_snapshot(Vec::new(), applied, Vec::new()).await.unwrap();
    group.purge(applied).await.unwrap();
}

#[tokio::test]
async fn payload_in_reused_segment_is_not_mistaken_for_a_record() {
    let host = Host::real();
    let mut storage = host.start(&small_options()).await;
    append(&storage.group(GROUP), (0..20).map(|index| entry(1, index, 400)).collect()).await.unwrap();
    let bytes = forged(storage.stats().log_bytes + 48, 4800);
    append(&storage.group(GROUP), vec![Record { id: id(1, 20), has_block: false, bytes }]).await.unwrap();
    let (mut next, mut reused) = (21, 0);
    for _ in 0..40 {
        let group = storage.group(GROUP);
        append(&group, (next..next + 5).map(|index| entry(1, index, 400)).collect()).await.unwrap();
        next += 5;
        purge(&storage, next - 1).await;
        reused += u64::from(storage.stats().spare_segments > 0);
        if reused == 0 {
            // Only the process that wrote a segment keeps its file for reuse.
            continue;
        }
        // The restart scans the old content of the reused file, after the end of its records.
        storage = host.restart(storage, &small_options()).await;
        assert_eq!(storage.group(GROUP).last(), Some(id(1, next - 1)));
    }
    assert!(reused > 0, "no segment was reused, so the test proves nothing");
}
