//! The output of `quorate cluster status --output json`.
//!
//! Monitoring scripts depend on these keys, so they do not follow the API. Each struct selects the fields of its `remote` message.

use quorate_client::v1;
use serde::{Serialize, Serializer};

#[derive(Serialize)]
pub(super) struct StatusDocument<'a>(#[serde(with = "Status")] pub(super) &'a v1::StatusResponse);

#[derive(Serialize)]
#[serde(remote = "v1::StatusResponse")]
struct Status {
    cluster_id: String,
    node: u64,
    vhosts: u32,
    replicas: u32,
    failures_tolerated: u32,
    #[serde(serialize_with = "serialize_nodes")]
    nodes: Vec<v1::Node>,
    #[serde(serialize_with = "serialize_groups")]
    groups: Vec<v1::Group>,
    problems: Vec<v1::Problem>,
    next_step: Option<v1::Step>,
}

#[derive(Serialize)]
#[serde(remote = "v1::Node")]
struct Node {
    id: u64,
    incarnation: String,
    reachable: bool,
    client_address: String,
    peer_address: String,
    version: String,
    uptime_ms: u64,
    free_bytes: u64,
    free_bytes_min: u64,
    disk_low: bool,
    memory_used_bytes: u64,
    memory_limit_bytes: u64,
    memory_high: bool,
    machine_version: u32,
    zone: String,
    standby: bool,
    standby_lag_ms: Option<u64>,
    leaving: bool,
    draining: bool,
    #[serde(rename = "unready")]
    not_ready_reason: String,
    #[serde(rename = "silent_ms")]
    since_last_contact_ms: Option<u64>,
    data_lost: bool,
    #[serde(serialize_with = "null_if_default")]
    fault: String,
    certificate_expires_at_ms: Option<u64>,
    #[serde(serialize_with = "null_if_default")]
    dashboard_url: String,
}

#[derive(Serialize)]
#[serde(remote = "v1::Group")]
struct Group {
    id: u64,
    largest_backlog: Option<v1::Backlog>,
    vhost: String,
    leader: u64,
    term: u64,
    commit_index: u64,
    machine_version: u32,
    #[serde(serialize_with = "null_if_default")]
    required_replicas: u32,
    voters: Vec<u64>,
    target_voters: Vec<u64>,
    moving: bool,
    time_ahead_ms: u64,
    #[serde(serialize_with = "serialize_replicas")]
    replicas: Vec<v1::Replica>,
}

#[derive(Serialize)]
struct Replica {
    node: u64,
    role: v1::Role,
    last_index: u64,
    applied_index: u64,
    lag: u64,
    state_hash: String,
    snapshot_index: u64,
}

fn serialize_nodes<S: Serializer>(nodes: &[v1::Node], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Item<'a>(#[serde(with = "Node")] &'a v1::Node);

    serializer.collect_seq(nodes.iter().map(Item))
}

fn serialize_groups<S: Serializer>(groups: &[v1::Group], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Item<'a>(#[serde(with = "Group")] &'a v1::Group);

    serializer.collect_seq(groups.iter().map(Item))
}

fn serialize_replicas<S: Serializer>(replicas: &[v1::Replica], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(replicas.iter().map(|replica| {
        let v1::Replica { node, last_index, applied_index, lag, snapshot_index, .. } = *replica;
        let state_hash = format!("{:016x}", replica.state_hash);

        Replica { node, role: replica.role(), last_index, applied_index, lag, state_hash, snapshot_index }
    }))
}

fn null_if_default<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Default + PartialEq + Serialize,
    S: Serializer,
{
    (*value != T::default()).then_some(value).serialize(serializer)
}
