//! The commands for working on this repository. `suites.rs` has the table of all checks.

mod check;
mod freeze;
mod linters;
mod options;
mod suites;
mod tools;
mod transcript;
mod workspace;

use options::Options;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use workspace::Build;

const USAGE: &str = "\
Usage:
  cargo xtask check                    Run the suites that are due before a merge
  cargo xtask check --all              Run those that are due before a release
  cargo xtask check SUITE...           Run these suites
  cargo xtask check SUITE -- ARGS...   Pass arguments to one suite, such as the name of a test
  cargo xtask check --list             Show all suites, with their times and tools
  cargo xtask freeze                   Write the frozen files of this release
  cargo xtask linters                  Check the code in other languages than Rust
  cargo xtask build                    Build target/debug/quorate as the tests do
  cargo dev [ARGS...]                  Build it, and run `quorate dev`

Options of check:
  --strict     Fail if a check is skipped because a tool is missing
  --install    Install missing tools with apt-get, which needs root

Set QUORATE_BIN to check an existing binary in the suites that start real nodes.";

/// The exit status for a wrong command line.
const USAGE_STATUS: u8 = 2;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let words = Vec::from_iter(arguments.iter().map(String::as_str));

    let result = match words.as_slice() {
        [] | ["--help" | "-h"] | ["check", "--help" | "-h"] => print(USAGE),
        ["build"] => Build::Test.compile().map(drop),
        ["freeze"] => freeze::run(),
        ["linters"] => linters::run(),
        ["dev", ..] => start_cluster(&words),
        ["check", "--list"] => print(&suites::format_table()),
        ["check", rest @ ..] => match Options::parse(rest) {
            Ok(options) => check::run(&options),
            Err(problem) => return refuse(&problem),
        },
        _ => return refuse(&format!("there is no command `{}`", words.join(" "))),
    };

    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Replaces this process, so that the cluster receives its signals.
fn start_cluster(arguments: &[&str]) -> io::Result<()> {
    Err(Command::new(Build::Test.compile()?).args(arguments).exec())
}

fn print(text: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{text}")
}

fn refuse(problem: &str) -> ExitCode {
    eprintln!("error: {problem}\n\n{USAGE}");
    ExitCode::from(USAGE_STATUS)
}
