//! Fuzz target for the backup file format. See docs/development/fuzzing.md.

use super::tests::{block_on, read, sample_backup};
use super::*;
use crate::backup::frames::BODY_BYTES_MAX;
use quorate_fuzz::{Source, peak_bytes, run};

/// Splits a backup into the kinds and bodies of its frames.
fn frames(bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
    block_on(async {
        let mut reader = FrameReader::begin(bytes, MAGIC).await.unwrap();
        let mut frames = Vec::new();
        while let Ok((kind, body)) = reader.next().await {
            frames.push((kind, body.to_vec()));
        }
        frames
    })
}

/// Mutates the frames and writes them again with valid checksums.
fn mutate_frames(source: &mut Source<'_>, mut frames: Vec<(u8, Vec<u8>)>) -> Vec<u8> {
    for _ in 0..=source.below(2) {
        let (at, other) = (source.below(frames.len()), source.below(frames.len()));
        match source.byte() % 5 {
            0 => drop(frames.remove(at)),
            1 => frames.swap(at, other),
            2 => frames.insert(other, frames[at].clone()),
            _ => source.damage(&mut frames[at].1),
        }
        if frames.is_empty() {
            break;
        }
    }
    block_on(async {
        let mut writer = FrameWriter::begin(Vec::new(), MAGIC).await.unwrap();
        for (kind, body) in &frames {
            writer.write_frame(*kind, body).await.unwrap();
        }
        writer.flush().await.unwrap()
    })
}

/// Any input is either read completely or rejected with an error, using bounded memory.
#[test]
fn fuzz_backup() {
    let intact = sample_backup();
    let frames = frames(&intact);
    run!(|source, seen| {
        // Every input starts from a valid backup.
        seen.count_valid();
        let mut bytes = if source.boolean() { mutate_frames(source, frames.clone()) } else { intact.clone() };
        if source.one_in(3) {
            source.damage(&mut bytes);
        }
        let (items, peak) = peak_bytes(|| read(&bytes));
        // The reader allocates a frame's buffer before reading it, so it can allocate up to the maximum frame size.
        assert!(peak <= BODY_BYTES_MAX + (1 << 20) + 64 * bytes.len(), "{peak} bytes for {}", bytes.len());
        seen.count_damaged(items.is_ok());
        if let Ok(items) = items {
            let Some(BackupItem::End(vhosts)) = items.last() else { panic!("{items:?}") };
            let begun = items.iter().filter(|item| matches!(item, BackupItem::Vhost { .. })).count();
            assert_eq!(begun, vhosts.len());
        }
    });
}
