//! A load generator that works with several brokers and measures their throughput and latency.
//!
//! A [`Load`] describes the producers and consumers, a [`Target`] adapts a broker's client library, and [`run`] returns
//! a [`Report`]. `quorate bench` uses this library against a Quorate cluster. The library does not start processes or
//! print anything. The `compare` binary in `tools/compare` does, and it has the targets for other brokers.

mod consumers;
mod error;
mod flood;
mod latency;
mod load;
mod pace;
mod payload;
mod producers;
mod quorate;
mod report;
mod target;

pub use error::BenchError;
pub use load::{Load, Progress, StopCondition, run};
pub use pace::{Pace, ticks};
pub use quorate::{Quorate, QuorateError};
pub use report::{FloodStats, Quantiles, Report, StageStats};
pub use target::{Consumer, DeliveredMessage, Layout, Producer, Target, pick_round_robin};
