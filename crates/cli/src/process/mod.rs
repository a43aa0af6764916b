//! Access to the operating system: a runtime, signals, files, secrets and child processes.

pub(crate) mod input;
pub(crate) mod output_file;
pub(crate) mod runtime;
pub(crate) mod secrets;
pub(crate) mod signals;
pub(crate) mod temp_cluster;
