//! Runs the program of a suite, and reads its output.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A test prints this before the reason why it cannot run on this machine.
const SKIP_MARKER: &str = "SKIPPED: ";

/// Every test runner ends with its failures, and this many lines usually have the cause.
const LAST_LINES_MAX: usize = 40;

/// The result of one suite.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) has_failed: bool,
    pub(crate) duration: Duration,
    /// The reasons why checks did not run.
    pub(crate) skips: BTreeSet<String>,
    pub(crate) last_lines: VecDeque<String>,
}

/// Runs a command to its end, and passes each line of its two output streams to `on_line`.
#[expect(clippy::disallowed_methods, reason = "this program is not simulated")]
pub(crate) fn record(mut command: Command, mut on_line: impl FnMut(&str)) -> io::Result<Outcome> {
    let start = Instant::now();
    let (reader, writer) = io::pipe()?;
    let mut child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the pipe open.
    drop(command);

    let mut skips = BTreeSet::new();
    let mut last_lines = VecDeque::new();
    for bytes in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&bytes?).into_owned();

        skips.extend(line.split_once(SKIP_MARKER).map(|(_, reason)| reason.to_owned()));
        on_line(&line);

        if last_lines.len() == LAST_LINES_MAX {
            last_lines.pop_front();
        }
        last_lines.push_back(line);
    }

    Ok(Outcome { has_failed: !child.wait()?.success(), duration: start.elapsed(), skips, last_lines })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_and_skips_are_recorded() {
        let mut command = Command::new("sh");
        command.args(["-c", "seq 99; echo 'two ... SKIPPED: no tool' >&2; exit 3"]);

        let mut lines = 0;
        let outcome = record(command, |_| lines += 1).unwrap();

        assert!(outcome.has_failed);
        assert_eq!(Vec::from_iter(outcome.skips), ["no tool"]);
        assert_eq!(lines, 100);
        assert_eq!((outcome.last_lines.len(), &*outcome.last_lines[0]), (LAST_LINES_MAX, "61"));
    }
}
