//! The errors in the settings of a node.

use quorate_node::ConfigError;
use std::path::PathBuf;
use thiserror::Error;

/// Why the configuration cannot be loaded.
#[derive(Debug, Error)]
pub(crate) enum ConfigFailure {
    #[error("cannot read the configuration file {path}: {source}", path = path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    /// `message` comes from the parser. It has the line, the column, the problem and the expected values.
    #[error("the configuration file {path} is invalid:\n{message}", path = path.display())]
    Syntax { path: PathBuf, message: String },
    #[error("two peers have the id {node}: {first} and {second}")]
    DuplicatePeer { node: u64, first: String, second: String },
    #[error("{pod:?} is not the name of a StatefulSet pod: expected NAME-ORDINAL, such as quorate-0")]
    InvalidPodName { pod: String },
    #[error("pod {pod} is node {of_pod}, but the node id is set to {node}: set only one of --pod and --node")]
    PodNodeMismatch { pod: String, of_pod: u64, node: u64 },
    #[error(
        "the node would start empty in {chosen}, but {found} has its data: move that directory, or name one of them in QUORATE_DATA_DIR",
        chosen = chosen.display(),
        found = found.display()
    )]
    DataInOtherVolume { found: PathBuf, chosen: PathBuf },
    #[error("cannot use `{key}` of RabbitMQ's configuration: {problem}")]
    RabbitMq { key: String, problem: String },
    #[error(transparent)]
    Invalid(#[from] ConfigError),
}

impl ConfigFailure {
    pub(crate) fn rabbitmq(key: &str, problem: impl Into<String>) -> Self {
        Self::RabbitMq { key: key.to_owned(), problem: problem.into() }
    }

    /// Returns the error code. Codes are stable, so that scripts can match them.
    pub(crate) fn code(&self) -> &'static str {
        if matches!(self, Self::Unreadable { .. }) { "CONFIG_UNREADABLE" } else { "CONFIG_INVALID" }
    }
}
