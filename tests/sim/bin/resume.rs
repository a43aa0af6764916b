//! The `--resume` file, which lists finished seeds so that a long run can be stopped and continued.

use anyhow::{Context, Result, ensure};
use quorate_sim::Report;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The contents of the `--resume` file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Resume {
    #[serde(skip)]
    path: Option<PathBuf>,
    bug: Option<String>,
    /// Finished seeds as inclusive ranges: first → last.
    done: BTreeMap<u64, u64>,
    failed: BTreeSet<u64>,
}

impl Resume {
    /// Reads the file, or starts with no finished seeds if the file does not exist.
    pub(crate) fn open(path: &Path, bug: Option<&str>) -> Result<Self> {
        let mut resume = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice::<Self>(&bytes)
                .with_context(|| format!("{} is not a valid --resume file", path.display()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Self { bug: bug.map(str::to_owned), ..Self::default() }
            }
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        ensure!(resume.bug.as_deref() == bug, "{} is from a run with a different --bug", path.display());
        resume.path = Some(path.to_owned());
        Ok(resume)
    }

    /// Whether the seed has finished.
    pub(crate) fn is_done(&self, seed: u64) -> bool {
        self.done.range(..=seed).next_back().is_some_and(|(_, last)| *last >= seed)
    }

    /// Number of seeds in `from..=to` that have not finished.
    pub(crate) fn remaining(&self, from: u64, to: u64) -> u64 {
        let overlap = |(first, last): (&u64, &u64)| ((*last).min(to) + 1).saturating_sub((*first).max(from));
        (to - from + 1).saturating_sub(self.done.iter().map(overlap).sum())
    }

    /// Whether a seed in `from..=to` has finished and none has failed, in this run or an earlier one.
    pub(crate) fn all_passed(&self, from: u64, to: u64) -> bool {
        self.done.range(..=to).any(|(_, last)| *last >= from) && self.failed.range(from..=to).next().is_none()
    }

    /// Marks the report's seed as finished and rewrites the file.
    pub(crate) fn record(&mut self, report: &Report) -> Result<()> {
        self.insert(report.seed);
        if report.violation.is_some() {
            self.failed.insert(report.seed);
        }
        let Some(path) = &self.path else { return Ok(()) };
        let temp_path = path.with_extension("tmp");
        std::fs::write(&temp_path, serde_json::to_vec_pretty(self)?)?;
        std::fs::rename(&temp_path, path)?;
        Ok(())
    }

    fn insert(&mut self, seed: u64) {
        let (mut first, mut last) = (seed, seed);
        if let Some((before, end)) = self.done.range(..seed).next_back().map(|(f, l)| (*f, *l))
            && end + 1 == seed
        {
            first = before;
        }
        if let Some(end) = self.done.remove(&(seed + 1)) {
            last = end;
        }
        self.done.insert(first, last);
    }

    /// One line that lists the finished and the failed seeds.
    pub(crate) fn summary(&self) -> String {
        let count: u64 = self.done.iter().map(|(first, last)| last - first + 1).sum();
        let ranges: Vec<String> = self.done.iter().map(|(first, last)| format!("{first}..{last}")).collect();
        let failed: Vec<String> = self.failed.iter().map(ToString::to_string).collect();
        let failed = if failed.is_empty() {
            "none failed".to_owned()
        } else {
            format!("failed: {}", failed.join(", "))
        };
        format!("{count} seeds are done ({}), {failed}", ranges.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_seeds_merge_into_ranges() {
        let mut resume = Resume::default();
        for seed in [3, 1, 2, 7, 6] {
            assert!(!resume.is_done(seed));
            resume.insert(seed);
            assert!(resume.is_done(seed));
        }
        assert_eq!(resume.done, BTreeMap::from([(1, 3), (6, 7)]));
        assert!(!resume.is_done(4) && !resume.is_done(8));
        assert_eq!(resume.remaining(1, 10), 5);
        assert_eq!(resume.remaining(2, 6), 2);
    }

    #[test]
    fn result_includes_the_seeds_of_earlier_runs() {
        let resume =
            Resume { done: BTreeMap::from([(1, 9)]), failed: BTreeSet::from([7]), ..Resume::default() };
        assert!(resume.all_passed(2, 6));
        assert!(!resume.all_passed(1, 9), "seed 7 failed");
        assert!(!resume.all_passed(10, 20), "no seed has run");
    }
}
