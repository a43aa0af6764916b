//! The expected state of a group, as a history of steps. After a power cut, the group must be at the last confirmed
//! step or at a later one.

use quorate_types::LogId;
use std::collections::{BTreeMap, BTreeSet};

/// One entry: term, length, whether it carries a block.
pub(crate) type Entry = (u64, usize, bool);

/// The log of a group after some step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub(crate) vote: Option<Vec<u8>>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) entries: BTreeMap<u64, Entry>,
}

/// The state machine's rows after a checkpoint or install.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rows {
    pub(crate) applied: Option<LogId>,
    pub(crate) rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(crate) term: u64,
    pub(crate) log: Vec<LogState>,
    pub(crate) log_confirmed: usize,
    pub(crate) rows: Vec<Rows>,
    pub(crate) rows_confirmed: usize,
    /// The term and length of each live block by index, including blocks below the purge point.
    pub(crate) live_blocks: BTreeMap<u64, (u64, usize)>,
    /// Blocks whose drop has been requested. They may or may not exist.
    pub(crate) dropping: BTreeSet<u64>,
    /// The last entry and the new blocks of a snapshot whose install has started but not completed. Its content is
    /// committed, so no other entries may be written at those indexes. After a power cut, the same snapshot is sent
    /// again.
    pub(crate) pending_install: Option<(LogId, Vec<u64>)>,
}

impl Model {
    pub(crate) fn new() -> Self {
        Self { term: 1, log: vec![LogState::default()], rows: vec![Rows::default()], ..Self::default() }
    }

    pub(crate) fn current_log(&self) -> LogState {
        self.log.last().cloned().unwrap_or_default()
    }

    pub(crate) fn current_rows(&self) -> Rows {
        self.rows.last().cloned().unwrap_or_default()
    }

    pub(crate) fn step(&mut self, state: LogState) -> usize {
        self.log.push(state);
        self.log.len() - 1
    }

    pub(crate) fn confirm_log(&mut self, step: usize) {
        self.log_confirmed = self.log_confirmed.max(step);
    }

    /// Checks that the state after a power cut is an allowed step, and restarts the history from that step.
    pub(crate) fn check_after_crash(&mut self, log: LogState, rows: Rows) {
        let found = self.log.iter().rposition(|state| *state == log);
        let found = found.unwrap_or_else(|| {
            panic!(
                "the log matches no step of the model: {log:?}\nconfirmed: {:?}\nlast: {:?}",
                self.log[self.log_confirmed],
                self.log.last()
            )
        });
        assert!(
            found >= self.log_confirmed,
            "a confirmed step is lost: {log:?} instead of {:?}",
            self.log[self.log_confirmed]
        );
        let found = self.rows.iter().rposition(|state| *state == rows);
        let found = found.unwrap_or_else(|| panic!("the rows match no step of the model: {rows:?}"));
        assert!(found >= self.rows_confirmed, "a confirmed checkpoint is lost: {rows:?}");
        let entries = &log.entries;
        let purged = log.purged.map(|purged| purged.index);
        self.live_blocks.retain(|index, (term, len)| match entries.get(index) {
            Some(entry) => *entry == (*term, *len, true),
            None => purged.is_some_and(|purged| *index <= purged),
        });
        self.pending_install.take_if(|(last, _)| log.purged == Some(*last));
        self.log = vec![log];
        self.rows = vec![rows];
        (self.log_confirmed, self.rows_confirmed) = (0, 0);
    }

    /// Stops expecting the blocks whose drop has been requested.
    pub(crate) fn forget_dropped(&mut self) {
        let dropping = std::mem::take(&mut self.dropping);
        self.live_blocks.retain(|index, _| !dropping.contains(index));
    }
}
