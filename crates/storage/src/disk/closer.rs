//! Closes files on a thread of their own.
//!
//! The kernel frees the blocks and cached pages of a deleted file when its last handle is closed. For a log segment that takes up
//! to 100 ms, and a consumer that drains a backlog frees dozens in a row. No other task could use the closing thread in that time.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};

/// The handle of the thread, which exits after the last [`CloseGuard`].
pub(super) struct Closer(pub(super) Sender<Arc<File>>);

/// Keeps a file open. Dropping it passes that reference to the thread.
pub(super) struct CloseGuard {
    file: Option<Arc<File>>,
    closer: Sender<Arc<File>>,
}

impl Closer {
    pub(super) fn start() -> io::Result<Self> {
        let (sender, files) = mpsc::channel();

        std::thread::Builder::new()
            .name("quorate-close".to_owned())
            .spawn(|| files.into_iter().for_each(drop))?;
        Ok(Self(sender))
    }

    /// Drop the guard after the caller's other references to `file`.
    pub(super) fn guard(&self, file: &Arc<File>) -> CloseGuard {
        CloseGuard { file: Some(Arc::clone(file)), closer: self.0.clone() }
    }
}

impl Drop for CloseGuard {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            // If the thread is gone, the file is closed here.
            drop(self.closer.send(file));
        }
    }
}
