//! Stores, pauses and deletes links.

use std::sync::Arc;

use crate::codec::encoded_len;
use crate::context::Context;
use crate::op_error::refuse_if;
use crate::rows::{self, RowKey};
use crate::{Answer, KeyHash, Limit, Link, LinkChange, LinkKey, Links, LoadError, OpError, Reply, Shard};

/// Each link is a task of the leader, with up to two connections.
const LINKS_MAX: usize = 1_000;
/// Keeps every row well below 64 KiB.
const LINK_BYTES_MAX: usize = 16 << 10;
/// All links still fit into one response.
const TOTAL_BYTES_MAX: usize = 3 << 20;

impl Shard {
    /// The links of the namespace. A change replaces the allocation, so [`Arc::ptr_eq`] detects it.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    pub(crate) fn change_link(&mut self, change: &LinkChange, ctx: &mut Context) -> Reply {
        ctx.count_steps(self.links.0.len() as u64);

        match change {
            LinkChange::Put(link) => return self.put_link(link, ctx),
            LinkChange::Delete(key) => {
                self.existing_link(key)?;
                self.store_link(key, None, ctx);
            }
            LinkChange::SetPaused(key, is_paused) => {
                let link = Link { is_paused: *is_paused, ..self.existing_link(key)?.clone() };
                self.store_link(key, Some(link), ctx);
            }
            LinkChange::Restart(key) => {
                let mut link = self.existing_link(key)?.clone();
                link.restarts = link.restarts.wrapping_add(1);
                self.store_link(key, Some(link), ctx);
            }
            LinkChange::Finish(finished) => {
                let current = self.links.get(&finished.key);
                if current
                    .is_some_and(|link| link.id == finished.id && link.definition == finished.definition)
                {
                    self.store_link(&finished.key, None, ctx);
                }
            }
        }
        Ok(Answer::Done)
    }

    /// Prepares the shard for a backup. A restore that is only a test must not take messages from another broker.
    pub(crate) fn pause_links(&mut self) {
        for link in Arc::make_mut(&mut self.links).0.values_mut() {
            Arc::make_mut(link).is_paused = true;
        }
    }

    pub(crate) fn load_link(&mut self, key: KeyHash, bytes: &[u8]) -> Result<(), LoadError> {
        let link: Link = rows::decode(RowKey::Link(key), bytes)?;
        refuse_if!(link.key.hash() != key, LoadError::contradiction(RowKey::Link(key)));

        Arc::make_mut(&mut self.links).0.insert(key, Arc::new(link));
        Ok(())
    }

    fn put_link(&mut self, new: &Link, ctx: &mut Context) -> Reply {
        refuse_if!(encoded_len(new) > LINK_BYTES_MAX, Limit::LinkBytes { max: LINK_BYTES_MAX });

        let others = || self.links.iter().filter(|link| link.key != new.key);
        let bytes = others().map(|link| link.definition.len()).sum::<usize>() + new.definition.len();
        refuse_if!(
            others().count() >= LINKS_MAX || bytes > TOTAL_BYTES_MAX,
            Limit::Links { max: LINKS_MAX, bytes_max: TOTAL_BYTES_MAX }
        );

        let mut link = new.clone();
        let old = self.links.get(&new.key);
        let is_new = old.is_none();
        if let Some(old) = old {
            link.id = old.id;
            link.restarts = old.restarts;
            link.is_paused |= old.is_paused;
        }

        self.store_link(&new.key, Some(link), ctx);
        Ok(Answer::Created { is_new })
    }

    fn existing_link(&self, key: &LinkKey) -> Result<&Link, OpError> {
        self.links.get(key).map(Arc::as_ref).ok_or_else(|| OpError::LinkNotFound(key.clone()))
    }

    fn store_link(&mut self, key: &LinkKey, link: Option<Link>, ctx: &mut Context) {
        let mut links = Links::clone(&self.links);
        match link {
            Some(link) => links.0.insert(key.hash(), Arc::new(link)),
            None => links.0.remove(&key.hash()),
        };

        self.links = Arc::new(links);
        ctx.touch(RowKey::Link(key.hash()));
    }
}
