//! The syntax in which operators write settings, such as `7d`, `10GB` or `exponential:1s:10m`. The command line and the
//! dashboard share it.
//!
//! Each `parse_…` function fails with a message for the user who typed the text.

mod arguments;
mod backoff;
mod command;
mod lifetime;
mod metadata;
mod object_kind;
mod position;
mod queue_type;
mod routing;
mod shovel;
mod size;
mod time;

pub use arguments::{format_arguments, parse_arguments, parse_value};
pub use backoff::{format_backoff, parse_backoff};
pub use command::{Command, is_invisible};
pub use lifetime::format_lifetime;
pub use metadata::Metadata;
pub use object_kind::format_object_kind;
pub use position::{parse_seek_target, parse_start};
pub use queue_type::format_queue_type;
pub use quorate_types::units::{
    format_duration, format_duration_ms, format_rounded_ms, format_rounded_size, format_size,
};
pub use routing::{format_address, format_binding, format_filter, format_topic_binding};
pub use shovel::shovel_definition;
pub use size::{format_when_full, parse_size, parse_size_or_zero};
pub use time::{parse_duration, parse_time};
