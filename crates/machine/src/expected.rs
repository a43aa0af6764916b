//! Marks the lookups that can fail only through a bug.

/// Tells a reader that `None` is impossible here, and lets tests and the simulator verify that.
pub(crate) trait Expected {
    /// Returns the value unchanged. A debug build panics if it is absent. A release build must go on, because a panic
    /// would stop every replica at the same log entry.
    #[must_use]
    fn expected(self) -> Self;
}

impl<T> Expected for Option<T> {
    #[track_caller]
    fn expected(self) -> Self {
        debug_assert!(self.is_some(), "an ID that the operation has resolved no longer exists");
        self
    }
}
