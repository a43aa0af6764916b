//! The errors that end a trial before it has a result.

use quorate_client::{CallError, ConnectError, ConsumeError, PublishError};
use quorate_processes::ProcessError;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why a trial or a worker could not continue. A violated guarantee is not an error: the [`Report`](crate::Report) counts it.
#[derive(Debug, Error)]
pub enum ProveError {
    /// The list of nodes is empty.
    #[error("no node address was given")]
    NoNode,
    /// A client could not be created.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A call that prepares, audits or cleans up the trial failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A worker could not commit.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// A worker could not consume.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// An MQTT session could not be created before the load began.
    #[error("the MQTT client {client_id} could not subscribe")]
    NotSubscribed {
        /// The client ID of the session.
        client_id: String,
    },
    /// The process of a node or a worker could not be controlled, or a node did not become ready.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The log of the faults could not be created.
    #[error("cannot create {path}: {source}", path = path.display())]
    FaultLog {
        /// The path of the log.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The path of the running program, which the workers also run, is unknown.
    #[error("cannot find the running program: {0}")]
    OwnProgram(#[source] io::Error),
}
