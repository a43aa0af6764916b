//! The interface through which a trial reports its progress.

use std::time::Duration;

/// Displays the progress of a trial, which has one step at a time. A trial that fails does not end its current step.
pub trait Progress {
    /// Begins a step that `text` describes. `duration` is the length of the step, if that is known.
    fn begin_step(&mut self, text: &str, duration: Option<Duration>);

    /// Replaces the description of the current step.
    fn set_text(&mut self, text: &str);

    /// Reports the time since the current step began. Only steps with a known duration do so.
    fn set_elapsed(&mut self, elapsed: Duration);

    /// Ends the current step.
    fn end_step(&mut self);

    /// Shows a remark that the user should still see after the trial.
    fn note(&mut self, text: &str);
}
