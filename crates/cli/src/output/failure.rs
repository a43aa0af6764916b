//! The errors that end a command. Each error has a stable code for scripts and an exit status.

use crate::output::config_failure::ConfigFailure;
use quorate_bench::{BenchError, QuorateError};
use quorate_client::{
    BackupError, CallError, ConnectError, ConsumeError, FormatError, PublishError, Reason, Refusal,
    RequestError, RestoreError, syntax,
};
use quorate_node::{DiskOpenError, EnvironmentError, ExposureError, IdentityError, StartError, TlsError};
use quorate_processes::{PortsError, ProcessError};
use quorate_prove::ProveError;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use thiserror::Error;

/// A node with this error exits with the status after which systemd does not start it again.
const NODE_REPLACED: &str = "NODE_REPLACED";

/// The exit status of the process. `quorate options` explains each value to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command did what was asked.
    Success = 0,
    /// The cluster refused the request, or a check of the cluster or its data failed.
    Refused = 1,
    /// The command line or the configuration is invalid.
    Usage = 2,
    /// The cluster did not answer, and a later attempt may succeed.
    Retryable = 3,
    /// A node could not start.
    CannotStart = 4,
    /// A running node stopped because its storage failed.
    StorageFailed = 5,
    /// A file or process on this machine failed.
    LocalFailure = 6,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug, Error)]
pub(crate) enum Failure {
    #[error("{}", .0.message)]
    Refused(Refusal),
    #[error("timed out after {} (tried {nodes}); last error: {last}", syntax::format_duration(*.after))]
    TimedOut { after: std::time::Duration, nodes: String, last: Refusal },
    #[error("{0}")]
    Nodes(ConnectError),
    #[error(
        "refusing to send a password or token to {address} in plain text; use TLS with --ca, or allow it with --insecure"
    )]
    Insecure { address: String },
    #[error(transparent)]
    NotConfirmed(PublishError),
    #[error(transparent)]
    NoReply(RequestError),
    #[error("{unsettled} of {printed} messages were not confirmed as settled and may be delivered again")]
    NotSettled { unsettled: u64, printed: u64 },
    #[error("the message at position {position} of the queue cannot be decoded; it stays unsettled")]
    Malformed { position: u64 },
    #[error(transparent)]
    Config(#[from] ConfigFailure),
    #[error(transparent)]
    Exposed(#[from] ExposureError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(
        "a certificate was rejected: {}; check that --ca has signed the node's certificate, that the certificate lists the \
         host in --nodes, and that the node accepts --cert",
        .0.message
    )]
    Certificate(Refusal),
    #[error("{message}")]
    CannotStart { code: &'static str, message: String },
    #[error("{message}")]
    StorageFailed { message: String },
    #[error("{}", describe_process_error(.0))]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Ports(#[from] PortsError),
    #[error("{0}")]
    Usage(String),
    #[error("cannot read {path}: {source}", path = path.display())]
    Input { path: PathBuf, source: std::io::Error },
    /// A directory or a file cannot be created or written.
    #[error("cannot use {path}: {source}", path = path.display())]
    Directory { path: PathBuf, source: std::io::Error },
    #[error("cannot write the output: {0}")]
    Output(std::io::Error),
    #[error("cannot start: {source}")]
    Runtime { source: std::io::Error },
    #[error("{0}")]
    Bench(BenchError<QuorateError>),
    #[error("{url}: {why}")]
    Unhealthy { url: String, why: String },
    #[error("the cluster violated its guarantees: {0}")]
    GuaranteeViolated(String),
    #[error("{0}")]
    ClusterBroken(String),
    #[error("{0}")]
    ClusterDegraded(String),
    #[error("stopped waiting after {}: {waited_for}", syntax::format_duration(*.after))]
    WaitTimedOut { after: std::time::Duration, waited_for: String },
    #[error("the test is inconclusive: {0}")]
    Inconclusive(String),
    /// The reader of standard output closed the pipe, as `head` does. The command exits successfully.
    #[error("standard output was closed")]
    OutputClosed,
    #[error("interrupted before the command finished")]
    Interrupted,
    #[error("{0}; nothing was restored")]
    Backup(FormatError),
    #[error("{0}")]
    BackupInterrupted(String),
    #[error("{0}")]
    RestoreMismatch(String),
    /// The broker that `migrate` reads has refused a request, sent an invalid response, or is not ready for the step.
    #[error("{0}")]
    SourceRefused(String),
    #[error("{0}")]
    SourceUnavailable(String),
}

impl Failure {
    /// Returns a function for `map_err` that reports a failure to read `path`.
    pub(crate) fn cannot_read(path: &Path) -> impl Fn(std::io::Error) -> Self + Copy {
        move |source| Self::Input { path: path.to_owned(), source }
    }

    /// Returns a function for `map_err` that reports a failure to create or write `path`.
    pub(crate) fn cannot_use(path: &Path) -> impl Fn(std::io::Error) -> Self + Copy {
        move |source| Self::Directory { path: path.to_owned(), source }
    }

    /// Returns the error code. Codes are stable, so that scripts can match them.
    pub(crate) fn code(&self) -> &'static str {
        self.code_and_exit().0
    }

    /// The status with which the process exits.
    pub(crate) fn exit(&self) -> Exit {
        self.code_and_exit().1
    }

    fn code_and_exit(&self) -> (&'static str, Exit) {
        match self {
            Self::OutputClosed => ("CANNOT_WRITE", Exit::Success),
            Self::Refused(refusal) => (refusal.reason.code(), Exit::Refused),
            Self::Malformed { .. } => ("MALFORMED_MESSAGE", Exit::Refused),
            Self::GuaranteeViolated(_) => ("CHECK_FAILED", Exit::Refused),
            Self::ClusterBroken(_) => ("CLUSTER_BROKEN", Exit::Refused),
            Self::RestoreMismatch(_) => ("RESTORE_DIFFERS", Exit::Refused),
            Self::SourceRefused(_) => ("SOURCE_REFUSED", Exit::Refused),
            Self::Nodes(_) | Self::Usage(_) => (Reason::InvalidArgument.code(), Exit::Usage),
            Self::Config(failure) => (failure.code(), Exit::Usage),
            Self::Exposed(error) => (error.code(), Exit::Usage),
            Self::Insecure { .. } => ("INSECURE", Exit::Usage),
            Self::TimedOut { last, .. } => (last.reason.code(), Exit::Retryable),
            Self::NotConfirmed(_) => ("NOT_CONFIRMED", Exit::Retryable),
            Self::NoReply(_) => ("NO_REPLY", Exit::Retryable),
            Self::NotSettled { .. } => ("NOT_SETTLED", Exit::Retryable),
            Self::Unhealthy { .. } => (Reason::NotReady.code(), Exit::Retryable),
            Self::Process(ProcessError::NotReady { .. }) => (Reason::NotReady.code(), Exit::Retryable),
            Self::Bench(_) => ("MEASUREMENT_FAILED", Exit::Retryable),
            Self::ClusterDegraded(_) => ("CLUSTER_DEGRADED", Exit::Retryable),
            Self::WaitTimedOut { .. } => ("STILL_IN_PROGRESS", Exit::Retryable),
            Self::Inconclusive(_) => ("INCONCLUSIVE", Exit::Retryable),
            Self::Interrupted => ("INTERRUPTED", Exit::Retryable),
            Self::BackupInterrupted(_) => ("BACKUP_INTERRUPTED", Exit::Retryable),
            Self::SourceUnavailable(_) => ("SOURCE_UNAVAILABLE", Exit::Retryable),
            Self::CannotStart { code: NODE_REPLACED, .. } => (NODE_REPLACED, Exit::Usage),
            Self::CannotStart { code, .. } => (code, Exit::CannotStart),
            Self::Ports(_) => ("NO_PORTS", Exit::CannotStart),
            Self::Process(ProcessError::Exited { exit, .. }) => match exit.code() {
                Some(code) if code == Exit::StorageFailed as i32 => ("NODE_ENDED", Exit::StorageFailed),
                _ => ("NODE_ENDED", Exit::CannotStart),
            },
            Self::StorageFailed { .. } => (Reason::StorageFailed.code(), Exit::StorageFailed),
            Self::Process(_) | Self::Runtime { .. } => ("PROCESS_FAILED", Exit::LocalFailure),
            Self::Tls(_) | Self::Certificate(_) => ("TLS_UNUSABLE", Exit::LocalFailure),
            Self::Input { .. } => ("CANNOT_READ", Exit::LocalFailure),
            Self::Directory { .. } => ("CANNOT_USE_DIRECTORY", Exit::LocalFailure),
            Self::Output(_) => ("CANNOT_WRITE", Exit::LocalFailure),
            Self::Backup(_) => ("BACKUP_UNREADABLE", Exit::LocalFailure),
        }
    }
}

/// Describes a process error. For a node that exited with an error message, shows that message instead of the end of
/// the node's log.
pub(crate) fn describe_process_error(error: &ProcessError) -> String {
    // Trust the last `error:` line only if the exit status is one that comes with such a line. The log also contains
    // earlier runs, so after a signal the line may be an old one.
    if let ProcessError::Exited { name, exit, log, tail } = error
        && exit.code().is_some_and(|code| (Exit::Usage as i32..=Exit::LocalFailure as i32).contains(&code))
        && let Some((_, reason)) = format!("\n{tail}").rsplit_once("\nerror: ")
    {
        let reason = reason.lines().next().unwrap_or_default();
        return format!("{name} exited: {reason} (log: {})", log.display());
    }
    error.to_string()
}

impl From<EnvironmentError> for Failure {
    fn from(error: EnvironmentError) -> Self {
        let (code, message) = match error {
            EnvironmentError::Disk(error @ DiskOpenError::Locked { .. }) => {
                ("DATA_DIR_IN_USE", error.to_string())
            }
            EnvironmentError::Disk(error) => ("DATA_DIR_UNUSABLE", error.to_string()),
            EnvironmentError::TokenKeys(error) => ("TOKEN_KEYS_UNUSABLE", error.to_string()),
            EnvironmentError::Tls(error) => ("TLS_UNUSABLE", error.to_string()),
        };
        Self::CannotStart { code, message }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let code = match error {
            StartError::Config(error) => return Self::Config(error.into()),
            StartError::Exposed(error) => return error.into(),
            StartError::Bind { ref source, .. } if source.kind() == std::io::ErrorKind::AddrInUse => {
                "ADDRESS_IN_USE"
            }
            StartError::Bind { .. } => "ADDRESS_UNUSABLE",
            StartError::Identity(IdentityError::WrongNode { .. }) => "WRONG_NODE",
            StartError::Identity(IdentityError::Removed) => NODE_REPLACED,
            StartError::Identity(IdentityError::Lost { .. }) => "DATA_DAMAGED",
            StartError::Identity(_) | StartError::Open(_) => "DATA_DIR_UNUSABLE",
        };
        Self::CannotStart { code, message: error.to_string() }
    }
}

impl From<quorate_node::Failure> for Failure {
    fn from(failure: quorate_node::Failure) -> Self {
        let message = failure.to_string();
        let code = match failure {
            quorate_node::Failure::Consensus(_) => return Self::StorageFailed { message },
            quorate_node::Failure::Removed => Reason::NodeRemoved.code(),
            quorate_node::Failure::Panic(_) => "PANIC",
            quorate_node::Failure::Start(_) | quorate_node::Failure::Restart(_) => "CANNOT_START",
        };
        Self::CannotStart { code, message }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refusal) => Self::Refused(refusal),
            CallError::TimedOut { after, nodes, last } => Self::TimedOut { after, nodes, last },
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Call(error) => error.into(),
            ConnectError::Insecure { address } => Self::Insecure { address },
            other => Self::Nodes(other),
        }
    }
}

impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Refused(refusal) => Self::Refused(refusal),
            other => Self::NotConfirmed(other),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Publish(error) => error.into(),
            timed_out @ RequestError::TimedOut { .. } => Self::NoReply(timed_out),
        }
    }
}

impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Self {
        match error {
            ConsumeError::Refused(refusal) => Self::Refused(refusal),
            ConsumeError::TimedOut { after, last } => {
                Self::TimedOut { after, nodes: "each node in turn".to_owned(), last }
            }
            ConsumeError::Malformed { position } => Self::Malformed { position },
        }
    }
}

impl From<QuorateError> for Failure {
    fn from(error: QuorateError) -> Self {
        match error {
            QuorateError::Call(error) => error.into(),
            QuorateError::Publish(error) => error.into(),
            QuorateError::Consume(error) => error.into(),
            QuorateError::NoNode => Self::Bench(BenchError::Cancelled),
        }
    }
}

impl From<BenchError<QuorateError>> for Failure {
    fn from(error: BenchError<QuorateError>) -> Self {
        match error {
            BenchError::Prepare(error) | BenchError::Publish(error) | BenchError::Consume(error) => {
                error.into()
            }
            other => Self::Bench(other),
        }
    }
}

impl From<ProveError> for Failure {
    fn from(error: ProveError) -> Self {
        match error {
            ProveError::NoNode => Self::Usage(error.to_string()),
            ProveError::Connect(error) => error.into(),
            ProveError::Call(error) => error.into(),
            ProveError::Publish(error) => error.into(),
            ProveError::Consume(error) => error.into(),
            ProveError::NotSubscribed { .. } => Self::Inconclusive(error.to_string()),
            ProveError::Process(error) => error.into(),
            ProveError::FaultLog { path, source } => Self::Directory { path, source },
            ProveError::OwnProgram(source) => Self::Runtime { source },
        }
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Call(error) => error.into(),
            BackupError::Interrupted { .. } => Self::BackupInterrupted(error.to_string()),
            BackupError::Format(FormatError::Io(error)) => Self::Output(error),
            BackupError::Format(error) => Self::Backup(error),
        }
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Call(error) => error.into(),
            RestoreError::Format(FormatError::Io(source)) => {
                Self::Input { path: PathBuf::from("the backup"), source }
            }
            RestoreError::Format(error) => Self::Backup(error),
            RestoreError::Missing(_) => Self::Usage(error.to_string()),
            RestoreError::HashMismatch { .. } => Self::RestoreMismatch(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retryable_and_final_errors_have_different_exit_statuses() {
        let refusal = |reason| Refusal::new(reason, "x");
        let refused: Failure = CallError::Refused(refusal(Reason::TopicNotFound)).into();
        assert_eq!((refused.code(), refused.exit()), ("TOPIC_NOT_FOUND", Exit::Refused));
        let timed_out: Failure = CallError::TimedOut {
            after: std::time::Duration::from_secs(1),
            nodes: "a:1".to_owned(),
            last: refusal(Reason::NoQuorum),
        }
        .into();
        assert_eq!((timed_out.code(), timed_out.exit()), ("NO_QUORUM", Exit::Retryable));
        let unknown: Failure = PublishError::OutcomeUnknown.into();
        assert_eq!(unknown.exit(), Exit::Retryable);
        assert_eq!(Failure::OutputClosed.exit(), Exit::Success);
    }
}
