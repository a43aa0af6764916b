//! Creates the rows of a backup from a point-in-time copy of a virtual host's state.
//!
//! A [`Block`] records where consecutive messages of a topic are in the log. Its row is backed up with the payloads.

use crate::codec::encode_row;
use crate::context::Context;
use crate::machine::Machine;
use crate::op::restore::{ContentHash, EncodedRow, VhostHeader};
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use crate::sessions::{Session, SessionKind};
use crate::source_entry::SourceEntry;
use crate::vhost::Block;
use crate::vhost::VhostState;
use bytes::Bytes;
use quorate_types::{Limits, LogId, Millis, SessionId};

/// Number of blocks that a backup looks up at a time. They take 3 MB.
const BLOCKS_PER_BATCH: u64 = 16_384;

/// The content of a virtual host, except for the message payloads. A restore loads `header`, `rows`, the entries and
/// `trailing_rows`, in this order.
#[derive(Clone, Debug, Default)]
pub struct VhostBackup {
    /// The last log entry that the backup includes.
    pub log_id: LogId,
    /// The version of the group. A cluster with an older version refuses the backup.
    pub version: u32,
    /// The data for the first step of a restore.
    pub header: VhostHeader,
    /// The rows of each producer, then the rows of topics and queues and their dependent rows in key order.
    pub rows: Vec<EncodedRow>,
    /// Rows that describe blocks, and so must be restored after them: the key index, cancelled messages, and which blocks
    /// have superseded messages.
    pub trailing_rows: Vec<EncodedRow>,
    /// The hash of the rows, and of the blocks in the entries that were returned so far.
    hash: ContentHash,
    vhost: Box<VhostState>,
    /// Entries that were looked up and not yet returned, the next one last.
    batch: Vec<SourceEntry>,
    /// The log index at which the next batch starts.
    next_index: u64,
}

impl Machine {
    /// Converts this virtual host into a backup. Returns `None` for the system group, during a restore, and before the first
    /// log entry.
    ///
    /// Leased messages are requeued and keep their attempt counts. Queues that have an owner are left out, links are paused, and
    /// MQTT connections count as lost.
    ///
    /// The backup shares the pages of the state. Its time grows with the number of rows, so call this on a state
    /// machine that was loaded from a copy of the rows, not on a live replica.
    #[must_use]
    pub fn into_backup(mut self) -> Option<VhostBackup> {
        let log_id = self.applied()?;
        let now = self.now();
        let version = self.version();
        let producers = self.numbered_producers();

        // No tick follows, so the messages of deleted queues must be removed at once.
        let limits = Limits { transitions_max: u32::MAX, ..self.limits().clone() };
        let mut ctx = Context::new(log_id, now, version, limits, DirtyRows::default());
        let vhost = self.vhost_mut().filter(|vhost| !vhost.is_restoring())?;
        vhost.detach_all_consumers(&mut ctx);
        vhost.end_mqtt_connections(&mut ctx);
        vhost.reset_lifetimes(&mut ctx);
        vhost.pause_links();

        let header = vhost.backup_header(now, producers.len() as u64);
        let mut backup = VhostBackup { log_id, version, header, ..VhostBackup::default() };
        for (number, session) in producers {
            backup.add_producer(number, &session);
        }

        let vhost = self.vhost_mut()?;
        for key in vhost.row_keys() {
            let rows = match key {
                RowKey::Consumer(_)
                | RowKey::VhostStatus
                | RowKey::Restore
                | RowKey::BlockPage(..)
                | RowKey::EntryPage(_) => continue,
                RowKey::KeyIndex(..) | RowKey::Superseded(..) | RowKey::Cancelled(..) => {
                    &mut backup.trailing_rows
                }
                _ => &mut backup.rows,
            };
            let value = vhost.page(key).or_else(|| vhost.row(key).map(Bytes::from));
            rows.extend(value.map(|value| hash_row(&mut backup.hash, key, value)));
        }

        *backup.vhost = std::mem::take(vhost);
        Some(backup)
    }

    /// The sessions of all producers, ordered by name and numbered from 1.
    fn numbered_producers(&self) -> Vec<(SessionId, Session)> {
        let sessions = self.sessions.producers.sessions().filter_map(|id| self.sessions.get(id));
        (1..).map(SessionId::new).zip(sessions.cloned()).collect()
    }
}

impl VhostBackup {
    /// The state that the backup has.
    pub fn state(&self) -> &VhostState {
        &self.vhost
    }

    /// Returns the next log entry whose payloads are needed, in log order.
    pub fn next_entry(&mut self) -> Option<SourceEntry> {
        while self.batch.is_empty() {
            let indexes = self.vhost.backup_batch(self.next_index, BLOCKS_PER_BATCH);

            self.next_index = indexes.last()? + 1;
            self.batch = self.vhost.source_entries(&indexes);
            self.batch.reverse();
        }

        let entry = self.batch.pop()?;
        entry.hashed_rows().for_each(|(key, value)| self.hash.add(&key, &value));
        Some(entry)
    }

    /// The hash of all rows. Skips the entries that [`Self::next_entry`] has not returned.
    pub fn finish(&mut self) -> ContentHash {
        while self.next_entry().is_some() {}

        self.hash
    }

    /// Adds the rows of a producer, with `number` in place of its session id. The restored virtual host assigns a new session
    /// id.
    fn add_producer(&mut self, number: SessionId, session: &Session) {
        let Some(producer) = session.producer() else { return };
        let kind = SessionKind::Producer(Box::new(producer.with_first_session(number)));
        let numbered = Session { kind, last_active: Millis::default(), ..session.clone() };
        let key = RowKey::Session(number);
        self.rows.push(hash_row(&mut self.hash, key, encode_row(&numbered).into()));
        for (first, page) in session.replies.pages() {
            let key = RowKey::ReplyPage(number, *first);
            self.rows.push(hash_row(&mut self.hash, key, encode_row(page).into()));
        }
    }
}

/// Adds a row to the hash and returns it.
fn hash_row(hash: &mut ContentHash, key: RowKey, value: Bytes) -> EncodedRow {
    let key = key.encode();
    hash.add(&key, &value);

    EncodedRow { key, value }
}

/// The form of a block's row that is hashed: without its location in the log.
pub(super) fn hashed_form(block: &Block) -> Vec<u8> {
    encode_row(&Block { index: 0, start: 0, ..block.clone() })
}
