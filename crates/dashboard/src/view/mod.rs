//! The building blocks of pages, and the formatting of text and numbers. They make no calls and check no permissions.

mod assets;
mod chart;
mod escape;
mod json;
mod numbers;
mod parts;
mod sentence;
mod times;
mod url;

pub(crate) use assets::{ASSETS, Asset, ICON, SCRIPT, STYLE};
pub(crate) use chart::{Sparkline, ThroughputChart};
pub(crate) use escape::{escape_invisible, preview, printable, shorten};
pub(crate) use json::indent_json;
pub(crate) use numbers::{Count, UNKNOWN, format_rate, without_grouping};
pub(crate) use parts::{Advice, Button, Fact, Figure, Level, Pager, TOKEN_FIELD, Verdict};
pub(crate) use quorate_client::syntax::Command;
pub(crate) use quorate_types::units::{format_duration, format_rounded_ms};
pub(crate) use sentence::{Sentence, join_with_and};
pub(crate) use times::{Now, format_rough_duration};
pub(crate) use url::{Params, Root, Url};
