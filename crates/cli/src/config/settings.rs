//! Converts the raw settings of `quorate serve` into validated [`Settings`], and back for `--print-config`.

use super::file::ConfigFailure;
use super::raw::{Advertise, Auth, Consensus, Limits, Listen, Log, Peer, RawSettings, Storage, Tls, Trace};
use clap::ValueEnum;
use quorate_node::{AuthConfig, Config, TlsConfig};
use quorate_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

/// The value that disables an optional address.
const OFF: &str = "off";

/// The default of `listen.dashboard`. The node library has none, because the dashboard is not part of it.
const DASHBOARD_ADDRESS: &str = "127.0.0.1:7441";

/// The validated settings of `quorate serve`.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The configuration of the node.
    pub(crate) node: Config,
    /// The node's data directory.
    pub(crate) data_dir: PathBuf,
    /// Number of worker threads; 0 means one per core.
    worker_threads: u16,
    /// The logging settings of the process.
    pub(crate) log: LogSettings,
}

/// The filter and format of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogSettings {
    pub(crate) filter: String,
    pub(crate) format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// One line of text per event.
    Text,
    /// One JSON object per line.
    Json,
}

impl Default for Settings {
    fn default() -> Self {
        let mut node = Config::default();
        node.listen.dashboard = Some(DASHBOARD_ADDRESS.to_owned());
        Self {
            node,
            data_dir: PathBuf::from("quorate-data"),
            worker_threads: 0,
            // openraft warns about every message that it cannot send to a dead peer. The node itself logs a dead peer
            // once.
            log: LogSettings { filter: "info,openraft=error,h2=warn".to_owned(), format: LogFormat::Text },
        }
    }
}

impl Settings {
    /// Applies the raw settings to the defaults and validates the result.
    ///
    /// The error names the invalid setting and the values that it accepts.
    pub(crate) fn resolve(raw: RawSettings) -> Result<Self, ConfigFailure> {
        let mut settings = Self::default();
        let RawSettings { listen, advertise, limits, consensus, storage, log, trace, .. } = raw;
        let config = &mut settings.node;
        set(&mut config.node, resolve_node_id(raw.node, raw.pod)?.map(NodeId::new));
        set(&mut settings.data_dir, raw.data_dir);
        set(&mut settings.worker_threads, raw.worker_threads);
        set(&mut config.peers, raw.peers.map(peer_map).transpose()?);
        set(&mut config.join, raw.join);
        set(&mut config.zone, raw.zone);
        set(&mut config.auto_create_topics, raw.auto_create_topics);
        set(&mut config.listen.client, listen.client);
        set(&mut config.listen.peer, listen.peer);
        set(&mut config.listen.http, listen.http.map(|http| (http != OFF).then_some(http)));
        set(
            &mut config.listen.dashboard,
            listen.dashboard.map(|address| (address != OFF).then_some(address)),
        );
        set(&mut config.advertise.client, advertise.client.map(Some));
        set(&mut config.advertise.peer, advertise.peer.map(Some));
        set(&mut config.advertise.dashboard, advertise.dashboard.map(Some));
        set(&mut config.insecure, raw.insecure);
        config.tls = tls_config(raw.tls);
        config.auth = auth_config(raw.auth);
        set(&mut config.session_timeout, limits.session_timeout_ms.map(Duration::from_millis));
        set(&mut config.operation_timeout, limits.operation_timeout_ms.map(Duration::from_millis));
        set(&mut config.connection_bytes_max, to_usize("connection_bytes_max", limits.connection_bytes_max)?);
        set(&mut config.node_bytes_max, to_usize("node_bytes_max", limits.node_bytes_max)?);
        set(&mut config.disk_free_bytes_min, limits.disk_free_bytes_min);
        set(&mut config.memory_bytes_max, limits.memory_bytes_max);
        let buffer_bytes_max = to_usize("client_buffer_bytes_max", limits.client_buffer_bytes_max)?;
        set(&mut config.client_buffer_bytes_max, buffer_bytes_max);
        set(&mut config.connections_max, to_usize("connections_max", limits.connections_max)?);
        set(&mut config.compaction_bytes_min, limits.compaction_bytes_min);
        let raft = &mut config.consensus;
        set(&mut raft.heartbeat_interval, consensus.heartbeat_interval_ms.map(Duration::from_millis));
        set(&mut raft.election_timeout_min, consensus.election_timeout_min_ms.map(Duration::from_millis));
        set(&mut raft.election_timeout_max, consensus.election_timeout_max_ms.map(Duration::from_millis));
        set(&mut raft.checkpoint_interval, consensus.checkpoint_interval_ms.map(Duration::from_millis));
        set(&mut raft.snapshot_bytes, consensus.snapshot_bytes);
        set(&mut raft.merge_entries_min, consensus.merge_entries_min);
        set(&mut config.storage.segment_bytes, storage.segment_bytes);
        set(&mut config.storage.cache_bytes, storage.log_cache_bytes);
        set(&mut config.trace.collector, trace.collector.map(|to| (to != OFF).then_some(to)));
        set(&mut config.trace.per_million, trace.per_million);
        set(&mut settings.log.filter, log.filter);
        set(&mut settings.log.format, log.format);
        settings.node.validate()?;
        Ok(settings)
    }

    /// Returns the number of worker threads, or `None` for one per core.
    pub(crate) fn worker_threads(&self) -> Option<NonZeroUsize> {
        NonZeroUsize::new(self.worker_threads.into())
    }

    /// Returns the effective value of every setting, in the form of a configuration file.
    pub(crate) fn to_raw(&self) -> RawSettings {
        let config = &self.node;
        let peer = |(node, address): (&NodeId, &String)| Peer { node: node.get(), address: address.clone() };
        RawSettings {
            node: Some(config.node.get()),
            // The pod name is already resolved into the node id.
            pod: None,
            data_dir: Some(self.data_dir.clone()),
            peers: Some(config.peers.iter().map(peer).collect()),
            join: Some(config.join),
            zone: Some(config.zone.clone()),
            auto_create_topics: Some(config.auto_create_topics),
            insecure: Some(config.insecure),
            worker_threads: Some(self.worker_threads),
            listen: Listen {
                client: Some(config.listen.client.clone()),
                peer: Some(config.listen.peer.clone()),
                http: Some(config.listen.http.clone().unwrap_or_else(|| OFF.to_owned())),
                dashboard: Some(config.listen.dashboard.clone().unwrap_or_else(|| OFF.to_owned())),
            },
            advertise: Advertise {
                client: config.advertise.client.clone(),
                peer: config.advertise.peer.clone(),
                dashboard: config.advertise.dashboard.clone(),
            },
            tls: raw_tls(&config.tls),
            auth: raw_auth(&config.auth),
            limits: Limits {
                session_timeout_ms: Some(ms(config.session_timeout)),
                operation_timeout_ms: Some(ms(config.operation_timeout)),
                connection_bytes_max: Some(config.connection_bytes_max as u64),
                node_bytes_max: Some(config.node_bytes_max as u64),
                disk_free_bytes_min: Some(config.disk_free_bytes_min),
                memory_bytes_max: Some(config.memory_bytes_max),
                client_buffer_bytes_max: Some(config.client_buffer_bytes_max as u64),
                connections_max: Some(config.connections_max as u64),
                compaction_bytes_min: Some(config.compaction_bytes_min),
            },
            consensus: Consensus {
                heartbeat_interval_ms: Some(ms(config.consensus.heartbeat_interval)),
                election_timeout_min_ms: Some(ms(config.consensus.election_timeout_min)),
                election_timeout_max_ms: Some(ms(config.consensus.election_timeout_max)),
                checkpoint_interval_ms: Some(ms(config.consensus.checkpoint_interval)),
                snapshot_bytes: Some(config.consensus.snapshot_bytes),
                merge_entries_min: Some(config.consensus.merge_entries_min),
            },
            storage: Storage {
                segment_bytes: Some(config.storage.segment_bytes),
                log_cache_bytes: Some(config.storage.cache_bytes),
            },
            trace: Trace {
                collector: Some(config.trace.collector.clone().unwrap_or_else(|| OFF.to_owned())),
                per_million: Some(config.trace.per_million),
            },
            log: Log { filter: Some(self.log.filter.clone()), format: Some(self.log.format) },
        }
    }
}

fn tls_config(raw: Tls) -> TlsConfig {
    let Tls { client_cert, client_key, client_ca, peer_cert, peer_key, peer_ca, peer_names } = raw;
    let peer_names = peer_names.unwrap_or_default();
    TlsConfig { client_cert, client_key, client_ca, peer_cert, peer_key, peer_ca, peer_names }
}

fn auth_config(raw: Auth) -> AuthConfig {
    let Auth { enabled, jwks_file, jwt_issuer, jwt_audience, admin_password_file } = raw;
    let enabled = enabled.unwrap_or_default();
    AuthConfig { enabled, jwks_file, jwt_issuer, jwt_audience, admin_password_file }
}

fn raw_auth(config: &AuthConfig) -> Auth {
    let AuthConfig { enabled, jwks_file, jwt_issuer, jwt_audience, admin_password_file } = config.clone();
    Auth { enabled: Some(enabled), jwks_file, jwt_issuer, jwt_audience, admin_password_file }
}

fn raw_tls(config: &TlsConfig) -> Tls {
    let TlsConfig { client_cert, client_key, client_ca, peer_cert, peer_key, peer_ca, peer_names } =
        config.clone();
    Tls { client_cert, client_key, client_ca, peer_cert, peer_key, peer_ca, peer_names: Some(peer_names) }
}

/// Overwrites `setting` if a value was given, and otherwise keeps its default.
fn set<T>(setting: &mut T, raw: Option<T>) {
    if let Some(value) = raw {
        *setting = value;
    }
}

fn to_usize(what: &'static str, raw: Option<u64>) -> Result<Option<usize>, ConfigFailure> {
    raw.map(|value| usize::try_from(value).map_err(|_| ConfigFailure::TooLarge { what, value })).transpose()
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the node id from `--node`, or derives it from the pod name.
fn resolve_node_id(node: Option<u64>, pod: Option<String>) -> Result<Option<u64>, ConfigFailure> {
    let Some(pod) = pod else { return Ok(node) };
    let ordinal = pod.rsplit_once('-').filter(|(name, _)| !name.is_empty()).map(|(_, ordinal)| ordinal);
    let of_pod = ordinal.and_then(|o| o.parse::<u64>().ok()).and_then(|o| o.checked_add(1));
    match (of_pod, node) {
        (None, _) => Err(ConfigFailure::InvalidPodName { pod }),
        (Some(of_pod), Some(node)) if node != of_pod => {
            Err(ConfigFailure::PodNodeMismatch { pod, of_pod, node })
        }
        (Some(of_pod), _) => Ok(Some(of_pod)),
    }
}

fn peer_map(peers: Vec<Peer>) -> Result<BTreeMap<NodeId, String>, ConfigFailure> {
    let mut map = BTreeMap::new();
    for Peer { node, address } in peers {
        if let Some(first) = map.insert(NodeId::new(node), address.clone()) {
            return Err(ConfigFailure::DuplicatePeer { node, first, second: address });
        }
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_settings_resolve_to_the_defaults() {
        let settings = Settings::resolve(RawSettings::default()).unwrap();
        assert_eq!(settings.to_raw(), Settings::default().to_raw());
    }

    #[test]
    fn printed_settings_round_trip() {
        let mut typed = Settings::default().to_raw();
        typed.node = Some(2);
        typed.peers = Some(vec!["1=a:1".parse().unwrap(), "2=b:1".parse().unwrap()]);
        typed.listen.http = Some(OFF.to_owned());
        typed.listen.dashboard = Some(OFF.to_owned());
        typed.advertise.dashboard = Some("https://public".to_owned());
        typed.advertise.client = Some("public:7411".to_owned());
        typed.limits.session_timeout_ms = Some(2_000);
        typed.worker_threads = Some(3);
        let settings = Settings::resolve(typed.clone()).unwrap();
        assert_eq!(settings.node.listen.http, None);
        assert_eq!(settings.node.listen.dashboard, None);
        assert_eq!(settings.node.session_timeout, Duration::from_secs(2));
        assert_eq!(settings.worker_threads().map(NonZeroUsize::get), Some(3));
        let printed = toml::to_string(&settings.to_raw()).unwrap();
        assert_eq!(toml::from_str::<RawSettings>(&printed).unwrap(), typed);
    }

    #[test]
    fn every_setting_is_printed() {
        let printed = toml::to_string(&Settings::default().to_raw()).unwrap();
        for setting in
            ["data_dir", "session_timeout_ms", "log_cache_bytes", "election_timeout_max_ms", "filter"]
        {
            assert!(printed.contains(&format!("{setting} = ")), "{setting} is not in:\n{printed}");
        }
    }

    #[test]
    fn node_id_is_derived_from_pod_name() {
        let of = |pod: &str, node| {
            let typed = RawSettings { pod: Some(pod.to_owned()), node, ..RawSettings::default() };
            Settings::resolve(typed).map(|s| s.node.node.get())
        };
        assert_eq!(of("quorate-0", None).unwrap(), 1);
        assert_eq!(of("team-a-quorate-12", None).unwrap(), 13);
        assert_eq!(of("quorate-1", Some(2)).unwrap(), 2, "pod and node may both be set if they agree");
        assert!(of("quorate-1", Some(1)).unwrap_err().to_string().contains("is node 2"));
        for bad in ["", "quorate", "quorate-", "-1", "quorate-x", "quorate-18446744073709551615"] {
            assert_eq!(of(bad, None).unwrap_err().code(), "CONFIG_INVALID", "{bad}");
        }
    }

    #[test]
    fn invalid_peers_are_rejected() {
        let twice = RawSettings {
            peers: Some(vec!["1=a:1".parse().unwrap(), "1=b:1".parse().unwrap()]),
            ..RawSettings::default()
        };
        assert!(Settings::resolve(twice).unwrap_err().to_string().contains("a:1 and b:1"));
        let not_a_peer =
            RawSettings { peers: Some(vec!["2=b:1".parse().unwrap()]), ..RawSettings::default() };
        assert_eq!(Settings::resolve(not_a_peer).unwrap_err().code(), "CONFIG_INVALID");
    }
}
