//! Access to the operating system: a runtime, signals, files, secrets and child processes.

pub mod input;
pub mod output_file;
pub(crate) mod random;
pub mod runtime;
pub mod secrets;
pub mod signals;
pub mod temp_cluster;
