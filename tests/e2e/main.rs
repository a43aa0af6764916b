//! End-to-end tests with real processes, disks and clients, and `kill -9`.
//!
//! Each test starts its own cluster from the built binary. One test runs per core, except that tests which depend on
//! the host's speed run alone ([`harness::TestLock`]). `cargo xtask check e2e-sample` leaves out the ignored tests, and
//! `cargo xtask check e2e` runs all of them. A `rule_N_` prefix refers to a numbered rule in ARCHITECTURE.md.
//!
//! A test ends with [`harness::Cluster::finish`], which checks that no node panicked or exited unexpectedly, that all
//! replicas are equal, and that every queue's counters add up.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]
#![allow(
    unreachable_pub,
    reason = "a test target exports nothing; `pub` marks items shared between its modules"
)]

mod access;
mod ack_order;
mod addresses;
mod administration;
mod advice;
mod amqp;
mod amqp10;
mod as_node;
mod attacks;
mod backup;
mod commands;
mod compacted_read;
mod connections;
mod contract;
mod damage;
mod dead_letters;
mod devices;
mod disk;
mod endpoints;
mod flows;
mod formation;
mod frozen;
mod harness;
mod http_api;
mod inspecting;
mod link_operations;
mod links;
mod membership;
mod monitoring;
mod mqtt_connections;
mod network;
mod newer_formats;
mod operations;
mod operator_policies;
mod outdated_users;
mod permissions;
mod pods;
mod prefetch;
mod quorum;
mod quotas;
mod recovery;
mod refusals;
mod rejoin;
mod restored_permissions;
mod send_window;
mod shutdown;
mod sign_in;
mod slow_consumer;
mod stalled_clients;
mod standby;
mod tail;
mod tls;
mod tokens;
mod tour;
mod traces;
mod vhosts;
