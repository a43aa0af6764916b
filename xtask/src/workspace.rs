//! The directories of the repository, and the builds and packages that several suites share.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

pub(crate) const PYTHON_TESTS: &str = "tests/python";
pub(crate) const BROWSER_TESTS: &str = "tests/browser";

/// A build of one of our programs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// `quorate`, as `cargo test --workspace` builds it.
    Test,
    /// An optimised `quorate`, for suites that measure.
    Release,
    /// `sim`, as the suite `sim` builds it.
    Simulator,
}

impl Build {
    /// Brings the binary up to date, and returns its path.
    pub(crate) fn compile(self) -> io::Result<PathBuf> {
        // The tests enable features of dependencies that a release must not have, such as tokio's `test-util`. Cargo chooses the
        // same features only if it builds the same packages with a test or an example.
        let (arguments, path) = match self {
            Self::Test => ("build --workspace --bin quorate --example publish", "debug/quorate"),
            Self::Release => ("build --release --bin quorate", "release/quorate"),
            Self::Simulator => ("build --profile sim --package quorate-tests --test sim", "sim/sim"),
        };

        execute(command("cargo").args(arguments.split(' ')))?;
        Ok(target_directory()?.join(path))
    }
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The directory of all builds. This program is in its subdirectory `debug`.
pub(crate) fn target_directory() -> io::Result<PathBuf> {
    let mut path = env::current_exe()?;
    path.pop();
    path.pop();
    Ok(path)
}

/// A command that runs in the root of the repository.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());

    // Cargo describes this package in these variables. Some build scripts read them, and would run again.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command, and fails unless it succeeds.
pub(crate) fn execute(command: &mut Command) -> io::Result<()> {
    let problem = match command.status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(failure(command, &problem))
}

/// Runs a command, and returns its standard output if it succeeds.
pub(crate) fn read_output(command: &mut Command) -> io::Result<Vec<u8>> {
    let problem = match command.stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => return Ok(output.stdout),
        Ok(output) => output.status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(failure(command, &problem))
}

fn failure(command: &Command, problem: &str) -> io::Error {
    io::Error::other(format!("{} has failed: {problem}", command.get_program().display()))
}

/// Brings the environment of all Python tests up to date, and returns its interpreter.
pub(crate) fn install_python_packages() -> io::Result<PathBuf> {
    install_python_environment(PYTHON_TESTS, &target_directory()?.join("python"))
}

/// Installs the `requirements.txt` of a directory into a virtual environment, and returns its interpreter.
pub(crate) fn install_python_environment(directory: &str, environment: &Path) -> io::Result<PathBuf> {
    let python = environment.join("bin/python");

    if !environment.join("bin/pip").exists() {
        execute(command("python3").args(["-m", "venv"]).arg(environment))?;
    }

    // Most modules of these packages are never imported, so compiling them would waste time.
    let install =
        "-m pip install --quiet --disable-pip-version-check --no-compile --requirement requirements.txt";
    execute(command(&python).args(install.split(' ')).current_dir(root().join(directory)))?;
    Ok(python)
}

/// Installs the packages of a directory, unless they are newer than their list.
pub(crate) fn install_node_packages(directory: &str) -> io::Result<()> {
    let project = root().join(directory);
    let listed_at = fs::metadata(project.join("package-lock.json"))?.modified()?;
    let installed_at =
        fs::metadata(project.join("node_modules/.package-lock.json")).and_then(|file| file.modified());

    if installed_at.is_ok_and(|time| time > listed_at) {
        return Ok(());
    }
    execute(
        command("npm")
            .args("ci --silent --ignore-scripts --no-audit --no-fund".split(' '))
            .current_dir(project),
    )
}
