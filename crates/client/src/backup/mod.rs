//! Backs up virtual hosts to files, and restores them.

mod error;
mod export;
mod format;
mod frames;
mod restore;

pub use error::{BackupError, FormatError, RestoreError};
pub use export::BackupSource;
pub use format::{BackupItem, BackupReader, BackupWriter, VhostSummary};
pub use restore::{LoadedRestore, RestoredVhost};
