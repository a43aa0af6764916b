//! Stores, pauses and deletes links.

use std::sync::Arc;

use crate::codec::encoded_len;
use crate::context::Context;
use crate::op_error::refuse_if;
use crate::rows::{self, RowKey};
use crate::{
    Answer, KeyHash, Limit, Link, LinkChange, LinkKey, LinkPause, Links, LoadError, OpError, Reply,
    VhostState,
};

/// Each link is a task of the leader, with up to two connections.
const LINKS_MAX: usize = 1_000;
/// Includes the rows of deleted links. All links can be deleted and defined again before the leader has removed one row.
const ROWS_MAX: usize = 2 * LINKS_MAX;
/// Keeps every row well below 64 KiB.
const LINK_BYTES_MAX: usize = 16 << 10;
/// All links still fit into one response.
const TOTAL_BYTES_MAX: usize = 3 << 20;

impl VhostState {
    /// The links of the virtual host. A change replaces a shared allocation, so [`Arc::ptr_eq`] with a clone detects it.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    pub(crate) fn change_link(&mut self, change: &LinkChange, ctx: &mut Context) -> Reply {
        ctx.count_steps(self.links.0.len() as u64);

        match change {
            LinkChange::Put(link) => return self.put_link(link, ctx),
            LinkChange::Delete(key) => self.delete_link(key, ctx)?,
            LinkChange::SetPaused(key, pause) => {
                let mut link = self.existing_link(key)?.clone();
                if link.pause != LinkPause::Imported || *pause == LinkPause::None {
                    link.pause = *pause;
                }
                link.is_restored &= link.is_paused();
                self.store_link(link, ctx);
            }
            LinkChange::Restart(key) => {
                let mut link = self.existing_link(key)?.clone();
                link.restarts = link.restarts.wrapping_add(1);
                self.store_link(link, ctx);
            }
            LinkChange::Finish(finished) => {
                let current = self.links.get(&finished.key);
                if current
                    .is_some_and(|link| link.id == finished.id && link.definition == finished.definition)
                {
                    self.delete_link(&finished.key, ctx)?;
                }
            }
            LinkChange::Forget(id) => self.remove_link_row(Link::hash_when_deleted(id), ctx),
        }
        Ok(Answer::Done)
    }

    /// Prepares a copy of the virtual host, such as a backup or a promoted standby. The original may still run, so the copy
    /// must not take messages from another broker, or delete its queues.
    pub(crate) fn pause_links(&mut self) {
        let links = &mut Arc::make_mut(&mut self.links).0;
        links.retain(|_, link| !link.is_deleted);

        for link in links.values_mut().map(Arc::make_mut) {
            if !link.is_paused() {
                link.pause = LinkPause::Requested;
            }
            link.is_restored = true;
        }
    }

    pub(crate) fn load_link(&mut self, key: KeyHash, bytes: &[u8]) -> Result<(), LoadError> {
        let link: Link = rows::decode(RowKey::Link(key), bytes)?;
        refuse_if!(link.hash() != key, LoadError::contradiction(RowKey::Link(key)));

        Arc::make_mut(&mut self.links).0.insert(key, Arc::new(link));
        Ok(())
    }

    fn put_link(&mut self, new: &Link, ctx: &mut Context) -> Reply {
        refuse_if!(encoded_len(new) > LINK_BYTES_MAX, Limit::LinkBytes { max: LINK_BYTES_MAX });

        let others = || self.links.iter().filter(|link| link.key != new.key);
        let bytes = others().map(|link| link.definition.len()).sum::<usize>() + new.definition.len();
        let count = others().count();
        refuse_if!(
            count >= LINKS_MAX || count + self.links.deleted().count() >= ROWS_MAX || bytes > TOTAL_BYTES_MAX,
            Limit::Links { max: LINKS_MAX, bytes_max: TOTAL_BYTES_MAX }
        );

        let mut link = new.clone();
        let old = self.links.get(&new.key).filter(|_| !new.is_deleted);
        let is_new = old.is_none();
        if let Some(old) = old {
            link.id = old.id;
            link.restarts = old.restarts;
            link.is_restored = old.is_restored;
            if old.is_paused() {
                link.pause = old.pause;
            }
        }

        self.store_link(link, ctx);
        Ok(Answer::Created { is_new })
    }

    fn delete_link(&mut self, key: &LinkKey, ctx: &mut Context) -> Result<(), OpError> {
        let deleted = Link { is_deleted: true, ..self.existing_link(key)?.clone() };

        self.remove_link_row(key.hash(), ctx);
        self.store_link(deleted, ctx);
        Ok(())
    }

    fn existing_link(&self, key: &LinkKey) -> Result<&Link, OpError> {
        self.links.get(key).map(Arc::as_ref).ok_or_else(|| OpError::LinkNotFound(key.clone()))
    }

    fn store_link(&mut self, link: Link, ctx: &mut Context) {
        let hash = link.hash();

        Arc::make_mut(&mut self.links).0.insert(hash, Arc::new(link));
        ctx.touch(RowKey::Link(hash));
    }

    fn remove_link_row(&mut self, hash: KeyHash, ctx: &mut Context) {
        if Arc::make_mut(&mut self.links).0.remove(&hash).is_some() {
            ctx.touch(RowKey::Link(hash));
        }
    }
}
