//! Stores, pauses and deletes links.

use std::sync::Arc;

use crate::codec::encoded_len;
use crate::context::Context;
use crate::op_error::refuse_if;
use crate::rows::{self, RowKey};
use crate::{
    Answer, KeyHash, Limit, LimitUse, Link, LinkChange, LinkKey, LinkPause, Links, LoadError, OpError, Reply,
};

/// Each link is a task of the leader, with up to two connections.
const LINKS_MAX: usize = 1_000;
/// Includes the rows of deleted links. All links can be deleted and defined again before the leader has removed one row.
const ROWS_MAX: usize = 2 * LINKS_MAX;
/// Keeps every row well below 64 KiB.
const LINK_BYTES_MAX: usize = 16 << 10;
/// All links still fit into one response.
const TOTAL_BYTES_MAX: usize = 3 << 20;

// These methods take the `Arc`, because only a change may replace the allocation. See `VhostState::links`.
impl Links {
    pub(crate) fn limit_uses(&self) -> [LimitUse; 2] {
        let bytes: usize = self.iter().map(|link| link.definition.len()).sum();

        [
            LimitUse::new("links", self.iter().count(), LINKS_MAX),
            LimitUse::new("bytes of links", bytes, TOTAL_BYTES_MAX),
        ]
    }

    pub(crate) fn change(self: &mut Arc<Self>, change: &LinkChange, ctx: &mut Context) -> Reply {
        ctx.count_steps(self.0.len() as u64);

        match change {
            LinkChange::Put(link) => return self.put(link, ctx),
            LinkChange::Delete(key) => self.delete(key, ctx)?,
            LinkChange::SetPaused(key, pause) => {
                let mut link = self.existing(key)?.clone();
                if link.pause != LinkPause::Imported || *pause == LinkPause::None {
                    link.pause = *pause;
                }
                link.is_restored &= link.is_paused();
                self.store(link, ctx);
            }
            LinkChange::Restart(key) => {
                let mut link = self.existing(key)?.clone();
                link.restarts = link.restarts.wrapping_add(1);
                self.store(link, ctx);
            }
            LinkChange::Finish(finished) => {
                let current = self.get(&finished.key);
                if current
                    .is_some_and(|link| link.id == finished.id && link.definition == finished.definition)
                {
                    self.delete(&finished.key, ctx)?;
                }
            }
            LinkChange::Forget(id) => self.remove_row(Link::hash_when_deleted(id), ctx),
        }
        Ok(Answer::Done)
    }

    /// Prepares a copy of the virtual host, such as a backup or a promoted standby. The original may still run, so the copy
    /// must not take messages from another broker, or delete its queues.
    pub(crate) fn pause_all(self: &mut Arc<Self>) {
        let links = &mut Arc::make_mut(self).0;
        links.retain(|_, link| !link.is_deleted);

        for link in links.values_mut().map(Arc::make_mut) {
            if !link.is_paused() {
                link.pause = LinkPause::Requested;
            }
            link.is_restored = true;
        }
    }

    pub(crate) fn load(self: &mut Arc<Self>, key: KeyHash, bytes: &[u8]) -> Result<(), LoadError> {
        let link: Link = rows::decode(RowKey::Link(key), bytes)?;
        refuse_if!(link.hash() != key, LoadError::contradiction(RowKey::Link(key)));

        Arc::make_mut(self).0.insert(key, Arc::new(link));
        Ok(())
    }

    fn put(self: &mut Arc<Self>, new: &Link, ctx: &mut Context) -> Reply {
        refuse_if!(encoded_len(new) > LINK_BYTES_MAX, Limit::LinkBytes { max: LINK_BYTES_MAX });

        let others = || self.iter().filter(|link| link.key != new.key);
        let bytes = others().map(|link| link.definition.len()).sum::<usize>() + new.definition.len();
        let count = others().count();
        refuse_if!(
            count >= LINKS_MAX || count + self.deleted().count() >= ROWS_MAX || bytes > TOTAL_BYTES_MAX,
            Limit::Links { max: LINKS_MAX, bytes_max: TOTAL_BYTES_MAX }
        );

        let mut link = new.clone();
        let old = self.get(&new.key).filter(|_| !new.is_deleted);
        let is_new = old.is_none();
        if let Some(old) = old {
            link.id = old.id;
            link.restarts = old.restarts;
            link.is_restored = old.is_restored;
            if old.is_paused() {
                link.pause = old.pause;
            }
        }

        self.store(link, ctx);
        Ok(Answer::Created { is_new })
    }

    fn delete(self: &mut Arc<Self>, key: &LinkKey, ctx: &mut Context) -> Result<(), OpError> {
        let deleted = Link { is_deleted: true, ..self.existing(key)?.clone() };

        self.remove_row(key.hash(), ctx);
        self.store(deleted, ctx);
        Ok(())
    }

    fn existing(&self, key: &LinkKey) -> Result<&Link, OpError> {
        self.get(key).map(Arc::as_ref).ok_or_else(|| OpError::LinkNotFound(key.clone()))
    }

    fn store(self: &mut Arc<Self>, link: Link, ctx: &mut Context) {
        let hash = link.hash();

        Arc::make_mut(self).0.insert(hash, Arc::new(link));
        ctx.touch(RowKey::Link(hash));
    }

    fn remove_row(self: &mut Arc<Self>, hash: KeyHash, ctx: &mut Context) {
        if Arc::make_mut(self).0.remove(&hash).is_some() {
            ctx.touch(RowKey::Link(hash));
        }
    }
}
