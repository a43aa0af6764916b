//! Finds the newest segment (file of the log) on a simulated disk, by the same rules as a starting node. The simulator
//! uses it to choose which file to damage.

use super::replay::{list, open_file};
use super::scan::{OnDestroyed, scan};
use crate::disk::{Disk, SimDisk};
use futures::FutureExt;
use std::pin::pin;

/// Returns the path of the segment that the next start would treat as the newest, or `None` if the log is empty. A
/// start deletes any later segment files, because their first write is incomplete.
///
/// Reads a copy of `disk`, so the call does not change the files, faults or random numbers of a simulation.
pub fn newest_segment(disk: &SimDisk) -> Option<String> {
    let copy = disk.copy_files().mount();
    // The copy has no latency. Its calls only yield, so polling completes them without a runtime.
    let mut search = pin!(tokio::task::unconstrained(find_newest_segment(&*copy)));
    loop {
        if let Some(path) = search.as_mut().now_or_never() {
            return path;
        }
    }
}

async fn find_newest_segment(disk: &dyn Disk) -> Option<String> {
    for segment in list(disk).await.ok()?.segments.into_iter().rev() {
        let file = open_file(disk, &segment.path(), false).await.ok()?;
        match scan(&file, segment, None, OnDestroyed::Fail).await {
            Ok(scan) if !scan.is_first_write_complete() => {}
            // A start does not skip a damaged segment either. It reports the damage.
            Ok(_) | Err(_) => return Some(segment.path()),
        }
    }
    None
}
