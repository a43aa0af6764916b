//! Tests of the state machine's replies and effects, one module per feature.

mod access;
mod annotations;
mod backlog_memory;
mod compaction;
mod dead_letters;
mod events;
mod failed_nodes;
mod forwarding;
mod key_window;
mod large_operations;
mod lifetimes;
mod membership;
mod message_ids;
mod move_blocks;
mod namespaces;
mod quotas;
mod replays;
mod restore;
mod rules;
mod scenarios;
mod script;
mod split_publishes;
mod stats;
mod summaries;
mod takeover;
mod work_limits;
