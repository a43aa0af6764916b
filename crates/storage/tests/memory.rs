//! Tests the memory use of the row store. This is a separate test binary because it measures the whole process.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use quorate_storage::{Change, SledStore};

/// Held by each test, because they measure the same process.
static PROCESS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Returns the bytes that this process has allocated and not freed. Its resident memory would also count what the
/// allocator keeps for reuse, which varies between runs.
#[expect(unsafe_code, reason = "mallinfo is a function of the C library")]
fn allocated() -> usize {
    // SAFETY: `mallinfo` takes no pointer, and any thread may call it.
    let info = unsafe { libc::mallinfo() };
    usize::try_from(info.uordblks + info.hblkhd).unwrap()
}

/// Each row of the batch fills a page, so sled replaces one node per row.
#[tokio::test]
async fn replaced_sled_nodes_are_freed() {
    let _process = PROCESS.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::at(dir.path().join("store")).open().await.unwrap();
    let rows = |count: u64| -> Vec<Change> {
        (0..count).map(|n| (n.to_be_bytes().to_vec(), Some(vec![7; 1_100]))).collect()
    };
    store.apply(rows(1_000)).await.unwrap();
    let before = allocated();
    store.apply(rows(16_000)).await.unwrap();
    let grown = allocated().saturating_sub(before);
    assert!(grown < 40 << 20, "{grown} bytes for 15,000 rows of 1,108");
    store.close().await.unwrap();
}

/// A node scans all rows at its start and for each snapshot. The pages of a backlog must not stay in memory a second time.
#[tokio::test]
async fn scanned_rows_do_not_stay_in_the_cache() {
    const ROWS: u64 = 25_000;
    const ROW_BYTES: usize = 4_000;

    let _process = PROCESS.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::at(dir.path().join("store")).open().await.unwrap();
    let key = |number: u64| number.to_be_bytes().to_vec();

    for first in (0..ROWS).step_by(1_000) {
        let rows = (first..first + 1_000).map(|number| (key(number), Some(vec![7; ROW_BYTES])));
        store.apply(rows.collect()).await.unwrap();
    }

    let before = allocated();
    for first in (0..ROWS).step_by(200) {
        assert_eq!(store.scan(key(first), key(first + 200), 1 << 20).await.unwrap().len(), 200);
    }

    let grown = allocated().saturating_sub(before);
    assert!(grown < 30 << 20, "{grown} bytes for a scan of 100 MB");
    store.close().await.unwrap();
}
