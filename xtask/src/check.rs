//! `cargo xtask check`: runs suites, and prints a summary. A failed suite does not stop the others.

use crate::options::Options;
use crate::suites::{Due, Program, Schedule, Suite};
use crate::tools::{self, NODE};
use crate::transcript::{self, Outcome};
use crate::workspace::{self, BROWSER_TESTS, Build, PYTHON_TESTS, command, execute};
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Instant;
use std::{env, io};

/// The variable that names the binary under test.
const BINARY_VARIABLE: &str = "QUORATE_BIN";

/// A suite that was started.
struct Job {
    suite: &'static Suite,
    thread: JoinHandle<io::Result<Outcome>>,
}

/// Fails if a suite has failed.
#[expect(clippy::disallowed_methods, reason = "this program is not simulated")]
pub(crate) fn run(options: &Options) -> io::Result<()> {
    let start = Instant::now();
    if options.installs_tools {
        tools::install(options.suites.iter().flat_map(|suite| suite.tools).collect())?;
    }

    let mut background = Vec::new();
    let mut outcomes = Vec::new();
    for group in
        options.suites.chunk_by(|one, next| [one.schedule(), next.schedule()] == [Schedule::Together; 2])
    {
        let jobs = Vec::from_iter(group.iter().map(|suite| Job::start(suite, options)));

        for job in jobs {
            if job.suite.schedule() == Schedule::Background {
                background.push(job);
            } else {
                outcomes.push((job.suite.name, job.finish()));
            }
        }
    }
    outcomes.extend(background.into_iter().map(|job| (job.suite.name, job.finish())));

    if outcomes.len() > 1 {
        repeat_failures(&outcomes);
    }

    println!("\n== summary, after {} s ==", start.elapsed().as_secs());
    summarise(&outcomes, options.is_strict)
}

impl Job {
    /// Prepares the suite on this thread, because suites share builds and packages.
    fn start(suite: &'static Suite, options: &Options) -> Self {
        if let Some(tool) = suite.essential_tools().iter().find(|tool| !tool.is_installed()) {
            let skips = [format!("{} is missing, so nothing was checked", tool.name)].into();
            return Self { suite, thread: thread::spawn(|| Ok(Outcome { skips, ..Outcome::default() })) };
        }

        let prepared = prepare(suite, options.arguments);
        let mut output = format!("\n== {} ==\n", suite.name);

        // The lines of suites that run at the same time must not mix.
        let prints_at_once = suite.schedule() == Schedule::Alone || options.suites.len() == 1;
        let thread = thread::spawn(move || {
            let outcome = transcript::record(prepared?, |line| {
                output.extend([line, "\n"]);
                if prints_at_once {
                    print!("{}", std::mem::take(&mut output));
                }
            });
            print!("{output}");
            outcome
        });
        Self { suite, thread }
    }

    fn finish(self) -> Outcome {
        let result = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));

        result.unwrap_or_else(|error| {
            eprintln!("error: the suite {} cannot run: {error}", self.suite.name);
            Outcome { has_failed: true, ..Outcome::default() }
        })
    }
}

/// Builds and installs everything that a suite needs, and returns its command.
fn prepare(suite: &Suite, arguments: &[&str]) -> io::Result<Command> {
    let is_linters = matches!(suite.program, Program::Linters);
    if !is_linters && suite.tools.contains(&NODE) && NODE.is_installed() {
        workspace::install_node_packages(BROWSER_TESTS)?;
    }

    let mut prepared;
    match suite.program {
        Program::Cargo(words) => {
            prepared = command("cargo");
            prepared.args(words.split(' ')).envs(given_binary()?.map(|path| (BINARY_VARIABLE, path)));
        }
        Program::Test(schedule, words) => {
            // A build in the background would keep the target directory locked.
            execute(command("cargo").args(["test", "--no-run", "--quiet"]).args(words.split(' ')))?;

            prepared = cargo(schedule);
            prepared
                .arg("test")
                .args(words.split(' '))
                .envs(given_binary()?.map(|path| (BINARY_VARIABLE, path)));
            if suite.due == Due::Release {
                select_all_cases(&mut prepared);
            }
        }
        Program::Clippy(words) => {
            // Cargo locks a target directory during a build, so Clippy needs its own.
            prepared = cargo(suite.schedule());
            prepared.args(["clippy", "--workspace", "--locked", "--features=quorate-compare/binary"]);
            prepared.args(words.split(' ')).args(["--", "-D", "warnings"]);
            prepared.env("CARGO_TARGET_DIR", workspace::target_directory()?.join("lint"));
        }
        Program::Linters => {
            prepared = command("cargo");
            prepared.args(["xtask", "linters"]);
        }
        Program::Pytest(build, words) => {
            prepared = command(workspace::install_python_packages()?);
            prepared.args(["-m", "pytest"]).args(words.split(' '));
            prepared.current_dir(workspace::root().join(PYTHON_TESTS)).env(BINARY_VARIABLE, binary(build)?);
        }
        Program::Node(words) => {
            prepared = command("node");
            prepared.args(words.split(' '));
            prepared
                .current_dir(workspace::root().join(BROWSER_TESTS))
                .env(BINARY_VARIABLE, binary(Build::Test)?);
        }
        Program::Run(build, words) => {
            prepared = command(binary(build)?);
            prepared.args(words.split_whitespace());
        }
    }

    prepared.args(arguments);
    Ok(prepared)
}

fn cargo(schedule: Schedule) -> Command {
    if schedule != Schedule::Background {
        return command("cargo");
    }

    let mut nice = command("nice");
    nice.args(["-n", "19", "cargo"]);
    nice
}

/// See `crates/fuzz/src/effort.rs`. The cases are new ones, unless the user has chosen a seed.
fn select_all_cases(tests: &mut Command) {
    const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";
    /// The value in `.cargo/config.toml`.
    const SEED_DEFAULT: &str = "1";

    tests.env("TEST_EFFORT", "release");

    if env::var(SEED_VARIABLE).is_ok_and(|seed| seed == SEED_DEFAULT) {
        let seed = RandomState::new().hash_one(());
        println!("To repeat the random cases of the next suite, set {SEED_VARIABLE}={seed}");
        tests.env(SEED_VARIABLE, seed.to_string());
    }
}

fn binary(build: Build) -> io::Result<PathBuf> {
    match (build, given_binary()?) {
        (Build::Test | Build::Release, Some(path)) => Ok(path),
        _ => build.compile(),
    }
}

fn given_binary() -> io::Result<Option<PathBuf>> {
    env::var_os(BINARY_VARIABLE).map(std::path::absolute).transpose()
}

/// The output of a failed suite is otherwise thousands of lines above the summary.
fn repeat_failures(outcomes: &[(&str, Outcome)]) {
    for (name, outcome) in outcomes.iter().filter(|(_, outcome)| outcome.has_failed) {
        println!("\n== the end of {name}, which failed ==");
        outcome.last_lines.iter().for_each(|line| println!("{line}"));
    }
}

fn summarise(outcomes: &[(&str, Outcome)], is_strict: bool) -> io::Result<()> {
    for (name, Outcome { has_failed, duration, skips, .. }) in outcomes {
        let verdict = match (has_failed, skips.is_empty()) {
            (true, _) => "FAILED",
            (false, true) => "passed",
            (false, false) => "incomplete",
        };

        println!("{:>5} s  {name:<14} {verdict}", duration.as_secs());
        skips.iter().for_each(|reason| println!("           skipped: {reason}"));
    }

    if outcomes.iter().any(|(_, outcome)| outcome.has_failed) {
        return Err(io::Error::other("a suite has failed: its output is above"));
    }
    if is_strict && outcomes.iter().any(|(_, outcome)| !outcome.skips.is_empty()) {
        return Err(io::Error::other("--strict allows no skipped check: install the missing tools"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_always_counts_and_a_skip_only_in_a_strict_run() {
        let failed =
            [("first", Outcome { has_failed: true, ..Outcome::default() }), ("last", Outcome::default())];
        let skipped = [("only", Outcome { skips: ["no tool".to_owned()].into(), ..Outcome::default() })];

        assert!(summarise(&failed, false).is_err());
        assert!(summarise(&skipped, false).is_ok());
        assert!(summarise(&skipped, true).is_err());
    }
}
