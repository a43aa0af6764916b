//! Converts the state machine to rows (key-value records) and rebuilds it from rows. The row formats are defined in
//! [`crate::rows`].

use super::{GroupState, Machine};
use crate::codec::encode_row;
use crate::op_error::UnsupportedVersion;
use crate::op_error::refuse_if;
use crate::paged::RowSource;
use crate::rows::dirty::DirtyRows;
use crate::rows::{self, LoadError, RowKey, group::Meta};
use crate::sessions::producers::Producers;
use crate::sessions::reply_cache::ReplyPage;
use crate::vhost::{RunningSum, VhostState};
use bytes::Bytes;
use quorate_types::{GroupId, SessionId, simulation};
use std::collections::{BTreeMap, BTreeSet};

impl Machine {
    /// How many rows changed since the last call of [`Self::take_changes`].
    pub fn changed_row_count(&self) -> usize {
        self.dirty.len()
    }

    /// Returns the rows that changed since the last call, in key order. A value of `None` means that the row was
    /// deleted.
    ///
    /// Values normally stay within 64 KiB. A page of a reply cache can be larger, if it holds the reply to an operation
    /// with thousands of settlements or publishes.
    pub fn take_changes(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        if let GroupState::Vhost(vhost) = &self.state {
            self.queue_sum.update(vhost, self.dirty.queues());
        }

        let keys = std::mem::take(&mut self.dirty).into_keys();
        if let Some(vhost) = self.vhost_mut() {
            keys.iter().for_each(|key| _ = vhost.pack(*key));
        }

        keys.into_iter().map(|key| (key.encode(), self.row(key))).collect()
    }

    /// Returns all rows, in key order.
    pub fn image(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.keys().into_iter().filter_map(|key| Some((key.encode(), self.row(key)?))).collect()
    }

    /// Returns the rows that hold the blocks, dead letters and waiting messages, in key order ([`crate::is_page_row`]).
    ///
    /// Right after [`Self::take_changes`], all values share their memory with the state. The call then takes about 0.1 µs
    /// for each row, and a row has up to 256 messages. The iterator encodes the keys, so a caller can release its lock first.
    pub fn pages(&self) -> impl Iterator<Item = (Vec<u8>, Bytes)> + use<> {
        let mut rows = Vec::new();
        self.vhost().into_iter().flat_map(VhostState::pages).for_each(|row| rows.push(row));

        rows.into_iter().map(|(key, row)| (key.encode(), row))
    }

    /// Rebuilds a state machine from its rows, which may be in any order. The result behaves exactly like the state
    /// machine that the rows were taken from. It shares the memory of the [pages](Self::pages).
    ///
    /// # Errors
    /// [`LoadError`] if the state has an unsupported version, or if a row has an unknown key, is malformed, refers to a
    /// missing row or contradicts other rows.
    pub fn load(
        group: GroupId,
        rows: impl IntoIterator<Item = (Vec<u8>, impl Into<Bytes>)>,
    ) -> Result<Self, LoadError> {
        Self::load_from(RowSource::Foreign, group, rows)
    }

    /// Like [`Self::load`], for rows that this node has written and protected with checksums. It reads only the summary
    /// of each page, so it is fast even for millions of waiting messages.
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub fn load_own(
        group: GroupId,
        rows: impl IntoIterator<Item = (Vec<u8>, impl Into<Bytes>)>,
    ) -> Result<Self, LoadError> {
        Self::load_from(RowSource::Own, group, rows)
    }

    fn load_from(
        source: RowSource,
        group: GroupId,
        rows: impl IntoIterator<Item = (Vec<u8>, impl Into<Bytes>)>,
    ) -> Result<Self, LoadError> {
        let mut machine = Self::new(group);
        let (mut sorted, mut unknown_key) = (BTreeMap::new(), None);
        for (bytes, value) in rows {
            match RowKey::decode(&bytes) {
                Some(key) => _ = sorted.insert(key, value.into()),
                None => unknown_key = Some(bytes),
            }
        }
        // Report an unknown key only after the first row (`Meta`) is loaded. If the state has a newer version, unknown
        // rows are expected and the version is the more useful error.
        let rows_to_load = if unknown_key.is_some() { 1 } else { sorted.len() };
        for (key, value) in sorted.iter().take(rows_to_load) {
            machine.load_row(*key, value, source)?;
        }
        if let Some(unknown_key) = unknown_key {
            return Err(LoadError::Key(unknown_key));
        }
        // A virtual host that is being restored does not have all of its rows yet. The last step of the restore calls
        // `finish_loading`.
        if let GroupState::Vhost(vhost) = &mut machine.state
            && !vhost.is_restoring()
        {
            if source == RowSource::Foreign {
                vhost.check_foreign_rows()?;
                refuse_if!(!vhost.entries_match_blocks(), LoadError::contradiction(RowKey::EntryPage(0)));
            }
            vhost.finish_loading(|session| machine.sessions.node(session).is_some())?;
        }
        machine.queue_sum = machine.vhost().map(RunningSum::of).unwrap_or_default();

        // Without rows the state machine is new, and its first checkpoint must write the initial rows.
        if !sorted.is_empty() {
            machine.dirty = DirtyRows::default();
        }
        Ok(machine)
    }

    fn keys(&self) -> BTreeSet<RowKey> {
        let mut keys = match &self.state {
            GroupState::Vhost(vhost) => vhost.row_keys(),
            GroupState::System(system) => system.keys(),
        };
        keys.extend([RowKey::Meta, RowKey::Limits]);
        for (id, session) in self.sessions.iter() {
            keys.insert(RowKey::Session(*id));
            keys.extend(session.reply_row_keys(*id));
        }
        let producers = &self.sessions.producers;
        keys.extend((!producers.expired.is_empty()).then_some(RowKey::ExpiredProducers));
        keys.extend((!producers.fenced.is_empty()).then_some(RowKey::FencedProducers));
        keys
    }

    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        let Producers { expired, fenced, .. } = &self.sessions.producers;
        match (key, &self.state) {
            (RowKey::Meta, _) => Some(encode_row(&self.meta())),
            (RowKey::Limits, _) => Some(encode_row(&self.limits)),
            (RowKey::Session(id), _) => self.sessions.get(id).map(encode_row),
            (RowKey::ReplyPage(id, page), _) => {
                let session_id = self.sessions.producers.by_first_session(id).unwrap_or(id);
                self.sessions.get(session_id)?.replies.pages().get(&page).map(encode_row)
            }
            (RowKey::ExpiredProducers, _) => (!expired.is_empty()).then(|| encode_row(expired)),
            (RowKey::FencedProducers, _) => (!fenced.is_empty()).then(|| encode_row(fenced)),
            (_, GroupState::Vhost(vhost)) => vhost.row(key),
            (_, GroupState::System(system)) => system.row(key),
        }
    }

    fn meta(&self) -> Meta {
        let meta = Meta {
            applied: self.applied,
            now: self.now,
            hash: self.hash,
            version: self.version,
            last_session: self.sessions.last_id,
            ..Meta::default()
        };
        match &self.state {
            GroupState::Vhost(vhost) => vhost.complete_meta(meta),
            GroupState::System(s) => Meta { last_vhost: s.last_vhost, last_group: s.last_group, ..meta },
        }
    }

    pub(crate) fn load_row(
        &mut self,
        key: RowKey,
        bytes: &Bytes,
        source: RowSource,
    ) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        match key {
            RowKey::Meta => self.load_meta(&rows::group::decode_meta(bytes).map_err(invalid_row)?)?,
            RowKey::Limits => self.limits = rows::decode(key, bytes)?,
            RowKey::Session(id) => {
                let mut session = rows::group::decode_session(bytes).map_err(invalid_row)?;
                if simulation::bug_enabled("a snapshot loses session sequence numbers") {
                    session.last_sequence = 0;
                }
                if session.producer().is_some_and(|p| self.sessions.producer(&p.name).is_some()) {
                    return Err(LoadError::contradiction(key));
                }
                self.sessions.insert(id, session);
            }
            RowKey::ExpiredProducers => self.sessions.producers.expired = rows::decode(key, bytes)?,
            RowKey::FencedProducers => self.sessions.producers.fenced = rows::decode(key, bytes)?,
            RowKey::ReplyPage(id, first) => self.load_reply_page(id, first, rows::decode(key, bytes)?)?,
            _ => match &mut self.state {
                GroupState::Vhost(vhost) if key.is_packed_page() => {
                    vhost.load_page(key, bytes.clone(), source)?
                }
                GroupState::Vhost(vhost) => vhost.load_row(key, bytes)?,
                GroupState::System(system) => system.load_row(key, bytes)?,
            },
        }
        Ok(())
    }

    fn load_meta(&mut self, meta: &Meta) -> Result<(), LoadError> {
        if meta.version > Self::VERSION {
            return Err(LoadError::Newer(UnsupportedVersion { needed: meta.version, known: Self::VERSION }));
        }
        self.version = meta.version;
        (self.applied, self.now, self.hash) = (meta.applied, meta.now, meta.hash);
        self.sessions.last_id = meta.last_session;
        match &mut self.state {
            GroupState::Vhost(vhost) => vhost.load_meta(meta),
            GroupState::System(s) => (s.last_vhost, s.last_group) = (meta.last_vhost, meta.last_group),
        }
        Ok(())
    }

    fn load_reply_page(&mut self, id: SessionId, first: u64, page: ReplyPage) -> Result<(), LoadError> {
        let key = RowKey::ReplyPage(id, first);
        let session_id = self.sessions.producers.by_first_session(id).unwrap_or(id);
        let session = self.sessions.get(session_id).ok_or_else(|| LoadError::dangling(key))?;
        if simulation::bug_enabled("a snapshot loses session sequence numbers") {
            return Ok(());
        }
        let end = first.checked_add(u64::from(page.count));
        if page.count == 0 || end.is_none_or(|end| end - 1 > session.last_sequence) {
            return Err(LoadError::contradiction(key));
        }
        self.sessions.insert_reply_page(session_id, first, page);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_version_is_reported_before_unknown_rows() {
        let load = |version| {
            let meta = encode_row(&Meta { version, ..Meta::default() });
            Machine::load(GroupId::SYSTEM, [(vec![255], vec![]), (RowKey::Meta.encode(), meta)]).err()
        };
        let (needed, known) = (Machine::VERSION + 1, Machine::VERSION);
        assert_eq!(load(needed), Some(LoadError::Newer(UnsupportedVersion { needed, known })));
        assert_eq!(load(known), Some(LoadError::Key(vec![255])));
        let without = Machine::load(GroupId::SYSTEM, [(vec![255], vec![])]);
        assert_eq!(without.err(), Some(LoadError::Key(vec![255])));
    }
}
