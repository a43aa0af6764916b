//! The configuration of a node.
//!
//! Flags override `QUORATE_*` environment variables, which override the TOML file. The flags and variables yield one
//! [`RawSettings`] and the file another, in which every value is optional. The merged values are validated and become
//! [`Settings`]. Defaults are declared only in [`quorate_node::Config`] and in `settings`.

pub(crate) mod container;

mod file;
pub(crate) mod logging;
pub(crate) mod rabbitmq;
mod raw;
mod settings;
mod units;
mod volumes;

pub(crate) use file::read;
pub(crate) use raw::RawSettings;
pub(crate) use settings::{LogFormat, LogSettings, Settings};
