//! Creates the rows of a backup from a point-in-time copy of a shard's state.
//!
//! A [`Block`] records where consecutive messages of a topic are in the log. Its row is backed up with the payloads.

use super::entry::with_location;
use super::{ContentHash, EncodedRow, ShardHeader, SourceEntry};
use crate::codec::encode_row;
use crate::machine::Machine;
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use crate::sessions::{Session, SessionKind};
use crate::shard::{Block, Context};
use quorate_types::{Limits, LogId, Millis, SessionId};
use std::collections::BTreeMap;

/// The content of a shard, except for the message payloads. A restore loads `header`, `rows`, `entries` and
/// `trailing_rows`, in this order.
#[derive(Clone, Debug, Default)]
pub struct ShardBackup {
    /// The last log entry that the backup includes.
    pub log_id: LogId,
    /// The data for the first step of a restore.
    pub header: ShardHeader,
    /// The rows of each producer, then the rows of topics and subscriptions and their dependent rows in key order.
    pub rows: Vec<EncodedRow>,
    /// The log entries whose payloads are needed, in log order.
    pub entries: Vec<SourceEntry>,
    /// Rows that describe blocks, and so must be restored after them: the key index, the timestamps of merged blocks,
    /// and which blocks have superseded messages.
    pub trailing_rows: Vec<EncodedRow>,
    /// The hash of all rows.
    pub hash: ContentHash,
}

impl Machine {
    /// Converts this shard into a backup. Returns `None` for the system group, during a restore, and before the first
    /// log entry.
    ///
    /// Leased messages are requeued and keep their attempt counts. Subscriptions that have an owner are left out.
    ///
    /// Time and memory grow with the number of rows, so call this on a state machine that was loaded from a copy of the
    /// rows, not on a live replica.
    #[must_use]
    pub fn into_backup(mut self) -> Option<ShardBackup> {
        let log_id = self.applied()?;
        let now = self.now();
        let producers = self.numbered_producers();

        // No tick follows, so the messages of deleted subscriptions must be removed at once.
        let limits = Limits { transitions_max: u32::MAX, ..self.limits().clone() };
        let mut ctx = Context::new(log_id, now, limits, DirtyRows::default());
        let shard = self.shard_mut().filter(|shard| !shard.is_restoring())?;
        shard.detach_all_consumers(&mut ctx);
        shard.reset_lifetimes(&mut ctx);

        let header = ShardHeader {
            place: shard.place,
            now,
            last_topic: shard.last_topic_id,
            last_subscription: shard.last_subscription_id,
            last_binding: shard.last_binding,
            producers: producers.len() as u64,
        };
        let mut backup = ShardBackup { log_id, header, ..ShardBackup::default() };
        for (number, session) in producers {
            backup.add_producer(number, &session);
        }
        let shard = self.shard()?;
        let mut entries: BTreeMap<u64, Vec<(RowKey, Block)>> = BTreeMap::new();
        for key in shard.row_keys() {
            match key {
                RowKey::Consumer(_) | RowKey::ShardStatus | RowKey::Restore => {}
                RowKey::Block(topic, first) => {
                    let Some(block) = shard.topics.get(&topic).and_then(|t| t.blocks.get(&first)) else {
                        continue;
                    };
                    backup.hash.add(&key.encode(), &hashed_form(block));
                    entries.entry(block.index).or_default().push((key, block.clone()));
                }
                RowKey::KeyIndex(..)
                | RowKey::Timestamps(..)
                | RowKey::Superseded(..)
                | RowKey::Cancelled(..) => {
                    backup.trailing_rows.extend(hash_row(&mut backup.hash, key, shard.row(key)));
                }
                _ => backup.rows.extend(hash_row(&mut backup.hash, key, shard.row(key))),
            }
        }
        backup.entries = entries.into_iter().map(|(index, blocks)| SourceEntry { index, blocks }).collect();
        Some(backup)
    }

    /// The sessions of all producers, ordered by name and numbered from 1.
    fn numbered_producers(&self) -> Vec<(SessionId, Session)> {
        let sessions = self.sessions.producers.sessions().filter_map(|id| self.sessions.get(id));
        (1..).map(SessionId::new).zip(sessions.cloned()).collect()
    }
}

impl ShardBackup {
    /// Adds the rows of a producer, with `number` in place of its session id. The restored shard assigns a new session
    /// id.
    fn add_producer(&mut self, number: SessionId, session: &Session) {
        let Some(producer) = session.producer() else { return };
        let kind = SessionKind::Producer(Box::new(producer.with_first_session(number)));
        let numbered = Session { kind, last_active: Millis::default(), ..session.clone() };
        let key = RowKey::Session(number);
        self.rows.extend(hash_row(&mut self.hash, key, Some(encode_row(&numbered))));
        for (first, page) in session.replies.pages() {
            let key = RowKey::ReplyPage(number, *first);
            self.rows.extend(hash_row(&mut self.hash, key, Some(encode_row(page))));
        }
    }
}

/// Adds a row to the hash and returns it.
fn hash_row(hash: &mut ContentHash, key: RowKey, value: Option<Vec<u8>>) -> Option<EncodedRow> {
    let (key, value) = (key.encode(), value?);
    hash.add(&key, &value);
    Some(EncodedRow { key, value })
}

/// The form of a block's row that is hashed: without its location in the log.
pub(super) fn hashed_form(block: &Block) -> Vec<u8> {
    encode_row(&with_location(block.clone(), 0, 0, 0))
}
