//! Tests of the backup file format: round trip, detection of damage, and compatibility with old files.

use super::*;
use std::future::Future;

/// Runs a future that only does in-memory I/O.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

fn part(part: Part) -> v1::BackupPart {
    v1::BackupPart { part: Some(part) }
}

fn row(n: u8) -> v1::BackupRow {
    v1::BackupRow { key: Bytes::from(vec![n; 9]), value: Bytes::from(vec![1, n, n]) }
}

fn parts(index: u64) -> Vec<v1::BackupPart> {
    let head = v1::BackupHeader { now_ms: 1_000, term: 3, index, ..Default::default() };
    let entry = v1::BackupEntry { rows: vec![row(6)], payload: Bytes::from_static(b"payload") };
    vec![
        part(Part::Header(head)),
        part(Part::Rows(v1::BackupRows { rows: vec![row(4), row(7)] })),
        part(Part::Entries(v1::BackupEntries { entries: vec![entry] })),
        part(Part::Trailer(v1::BackupTrailer { content_hash: Bytes::from(vec![0xab; 16]) })),
    ]
}

pub(super) fn sample_backup() -> Vec<u8> {
    block_on(async {
        let mut writer = BackupWriter::begin(Vec::new(), "5f0c", 1_800_000_000_000).await.unwrap();
        for (vhost, index) in [("shop", 70), ("web", 71)] {
            writer.vhost(vhost).await.unwrap();
            for part in &parts(index) {
                writer.part(part).await.unwrap();
            }
        }
        let bytes = writer.bytes();
        let (vhosts, out) = writer.end().await.unwrap();
        assert_eq!((vhosts.len(), vhosts[1].index), (2, 71));
        assert!(out.len() as u64 > bytes);
        out
    })
}

pub(super) fn read(bytes: &[u8]) -> Result<Vec<BackupItem>, FormatError> {
    block_on(async {
        let mut reader = BackupReader::begin(bytes).await?;
        let mut items = Vec::new();
        loop {
            items.push(reader.next().await?);
            if matches!(items.last(), Some(BackupItem::End(_))) {
                return Ok(items);
            }
        }
    })
}

#[test]
fn backup_round_trips() {
    let items = read(&sample_backup()).unwrap();
    assert_eq!(items[0], BackupItem::Vhost { vhost: "shop".to_owned() });
    let read: Vec<v1::BackupPart> = items
        .iter()
        .filter_map(|item| match item {
            BackupItem::Part(part) => Some(part.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(read, [parts(70), parts(71)].concat());
    let Some(BackupItem::End(vhosts)) = items.last() else { panic!("no end") };
    assert_eq!(vhosts[0].content_hash, "ab".repeat(16));
}

#[test]
fn truncated_backup_is_rejected() {
    let intact = sample_backup();
    for len in 0..intact.len() {
        let error = read(&intact[..len]).unwrap_err();
        assert!(matches!(error, FormatError::Truncated { .. } | FormatError::NotABackup), "{len}: {error}");
    }
}

#[test]
fn flipped_bit_or_trailing_data_is_rejected() {
    let intact = sample_backup();
    for at in 0..intact.len() * 8 {
        let mut flipped = intact.clone();
        flipped[at / 8] ^= 1 << (at % 8);
        assert!(read(&flipped).is_err(), "bit {at}");
    }
    assert!(read(&[intact.as_slice(), &[0]].concat()).is_err());
    assert!(read(&[intact.as_slice(), &intact].concat()).is_err());
}

#[test]
fn swapped_or_missing_frames_are_rejected() {
    let intact = sample_backup();
    // The trailers of the two virtual hosts are identical, so only the chained checksum distinguishes them.
    let mut starts = vec![MAGIC.len()];
    while let Some(&at) = starts.last().filter(|at| **at < intact.len()) {
        let len = u32::from_le_bytes(intact[at..at + 4].try_into().unwrap()) as usize;
        starts.push(at + 5 + len + 4);
    }
    for pair in starts.windows(3) {
        let [a, b, c] = [pair[0], pair[1], pair[2]];
        let exchanged = [&intact[..a], &intact[b..c], &intact[a..b], &intact[c..]].concat();
        assert!(read(&exchanged).is_err());
        assert!(read(&[&intact[..a], &intact[b..]].concat()).is_err());
    }
}

#[test]
fn newer_format_is_reported() {
    let bytes = block_on(async {
        let mut frames = FrameWriter::begin(Vec::new(), MAGIC).await.unwrap();
        let header = Header { format: 4, cluster: String::new(), created_ms: 0, version: "9".to_owned() };
        frames.write_frame(HEADER, &serde_json::to_vec(&header).unwrap()).await.unwrap();
        frames.flush().await.unwrap()
    });
    assert!(matches!(read(&bytes), Err(FormatError::Version { found: 4, known: 3 })));

    assert!(FormatError::Version { found: 2, known: 3 }.to_string().contains("`quorate export`"));
}

const USERS: &[u8] = br#"{"users":[]}"#;

/// The same bytes in every release, because the header names a fixed version.
async fn backup_with_every_frame() -> Result<Vec<u8>, FormatError> {
    let header = br#"{"format":3,"cluster":"5f0c","created_ms":1800000000000,"version":"0.1.0"}"#;
    let header = Header { format: FORMAT, ..serde_json::from_slice(header).unwrap() };

    let mut writer =
        BackupWriter { frames: FrameWriter::begin(Vec::new(), MAGIC).await?, vhosts: Vec::new() };
    writer.write_json(HEADER, &header).await?;
    writer.access(USERS).await?;

    for (vhost, index) in [("shop", 70), ("web", 71)] {
        writer.vhost(vhost).await?;
        for part in &parts(index) {
            writer.part(part).await?;
        }
    }
    Ok(writer.end().await?.1)
}

quorate_fuzz::frozen_format!(
    backup_frames,
    write: || block_on(backup_with_every_frame()).unwrap(),
    read: |bytes| assert_eq!(read(bytes).unwrap(), read(&sample_backup()).unwrap()),
);
