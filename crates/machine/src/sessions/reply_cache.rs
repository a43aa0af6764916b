//! The reply cache of a session, from which a retry receives the original result.
//!
//! Replies are stored in encoded form, about 15 bytes each. They are grouped into pages, and each page is one row. The
//! *window* is the number of most recent operations whose replies a retry can still receive.

use crate::codec;
use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most replies in one page. Kept small, because each new reply makes the next checkpoint rewrite its page.
const PAGE_REPLIES_MAX: u32 = 64;
/// A page of this size accepts no more replies. The limit leaves room in the row for one last large reply.
const PAGE_BYTES_MAX: usize = 16 << 10;

/// While the pages of a session exceed this size, the oldest ones are evicted early. The newest page always stays.
///
/// Ordinary replies never reach the limit: a full window of them takes about 200 KiB. It stops a consumer that
/// repeatedly settles ten thousand ranges at once from filling the memory of every replica.
const BYTES_MAX: usize = 16 << 20;

/// Replaces [`BYTES_MAX`] when the new reply confirms a publish or a commit, because there can be many publishers. A
/// reply for several topics takes about six bytes per topic, so over 100,000 results fit, which is more than a
/// publisher has unconfirmed.
const PUBLISHED_BYTES_MAX: usize = 1 << 20;

/// A reply together with its encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedReply<'a> {
    pub(crate) reply: &'a Reply,
    /// The reply as encoded by [`codec::append`].
    pub(crate) bytes: &'a [u8],
}

/// The encoded replies to consecutive operations, each prefixed with its length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplyPage {
    pub(crate) count: u32,
    pub(crate) bytes: Vec<u8>,
}

impl ReplyPage {
    fn push(&mut self, reply: &[u8]) {
        codec::append(&mut self.bytes, &reply.len());
        self.bytes.extend_from_slice(reply);
        self.count += 1;
    }

    fn is_full(&self) -> bool {
        self.count >= PAGE_REPLIES_MAX || self.bytes.len() >= PAGE_BYTES_MAX
    }

    fn get(&self, nth: u64) -> Option<Reply> {
        let mut rest = self.bytes.as_slice();
        for _ in 0..nth {
            let len: usize = codec::take(&mut rest)?;
            rest = rest.get(len..)?;
        }
        let _: usize = codec::take(&mut rest)?;
        codec::take(&mut rest)
    }
}

/// The most recent replies of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplyCache {
    /// Pages by the sequence number of their first reply.
    pages: BTreeMap<u64, ReplyPage>,
    /// Total size of all pages, in bytes. Not stored, but computed from `pages`.
    bytes: usize,
}

impl ReplyCache {
    /// Inserts a page that was loaded from its row.
    pub(crate) fn insert(&mut self, first: u64, page: ReplyPage) {
        self.bytes += page.bytes.len();
        if let Some(replaced) = self.pages.insert(first, page) {
            self.bytes -= replaced.bytes.len();
        }
    }

    /// The pages, by the sequence number of their first reply.
    pub(crate) fn pages(&self) -> &BTreeMap<u64, ReplyPage> {
        &self.pages
    }

    /// Total size of all pages, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Caches the reply to operation `sequence`, which must be the session's next operation, and evicts old pages.
    ///
    /// A page is evicted when all its replies are outside the window of the last `window` operations, or when the cache
    /// is too large. `share_bytes` is a hard limit, which can evict even the new reply. `touch` is called with the key
    /// of every page that changed or was evicted.
    pub(crate) fn push(
        &mut self,
        sequence: u64,
        encoded: EncodedReply<'_>,
        (window, share_bytes): (u32, usize),
        mut touch: impl FnMut(u64),
    ) {
        let first = match self.pages.last_key_value() {
            Some((first, page)) if !page.is_full() && first + u64::from(page.count) == sequence => *first,
            _ => sequence,
        };
        let page = self.pages.entry(first).or_default();
        let old_len = page.bytes.len();
        page.push(encoded.bytes);
        self.bytes += page.bytes.len() - old_len;
        touch(first);
        let bytes_max = match encoded.reply {
            Ok(Answer::Published { .. } | Answer::Committed { .. }) => PUBLISHED_BYTES_MAX,
            _ => BYTES_MAX,
        };
        while let Some(oldest) = self.pages.first_entry() {
            let last_in_page = oldest.key() + u64::from(oldest.get().count) - 1;
            let in_window = last_in_page.saturating_add(u64::from(window)) > sequence;
            let is_open = *oldest.key() == first;
            if in_window && self.bytes <= share_bytes && (self.bytes <= bytes_max || is_open) {
                return;
            }
            touch(*oldest.key());
            self.bytes -= oldest.remove().bytes.len();
        }
    }

    /// The cached reply to operation `sequence` of a session whose last operation is `last`.
    ///
    /// Returns [`OpError::ReplyEvicted`] if the operation is outside the window, or if its reply was evicted early. All
    /// replicas return the same result, because the pages are replicated state.
    pub(crate) fn get(&self, sequence: u64, last: u64, window: u32) -> Reply {
        let in_window = sequence.saturating_add(u64::from(window)) > last;
        let page = self.pages.range(..=sequence).next_back().filter(|_| in_window);
        page.and_then(|(first, page)| page.get(sequence - first))
            .unwrap_or(Err(OpError::ReplyEvicted { sequence, window }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::applied::{Appended, SettleResult};
    use quorate_types::{LogId, Reason};
    use std::collections::BTreeSet;

    fn push(cache: &mut ReplyCache, sequence: u64, reply: &Reply, max: u32, touch: impl FnMut(u64)) {
        let mut bytes = Vec::new();
        codec::append(&mut bytes, reply);
        cache.push(sequence, EncodedReply { reply, bytes: &bytes }, (max, usize::MAX), touch);
    }

    fn reply(n: u64) -> Reply {
        match n % 3 {
            0 => Ok(Answer::Purged { messages: n }),
            1 => Ok(Answer::Settled { results: vec![SettleResult { settled: n, stale: 1 }] }),
            _ => Err(OpError::TopicNotFound(n.to_string())),
        }
    }

    #[test]
    fn cached_replies_are_returned_and_older_ones_are_duplicates() {
        let mut cache = ReplyCache::default();
        let mut pages = BTreeSet::new();
        for n in 1..=1_000 {
            push(&mut cache, n, &reply(n), 150, |page| {
                pages.insert(page);
            });
        }
        for n in 851..=1_000 {
            assert_eq!(cache.get(n, 1_000, 150), reply(n));
        }
        for n in [0, 1, 849, 850] {
            assert_eq!(cache.get(n, 1_000, 150).map_err(|r| r.reason()), Err(Reason::Duplicate));
        }
        assert!(cache.pages.len() <= 4, "old pages were not evicted");
        assert!(cache.pages.keys().all(|page| pages.contains(page)));
    }

    #[test]
    fn largest_replies_stay_within_the_size_limit() {
        let mut cache = ReplyCache::default();
        let results = vec![SettleResult { settled: 0, stale: u64::MAX }; 10_000];
        let reply = Ok(Answer::Settled { results });
        let mut touched = BTreeSet::new();
        for n in 1..=1_000 {
            push(&mut cache, n, &reply, 10_000, |page| {
                touched.insert(page);
            });
        }
        let bytes: usize = cache.pages.values().map(|page| page.bytes.len()).sum();
        assert_eq!(bytes, cache.bytes);
        assert!(bytes <= BYTES_MAX && bytes > BYTES_MAX / 2, "{bytes}");
        assert_eq!(cache.get(1_000, 1_000, 10_000), reply);
        assert_eq!(cache.get(1, 1_000, 10_000).map_err(|r| r.reason()), Err(Reason::Duplicate));
        assert!(cache.pages.keys().all(|page| touched.contains(page)));
    }

    #[test]
    fn replies_for_many_topics_stay_cached_for_100_000_messages() {
        let mut cache = ReplyCache::default();
        let reply = |n: u64| {
            let outcomes =
                vec![
                    Ok(Appended { first_offset: 60_000 + n, count: 1, routed: 1, ..Appended::default() });
                    1_000
                ];
            Ok(Answer::Published { outcomes, log_id: LogId { term: 9, index: 1 << 40 } })
        };
        (1..=1_000).for_each(|n| push(&mut cache, n, &reply(n), 10_000, |_| {}));
        assert!(cache.bytes <= PUBLISHED_BYTES_MAX, "{}", cache.bytes);
        assert_eq!(
            cache.get(901, 1_000, 10_000),
            reply(901),
            "the reply from 100,000 messages ago must still be cached"
        );
    }

    #[test]
    fn page_of_large_replies_stays_small() {
        let mut cache = ReplyCache::default();
        let results = vec![SettleResult { settled: 1_000, stale: 0 }; 4_000];
        (1..=20).for_each(|n| {
            push(&mut cache, n, &Ok(Answer::Settled { results: results.clone() }), 100, |_| {})
        });
        assert!(cache.pages.values().all(|page| page.bytes.len() <= PAGE_BYTES_MAX + 20_000));
        assert_eq!(cache.get(3, 20, 100), Ok(Answer::Settled { results }));
    }
}
