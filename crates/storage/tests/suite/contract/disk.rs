//! The contract of `Disk` and `DiskFile`.

use crate::support::Host;
use bytes::Bytes;
use std::io::ErrorKind;

super::on_both!(
    bytes_are_read_where_they_were_written,
    commit_with_many_parts_is_written_in_order,
    consecutive_commits_of_any_size_are_contiguous,
    files_can_be_created_renamed_and_removed,
    a_missing_file_is_not_found,
    a_directory_moves_with_its_files,
    truncating_cuts_and_extends_with_zeros,
    free_space_is_reported,
);

async fn bytes_are_read_where_they_were_written(host: Host) {
    let (disk, _) = host.mount();
    let file = disk.open("f", true).await.unwrap();
    file.write_at(10, Bytes::from_static(b"hello")).await.unwrap();
    file.write_at(0, Bytes::from_static(b"ab")).await.unwrap();
    assert_eq!(file.size().await.unwrap(), 15);
    let other = disk.open("f", false).await.unwrap();
    assert_eq!(&other.read_at(0, 100).await.unwrap()[..], b"ab\0\0\0\0\0\0\0\0hello");
    assert_eq!(&other.read_at(12, 2).await.unwrap()[..], b"ll");
    assert!(other.read_at(15, 4).await.unwrap().is_empty());
    file.sync().await.unwrap();
}

async fn commit_with_many_parts_is_written_in_order(host: Host) {
    let (disk, _) = host.mount();
    let file = disk.open("f", true).await.unwrap();
    let parts: Vec<Bytes> =
        (0..5_000_u32).map(|n| Bytes::from(n.to_le_bytes().repeat(n as usize % 3))).collect();
    file.commit_at(3, parts.clone()).await.unwrap();
    let written = parts.concat();
    let read = file.read_at(3, written.len()).await.unwrap();
    assert_eq!(read, written);
}

/// Small and large commits use different code paths. Each must preserve the page in which the previous commit ended.
async fn consecutive_commits_of_any_size_are_contiguous(host: Host) {
    const PAGE: usize = 4096;
    let (disk, _) = host.mount();
    let mut expected = vec![7; 3 * PAGE + 1_000];
    let mut file = disk.open("f", true).await.unwrap();
    // Fill the file with old bytes, as in a reused segment.
    file.write_at(0, vec![7; 1 << 20].into()).await.unwrap();
    let sizes = [1, 300, 511, 1, 4_000, 70_000, 5, 0, 32_768, 32_769, 100_000, 9, 8_192, 33_000, 2];
    for (n, size) in (1_u8..).zip(sizes) {
        if n.is_multiple_of(4) {
            file = disk.open("f", false).await.unwrap();
        }
        let new: Vec<u8> = (n..n + 100).cycle().take(size).collect();
        // A large part, and small ones at the end.
        let (first, rest) = new.split_at(size - size.min(99));
        let mut parts = vec![Bytes::copy_from_slice(first), Bytes::new()];
        parts.extend(rest.chunks(7).map(Bytes::copy_from_slice));
        file.commit_at(expected.len() as u64, parts).await.unwrap();
        expected.extend(new);
        let read = file.read_at(0, 1 << 20).await.unwrap();
        assert_eq!(read[..expected.len()], expected, "after {n}");
        let page = expected.len().next_multiple_of(PAGE);
        assert!(read[expected.len()..page].iter().all(|byte| [0, 7].contains(byte)), "after {n}");
        assert!(read[page..].iter().all(|byte| *byte == 7), "only the last page may be touched: {n}");
    }
}

async fn files_can_be_created_renamed_and_removed(host: Host) {
    let (disk, _) = host.mount();
    disk.create_dir("a/b").await.unwrap();
    disk.create_dir("a").await.unwrap();
    for name in ["a/two", "a/one"] {
        drop(disk.open(name, true).await.unwrap());
    }
    disk.sync_dir("a").await.unwrap();
    assert_eq!(disk.list("a").await.unwrap(), ["b", "one", "two"]);
    disk.rename("a/one", "a/two").await.unwrap();
    assert_eq!(disk.list("a").await.unwrap(), ["b", "two"]);
    disk.remove("a/two").await.unwrap();
    assert_eq!(disk.list("a").await.unwrap(), ["b"]);
}

async fn a_missing_file_is_not_found(host: Host) {
    let (disk, _) = host.mount();
    let not_found = |error: std::io::Error| assert_eq!(error.kind(), ErrorKind::NotFound);
    not_found(disk.open("none", false).await.map(|_| ()).unwrap_err());
    not_found(disk.open("none/f", true).await.map(|_| ()).unwrap_err());
    not_found(disk.remove("none").await.unwrap_err());
    not_found(disk.rename("none", "some").await.unwrap_err());
    not_found(disk.list("none").await.unwrap_err());
}

async fn a_directory_moves_with_its_files(host: Host) {
    let (disk, _) = host.mount();
    disk.create_dir("from/in").await.unwrap();
    let file = disk.open("from/in/f", true).await.unwrap();
    file.write_at(0, Bytes::from_static(b"x")).await.unwrap();
    disk.create_dir("aside").await.unwrap();
    disk.rename("from", "aside/to").await.unwrap();
    let moved = disk.open("aside/to/in/f", false).await.unwrap();
    assert_eq!(&moved.read_at(0, 9).await.unwrap()[..], b"x");
    assert!(disk.list("from").await.is_err());
}

async fn truncating_cuts_and_extends_with_zeros(host: Host) {
    let (disk, _) = host.mount();
    let file = disk.open("f", true).await.unwrap();
    file.write_at(0, Bytes::from_static(b"hello")).await.unwrap();
    file.truncate(2).await.unwrap();
    file.truncate(4).await.unwrap();
    assert_eq!(&file.read_at(0, 9).await.unwrap()[..], b"he\0\0");
}

async fn free_space_is_reported(host: Host) {
    let (disk, _) = host.mount();
    assert!(disk.free_bytes().await.unwrap() > 0);
}

#[test]
fn data_directory_cannot_be_opened_twice() {
    let directory = tempfile::tempdir().unwrap();
    let first = quorate_storage::OsDisk::open(directory.path()).unwrap();
    let second = quorate_storage::OsDisk::open(directory.path()).map(|_| ()).unwrap_err();
    assert!(second.to_string().contains("in use by another process"), "{second}");
    drop(first);
    quorate_storage::OsDisk::open(directory.path()).unwrap();
}
