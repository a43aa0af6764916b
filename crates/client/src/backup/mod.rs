//! Backs up namespaces to files, and restores them.

mod error;
mod export;
mod format;
mod frames;
mod restore;

pub use error::{BackupError, FormatError, RestoreError};
pub use export::BackupSource;
pub use format::{BackupItem, BackupReader, BackupWriter, NamespaceSummary, ShardSummary};
pub use restore::RestoredNamespace;

use crate::channel::Channel;
use quorate_wire::CLIENT_BYTES_MAX;
use quorate_wire::v1::backup_client::BackupClient;

fn backup_client(channel: Channel) -> BackupClient<Channel> {
    BackupClient::new(channel).max_decoding_message_size(CLIENT_BYTES_MAX)
}
