//! Control of one child process and its descendants: start, signal, wait and measure.

use crate::usage::{Usage, usage};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use thiserror::Error;
use tokio::process::{Child, ChildStdin};

/// How much of the end of a log an error includes. Enough for the message with which a process exited.
const LOG_TAIL_BYTES: u64 = 4096;

/// How to start a process.
#[derive(Clone, Debug)]
pub struct Command {
    /// The name used in error messages, such as `node 1`.
    pub name: String,
    /// The executable.
    pub program: PathBuf,
    /// The command-line arguments.
    pub arguments: Vec<String>,
    /// Additional environment variables. The parent's environment is inherited except for `QUORATE_*`, so that the
    /// parent's settings do not configure its children.
    pub environment: Vec<(String, String)>,
    /// The file to which stdout and stderr are appended.
    pub log: PathBuf,
}

/// Why an operation on a process failed.
#[derive(Debug, Error)]
pub enum ProcessError {
    /// The operating system refused an operation: creating a file, or starting, signalling or measuring a process.
    #[error("cannot {action}: {source}")]
    Io {
        /// The operation that failed, such as `signal node 1`.
        action: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The process exited without being asked to.
    #[error("{name} exited unexpectedly ({exit}); last lines of its log {log}:\n{tail}", log = log.display())]
    Exited {
        /// Name of the process.
        name: String,
        /// The exit status.
        exit: ExitStatus,
        /// Path of the log file.
        log: PathBuf,
        /// The last lines of the log.
        tail: String,
    },
    /// The process did not become ready in time.
    #[error("{name} was not ready after {waited:?}: {state}; its log is {log}", log = log.display())]
    NotReady {
        /// Name of the process.
        name: String,
        /// How long the caller waited.
        waited: Duration,
        /// The result of the last readiness check.
        state: String,
        /// Path of the log file.
        log: PathBuf,
    },
}

impl ProcessError {
    /// Returns a function for `map_err` that reports the failure of `action`.
    pub(crate) fn cannot(action: String) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { action: action.clone(), source }
    }
}

/// A command and, while it runs, its process. Dropping it kills the process group if the process is running.
#[derive(Debug)]
pub struct Process {
    command: Command,
    child: Option<Child>,
    /// The child's stdin. A node stops when this pipe closes. Stored outside `child`, because `Child::wait` would close
    /// the pipe and thereby stop the node.
    stdin: Option<ChildStdin>,
    is_paused: bool,
}

impl Process {
    /// Creates a handle without starting the process.
    pub fn new(command: Command) -> Self {
        Self { command, child: None, stdin: None, is_paused: false }
    }

    /// Returns the command that starts the process.
    pub fn command(&self) -> &Command {
        &self.command
    }

    /// Sets the command for the next start.
    pub fn set_command(&mut self, command: Command) {
        self.command = command;
    }

    /// Returns the process id, which is also the id of its process group, or `None` if the process was not started or
    /// its exit has been collected. `Some` does not prove that the process is still running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Returns whether the process is stopped by [`Process::pause`].
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Starts the process. Does nothing if it is running, or has exited but `check_not_exited`, `wait` or `kill` has
    /// not yet collected the exit.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub fn start(&mut self) -> Result<(), ProcessError> {
        if self.child.is_some() {
            return Ok(());
        }
        let Command { name, program, arguments, environment, log } = &self.command;
        let log_error = ProcessError::cannot(format!("use {}", log.display()));
        let output = OpenOptions::new().create(true).append(true).open(log).map_err(&log_error)?;
        let errors = output.try_clone().map_err(log_error)?;
        let inherited =
            std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("QUORATE_"));
        let mut child = tokio::process::Command::new(program)
            .args(arguments)
            .env_clear()
            .envs(inherited)
            .envs(environment.iter().cloned())
            .stdin(Stdio::piped())
            .stdout(output)
            .stderr(errors)
            // Use a separate process group, so that Ctrl-C reaches only the parent, which then stops its children
            // cleanly.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(ProcessError::cannot(format!("start {name} ({})", program.display())))?;
        self.stdin = child.stdin.take();
        self.child = Some(child);
        self.is_paused = false;
        Ok(())
    }

    /// Sends SIGKILL to the process group and waits for the process to exit, so that its ports and locks are free.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub async fn kill(&mut self) -> Result<(), ProcessError> {
        // The process may have just exited, which is not an error.
        let _ = self.signal(Signal::KILL);
        let Some(mut child) = self.child.take() else { return Ok(()) };
        self.is_paused = false;
        child.kill().await.map_err(ProcessError::cannot(format!("signal {}", self.command.name)))
    }

    /// Like [`Process::kill`], but reports a process that had already exited, however recently.
    ///
    /// # Errors
    /// [`ProcessError::Exited`] if SIGKILL did not cause the exit, or [`ProcessError::Io`].
    pub async fn kill_running(&mut self) -> Result<(), ProcessError> {
        // If the process has exited, its status says so below.
        let _ = self.signal(Signal::KILL);
        let Some(mut child) = self.child.take() else { return Ok(()) };
        self.is_paused = false;

        let exit =
            child.wait().await.map_err(ProcessError::cannot(format!("wait for {}", self.command.name)))?;
        if exit.signal() == Some(Signal::KILL.as_raw()) { Ok(()) } else { Err(self.exited(exit)) }
    }

    fn exited(&self, exit: ExitStatus) -> ProcessError {
        let Command { name, log, .. } = self.command.clone();
        ProcessError::Exited { name, exit, tail: tail(&log), log }
    }

    /// Sends SIGSTOP. The process stops running but keeps its connections open.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub fn pause(&mut self) -> Result<(), ProcessError> {
        self.signal(Signal::STOP)?;
        self.is_paused = self.child.is_some();
        Ok(())
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub fn resume(&mut self) -> Result<(), ProcessError> {
        self.is_paused = false;
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM, after resuming the process if it is paused. Use [`Process::wait`] to wait for the exit.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub fn terminate(&mut self) -> Result<(), ProcessError> {
        if self.is_paused {
            self.resume()?;
        }
        self.signal(Signal::TERM)
    }

    /// Waits up to `timeout` for the process to exit. Returns `None` if it was not running or has not exited by then.
    pub async fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let child = self.child.as_mut()?;
        let status = tokio::time::timeout(timeout, child.wait()).await.ok()?.ok()?;
        self.child = None;
        Some(status)
    }

    /// Checks that the process has not exited. Reports an exit once, and only if `wait` or `kill` has not collected it.
    ///
    /// # Errors
    /// [`ProcessError::Exited`] with the end of its log.
    pub fn check_not_exited(&mut self) -> Result<(), ProcessError> {
        let Some(exit) = self.child.as_mut().and_then(|child| child.try_wait().ok()?) else { return Ok(()) };
        self.child = None;
        Err(self.exited(exit))
    }

    /// Returns the resource usage of the process and its descendants, or zeros if [`Process::pid`] is `None`.
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub fn usage(&self) -> Result<Usage, ProcessError> {
        let Some(pid) = self.pid() else { return Ok(Usage::default()) };
        let action = format!("read the resource usage of {} from /proc", self.command.name);
        usage(pid).map_err(ProcessError::cannot(action))
    }

    /// Signals the whole process group, because a broker that a script starts is a child of that script.
    fn signal(&self, signal: Signal) -> Result<(), ProcessError> {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let Some(pid) = pid else { return Ok(()) };
        let sent = kill_process_group(pid, signal).map_err(io::Error::from);
        sent.map_err(ProcessError::cannot(format!("signal {}", self.command.name)))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Tokio kills the child itself; this signal is for its descendants. A failure cannot be reported from `drop`.
        let _ = self.signal(Signal::KILL);
    }
}

/// Returns the last complete lines of a log, or an empty string if the log cannot be read.
fn tail(path: &Path) -> String {
    let read = || -> io::Result<String> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        let skipped = length.saturating_sub(LOG_TAIL_BYTES);
        file.seek(SeekFrom::Start(skipped))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let lines = if skipped > 0 { text.split_once('\n').map_or("", |(_, rest)| rest) } else { &text };
        Ok(lines.trim_end().to_owned())
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write as _;

    fn shell(dir: &Path, script: &str) -> Process {
        Process::new(Command {
            name: "the shell".to_owned(),
            program: "/bin/sh".into(),
            arguments: vec!["-c".to_owned(), script.to_owned()],
            environment: Vec::new(),
            log: dir.join("log"),
        })
    }

    #[test]
    fn tail_of_a_long_log_starts_at_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        let mut text = String::new();
        for i in 0..1000 {
            writeln!(text, "line {i}").unwrap();
        }
        std::fs::write(&path, &text).unwrap();
        let tail = tail(&path);
        assert!(tail.starts_with("line ") && tail.ends_with("line 999"), "{tail}");
    }

    #[tokio::test]
    async fn kill_reports_a_process_that_has_already_exited() {
        let dir = tempfile::tempdir().unwrap();
        let mut running = shell(dir.path(), "sleep 60");
        running.start().unwrap();
        running.kill_running().await.unwrap();

        let mut crashed = shell(dir.path(), "exit 3");
        crashed.start().unwrap();
        crashed.child.as_mut().unwrap().wait().await.unwrap();
        assert!(matches!(crashed.kill_running().await, Err(ProcessError::Exited { .. })));
    }

    #[tokio::test]
    async fn exit_code_and_log_are_available_after_exit() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = shell(dir.path(), "echo out of luck; exit 3");
        process.start().unwrap();
        let exit = process.wait(Duration::from_secs(10)).await.unwrap();
        assert_eq!(exit.code(), Some(3));
        assert_eq!(tail(&process.command().log), "out of luck");
        assert!(
            process.check_not_exited().is_ok(),
            "an exit that `wait` returned must not be reported again"
        );
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn children_are_measured_and_killed_with_their_parent() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = shell(dir.path(), "while :; do :; done & echo $!; wait");
        process.start().unwrap();
        let log = process.command().log.clone();
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        while process.usage().unwrap().cpu_seconds < 0.02 {
            assert!(tokio::time::Instant::now() < deadline, "the child's CPU time was not counted");
            tokio::task::yield_now().await;
        }
        let child = tail(&log);
        process.kill().await.unwrap();
        let stat = PathBuf::from("/proc").join(child).join("stat");
        // The child may remain as a zombie until it is reaped.
        while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z")) {
            assert!(tokio::time::Instant::now() < deadline, "the child still runs");
            tokio::task::yield_now().await;
        }
    }
}
