//! Applies the raw settings of `quorate serve` to the defaults, and validates the resulting [`Settings`].

use super::raw::{Auth, Listen, Peer, RawSettings, Tls};
use super::units::{ByteSize, Milliseconds};
use crate::output::config_failure::ConfigFailure;
use clap::ValueEnum;
use quorate_node::{AuthConfig, Config, ListenConfig, TlsConfig};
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

/// The default of `data_dir`.
const DATA_DIR: &str = "quorate-data";

/// The default of `log.filter`. openraft warns about every message that it cannot send to a dead peer. The node itself
/// logs a dead peer once.
const LOG_FILTER: &str = "info,openraft=error,h2=warn";

/// The validated settings of `quorate serve`.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The configuration of the node.
    pub(crate) node: Config,
    /// The node's data directory.
    pub(crate) data_dir: PathBuf,
    /// Number of worker threads; `None` means one per core.
    pub(crate) worker_threads: Option<NonZeroUsize>,
    /// The logging settings of the process.
    pub(crate) log: LogSettings,
    /// The settings with their defaults filled in, in the form of a configuration file. `--print-config` prints them.
    pub(crate) effective: RawSettings,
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

impl Settings {
    /// Applies the raw settings to the defaults and validates the result.
    ///
    /// The error names the invalid setting and the values that it accepts.
    pub(crate) fn resolve(mut raw: RawSettings) -> Result<Self, ConfigFailure> {
        let node = node_config(&mut raw)?;
        node.validate()?;

        if let Some(paths) = &raw.data_volumes {
            raw.data_dir = super::volumes::find_data_dir(raw.data_dir.take(), paths)?;
        }
        let data_dir = raw.data_dir.get_or_insert(DATA_DIR.into()).clone();

        let worker_threads = NonZeroUsize::new(usize::from(*raw.worker_threads.get_or_insert(0)));
        let filter = raw.log.filter.get_or_insert(LOG_FILTER.to_owned()).clone();
        let log = LogSettings { filter, format: *raw.log.format.get_or_insert(LogFormat::Text) };
        Ok(Self { node, data_dir, worker_threads, log, effective: raw })
    }
}

/// Returns the configuration of the node, and fills the missing values of `raw` with the node's defaults.
fn node_config(raw: &mut RawSettings) -> Result<Config, ConfigFailure> {
    let mut config = Config::default();
    // The pod name is resolved into the node id, and is not printed.
    config.node = resolve_node_id(raw.node, raw.pod.take())?.map_or(config.node, NodeId::new);
    raw.node = Some(config.node.get());
    let peers = raw.peers.get_or_insert_default();
    config.peers = peer_map(peers.clone())?;
    peers.sort_by_key(|peer| peer.node);
    apply(&mut raw.join, &mut config.join);
    apply(&mut raw.standby, &mut config.standby);
    apply(&mut raw.zone, &mut config.zone);
    apply(&mut raw.auto_create_topics, &mut config.auto_create_topics);
    apply(&mut raw.insecure, &mut config.insecure);
    apply(&mut raw.proxy_protocol_from, &mut config.proxy_protocol_from);
    config.definitions_file = raw.definitions_file.clone();

    apply_listen(&mut raw.listen, &mut config.listen);

    let RawSettings { advertise, limits, consensus, storage, trace, tls, auth, amqp, mqtt, links, .. } = raw;
    config.advertise.client = advertise.client.clone();
    config.advertise.peer = advertise.peer.clone();
    config.advertise.dashboard = advertise.dashboard.clone();

    let peer_names = tls.peer_names.get_or_insert_default().clone();
    let Tls { client_cert, client_key, client_ca, peer_cert, peer_key, peer_ca, .. } = tls.clone();
    config.tls = TlsConfig { client_cert, client_key, client_ca, peer_cert, peer_key, peer_ca, peer_names };
    let enabled = *auth.enabled.get_or_insert(false);
    let Auth { jwks_file, jwt_issuer, jwt_audience, admin_password_file, .. } = auth.clone();
    config.auth =
        AuthConfig { enabled, jwks_file, jwt_issuer, jwt_audience, admin_password_file, default_user: None };

    apply(&mut amqp.allow_plaintext, &mut config.amqp.allow_plaintext);
    apply(&mut amqp.plaintext_management, &mut config.amqp.plaintext_management);
    apply(&mut amqp.product, &mut config.amqp.product);
    apply(&mut amqp.version, &mut config.amqp.version);
    apply(&mut mqtt.allow_plaintext, &mut config.mqtt.allow_plaintext);
    apply_ms(&mut mqtt.session_expiry_max_ms, &mut config.mqtt.session_expiry_max);
    apply_ms(&mut mqtt.absence_max_ms, &mut config.mqtt.absence_max);

    apply(&mut links.allow, &mut config.links.allow);
    apply_buffer_size(&mut links.memory_bytes_max, &mut config.links.memory_bytes_max);
    config.links.secrets_dir = links.secrets_dir.clone();

    apply_ms(&mut limits.session_timeout_ms, &mut config.session_timeout);
    apply_ms(&mut limits.operation_timeout_ms, &mut config.operation_timeout);
    apply_buffer_size(&mut limits.connection_bytes_max, &mut config.connection_bytes_max);
    apply_buffer_size(&mut limits.node_bytes_max, &mut config.node_bytes_max);
    config.disk_free_bytes_min = limits.disk_free_bytes_min.map(|size| size.0);
    config.journal_bytes = limits.journal_bytes.map(|size| size.0);
    apply_size(&mut limits.memory_bytes_max, &mut config.memory_bytes_max);
    apply_buffer_size(&mut limits.client_buffer_bytes_max, &mut config.client_buffer_bytes_max);
    apply(&mut limits.connections_max, &mut config.connections_max);
    apply_size(&mut limits.compaction_bytes_min, &mut config.compaction_bytes_min);

    apply_ms(&mut consensus.heartbeat_interval_ms, &mut config.consensus.heartbeat_interval);
    apply_ms(&mut consensus.election_timeout_min_ms, &mut config.consensus.election_timeout_min);
    apply_ms(&mut consensus.election_timeout_max_ms, &mut config.consensus.election_timeout_max);
    apply_ms(&mut consensus.checkpoint_interval_ms, &mut config.consensus.checkpoint_interval);
    apply_size(&mut consensus.snapshot_bytes, &mut config.consensus.snapshot_bytes);
    apply(&mut consensus.merge_entries_min, &mut config.consensus.merge_entries_min);

    apply_size(&mut storage.segment_bytes, &mut config.storage.segment_bytes);
    apply_size(&mut storage.log_cache_bytes, &mut config.storage.cache_bytes);
    apply_address(&mut trace.collector, &mut config.trace.collector);
    apply(&mut trace.per_million, &mut config.trace.per_million);
    Ok(config)
}

fn apply_listen(raw: &mut Listen, listen: &mut ListenConfig) {
    apply(&mut raw.client, &mut listen.client);
    apply(&mut raw.peer, &mut listen.peer);
    apply_address(&mut raw.http, &mut listen.http);
    listen.dashboard = Some(DASHBOARD_ADDRESS.to_owned());
    apply_address(&mut raw.dashboard, &mut listen.dashboard);
    apply_address(&mut raw.amqp, &mut listen.amqp);
    apply_address(&mut raw.amqps, &mut listen.amqps);
    apply_address(&mut raw.mqtt, &mut listen.mqtt);
    apply_address(&mut raw.mqtts, &mut listen.mqtts);
    apply_address(&mut raw.management, &mut listen.management);
}

/// Makes both values equal. A `raw` value that was given overwrites `setting`; a missing one gets the default that
/// `setting` holds.
fn apply<T: Clone>(raw: &mut Option<T>, setting: &mut T) {
    *setting = raw.get_or_insert(setting.clone()).clone();
}

/// Like [`apply`], for a duration that is given in milliseconds. A default keeps its fraction of a millisecond.
fn apply_ms(raw: &mut Option<Milliseconds>, setting: &mut Duration) {
    *setting = raw.map_or(*setting, |Milliseconds(ms)| Duration::from_millis(ms));
    *raw = Some(Milliseconds(u64::try_from(setting.as_millis()).unwrap_or(u64::MAX)));
}

/// Like [`apply`], for a size.
fn apply_size(raw: &mut Option<ByteSize>, setting: &mut u64) {
    *setting = raw.get_or_insert(ByteSize(*setting)).0;
}

/// Like [`apply`], for a size in memory.
fn apply_buffer_size(raw: &mut Option<ByteSize>, setting: &mut usize) {
    let ByteSize(bytes) = *raw.get_or_insert(ByteSize(*setting as u64));
    *setting = usize::try_from(bytes).unwrap_or(usize::MAX);
}

/// Like [`apply`], for an address that can be [`OFF`].
fn apply_address(raw: &mut Option<String>, setting: &mut Option<String>) {
    let address = raw.get_or_insert(setting.take().unwrap_or(OFF.to_owned()));
    *setting = (address != OFF).then(|| address.clone());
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

    fn defaults() -> Settings {
        Settings::resolve(RawSettings::default()).unwrap()
    }

    #[test]
    fn empty_settings_resolve_to_the_defaults() {
        let mut expected = Config::default();
        expected.listen.dashboard = Some(DASHBOARD_ADDRESS.to_owned());
        assert_eq!(format!("{:?}", defaults().node), format!("{expected:?}"));
    }

    #[test]
    fn printed_settings_round_trip() {
        let mut typed = defaults().effective;
        typed.node = Some(2);
        typed.peers = Some(vec!["1=a:1".parse().unwrap(), "2=b:1".parse().unwrap()]);
        typed.listen.http = Some(OFF.to_owned());
        typed.listen.dashboard = Some(OFF.to_owned());
        typed.advertise.dashboard = Some("https://public".to_owned());
        typed.advertise.client = Some("public:7411".to_owned());
        typed.limits.session_timeout_ms = Some(Milliseconds(2_000));
        typed.worker_threads = Some(3);
        let settings = Settings::resolve(typed.clone()).unwrap();
        assert_eq!(settings.node.listen.http, None);
        assert_eq!(settings.node.listen.dashboard, None);
        assert_eq!(settings.node.session_timeout, Duration::from_secs(2));
        assert_eq!(settings.worker_threads.map(NonZeroUsize::get), Some(3));
        let printed = toml::to_string(&settings.effective).unwrap();
        assert_eq!(toml::from_str::<RawSettings>(&printed).unwrap(), typed);
    }

    #[test]
    fn every_setting_is_printed() {
        let printed = toml::to_string(&defaults().effective).unwrap();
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
