//! Keeps only a few segment files open, so that a large backlog cannot use up the process's file descriptors.

use super::Log;
use super::segment::SegmentId;
use super::state::State;
use crate::disk::DiskFile;
use crate::error::{Result, io};
use quorate_types::simulation;
use std::sync::Arc;

/// The most sealed segments whose file is open. Readers move through the log in order, so each needs one at a time.
const OPEN_SEALED_MAX: u64 = 32;

/// A segment with its open file.
pub(crate) struct OpenSegment {
    pub(crate) id: SegmentId,
    pub(crate) file: Arc<dyn DiskFile>,
}

impl Log {
    /// Returns a segment, and opens its file if necessary. Returns `None` if the segment has been retired.
    pub(crate) async fn open_segment(&self, number: u64) -> Result<Option<OpenSegment>> {
        let found = self.state.lock().segments.get(&number).map(|segment| (segment.id, segment.file.clone()));
        let Some((id, file)) = found else { return Ok(None) };
        if let Some(file) = file {
            return Ok(Some(OpenSegment { id, file }));
        }

        let opened = self.disk.open(&id.path(), false).await;

        let mut state = self.state.lock();
        let Some(segment) = state.segments.get_mut(&number) else { return Ok(None) };
        let file = opened.map_err(io("opening", &id.path()))?;
        if segment.file.replace(Arc::clone(&file)).is_none() {
            state.close_later(number);
        }

        Ok(Some(OpenSegment { id, file }))
    }
}

impl State {
    /// Records that a sealed segment has an open file. Closes the file that has been open longest if there are too many.
    pub(super) fn close_later(&mut self, number: u64) {
        self.open_sealed.push_back(number);

        if self.open_sealed.len() as u64 > simulation::page_size(OPEN_SEALED_MAX)
            && let Some(oldest) = self.open_sealed.pop_front()
        {
            self.update_segment(oldest, |segment| segment.file = None);
        }
    }
}
