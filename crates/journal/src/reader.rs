//! Continues a [`Search`] in the journal of this node.

use crate::codec::{Frame, Record};
use crate::files::JournalFile;
use crate::frame_builder::SealedFrame;
use crate::journal::Journal;
use crate::search::{Position, Search};
use bytes::Bytes;

/// One turn reads about this much. Then other searches get theirs, and another node gets its answer in time.
const TURN_BYTES: u64 = 16 << 20;

/// A part of a group's journal.
enum Part {
    File(JournalFile),
    Unwritten(SealedFrame),
}

impl Journal {
    /// Reads for one turn, or up to a gap. Returns whether the search has advanced.
    pub async fn advance(&self, search: &mut Search) -> bool {
        let _only_reader = self.reading.lock().await;
        let parts = self.parts(search).await;
        let moves_before = search.moves;
        let end_bytes = search.read_bytes.saturating_add(TURN_BYTES);

        if let Some(early) = parts.iter().map(Part::first).rfind(|first| first.at < search.since) {
            search.next = search.next.max(early);
        }

        'parts: for part in &parts[part_with(&parts, search.next.index)..] {
            if search.is_finished() || search.read_bytes >= end_bytes {
                break;
            }
            let bytes = self.read(part).await;
            search.read_bytes = search.read_bytes.saturating_add(bytes.len() as u64);

            for frame in Frame::decode_all(&bytes) {
                if !search.read_frame(&frame) {
                    break 'parts;
                }
                tokio::task::consume_budget().await;
            }
        }
        search.moves != moves_before
    }

    /// Adds the names that this node knows to [`Search::consumer_names`]. Each node knows only its own consumers.
    pub async fn find_consumer_names(&self, search: &mut Search) {
        let _only_reader = self.reading.lock().await;
        let parts = self.parts(search).await;

        for (id, index) in search.unnamed_consumers.clone() {
            let mut name = self.group(search.group).lock().consumers.get(id).map(str::to_owned);

            if name.is_none()
                && let Some(part) = parts.get(part_with(&parts, index))
            {
                let bytes = self.read(part).await;
                let frame = Frame::decode_all(&bytes).find(|frame| frame.last.index >= index);

                name = frame.iter().flat_map(Frame::records).find_map(|record| match record {
                    Record::ConsumerName(named, name) if named == id => Some(name.to_owned()),
                    _ => None,
                });
            }

            if let Some(name) = name {
                search.unnamed_consumers.remove(&id);
                search.consumer_names.insert(id, name);
            }
        }
    }

    /// The share of this node's journal that lies before the search, from 0 to 99.
    pub async fn percent_searched(&self, search: &Search) -> u32 {
        let parts = self.parts(search).await;

        u32::try_from(100 * part_with(&parts, search.next.index) / parts.len().max(1)).unwrap_or_default()
    }

    /// The parts in order. Each begins after the entries of the previous ones, apart from repetitions.
    async fn parts(&self, search: &Search) -> Vec<Part> {
        self.is_loaded.wait().await;
        let history = self.history_of(search.timeline);
        let journal = self.group(search.group);
        let journal = journal.lock();

        let mut parts = Vec::from_iter(
            journal.files.iter().copied().filter(|file| file.history == history).map(Part::File),
        );
        let mut last_index = if parts.is_empty() { 0 } else { journal.written_index };

        let unwritten = journal.sealed.iter().cloned().chain(journal.open.as_ref().map(|open| open.seal()));
        for mut frame in unwritten.filter(|_| journal.history == Some(history)) {
            if frame.last_index > last_index {
                frame.first.index = frame.first.index.max(last_index + 1);
                last_index = frame.last_index;
                parts.push(Part::Unwritten(frame));
            }
        }
        parts
    }

    async fn read(&self, part: &Part) -> Bytes {
        match part {
            Part::File(file) => file.read(&*self.disk).await,
            Part::Unwritten(frame) => frame.bytes.clone(),
        }
    }
}

impl Part {
    fn first(&self) -> Position {
        match self {
            Self::File(file) => file.first,
            Self::Unwritten(frame) => frame.first,
        }
    }
}

/// The number of the only part that can have this entry.
fn part_with(parts: &[Part], index: u64) -> usize {
    parts.partition_point(|part| part.first().index <= index).saturating_sub(1)
}
