//! The tests of whole clusters that `cargo test` runs: the rules of ARCHITECTURE.md with real processes, the commands of the
//! documentation, one failover for each protocol, and a sample of the simulator.
//!
//! Every user waits for these tests, so add others to `e2e` or `sim`, which run before a merge.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]
#![allow(
    unreachable_pub,
    reason = "a test target exports nothing; `pub` marks items shared between its modules"
)]

mod amqp;
mod amqp10;
mod documentation;
mod durability;
mod exactly_once;
#[allow(dead_code, unused_imports, reason = "`e2e` uses the rest")]
#[path = "../e2e/harness/mod.rs"]
mod harness;
mod mqtt;
mod rejoin;
mod sharing;
mod simulation;
