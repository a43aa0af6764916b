//! The syntax in which operators write settings, such as `7d` or `10GB`. The command line and the
//! dashboard share it.
//!
//! Each `parse_…` function fails with a message for the user who typed the text.

mod arguments;
mod command;
mod connection;
mod metadata;
mod object_kind;
mod position;
mod routing;
mod shovel;
mod size;
mod time;

pub use arguments::{format_arguments, parse_arguments};
pub use command::{Command, is_invisible};
pub use connection::format_block;
pub use metadata::Metadata;
pub use object_kind::format_object_kind;
pub use position::parse_start;
pub use quorate_topology::{parse_duration, parse_size as parse_size_or_zero};
pub use quorate_types::units::{
    format_duration, format_duration_ms, format_rounded_ms, format_rounded_size, format_size,
};
pub use routing::{
    format_address, format_binding, format_filter, format_routing_key, format_topic_binding,
    parse_key_filter, parse_routing_key,
};
pub use shovel::shovel_definition;
pub use size::parse_size;
pub use time::parse_time;
