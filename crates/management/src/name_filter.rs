//! Selects names by a client's regular expression, in bounded time.

use crate::error::ApiError;
use quorate_broker::NameMatcher;
use std::time::Duration;
use tokio::time::Instant;

/// The time for matching all names of one request. An ordinary expression needs a tenth of it for 100,000 names.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

/// Other tasks run after each match that takes longer than this.
const SLOW_MATCH: Duration = Duration::from_micros(100);

/// The search of one request.
pub(crate) struct NameFilter {
    names: Option<NameMatcher>,
    search_time: Duration,
}

impl NameFilter {
    /// Without a pattern, every name matches.
    pub(crate) fn new(pattern: Option<&str>) -> Result<Self, ApiError> {
        Ok(Self { names: pattern.map(NameMatcher::of_regex).transpose()?, search_time: Duration::ZERO })
    }

    /// No name matches once the time is used up, so call [`Self::check_complete`] afterwards.
    pub(crate) async fn matches(&mut self, name: &str) -> bool {
        let Some(names) = &self.names else { return true };

        let started_at = Instant::now();
        let is_match = self.search_time <= SEARCH_TIME_MAX && names.matches(name);
        let elapsed = started_at.elapsed();

        self.search_time += elapsed;
        if elapsed > SLOW_MATCH {
            tokio::task::yield_now().await;
        }
        is_match
    }

    /// Fails if the search has skipped names.
    pub(crate) fn check_complete(&self) -> Result<(), ApiError> {
        if self.search_time > SEARCH_TIME_MAX {
            return Err(ApiError::invalid("the search takes too long: use a simpler regular expression"));
        }
        Ok(())
    }
}
