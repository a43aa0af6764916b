//! The settings of a node and their validation. The binary parses them from flags, environment variables and a file.

pub(crate) mod address_range;
pub(crate) mod amqp;
pub(crate) mod auth;
mod dashboard;
pub(crate) mod inherited;
pub(crate) mod links;
pub(crate) mod mqtt;
pub(crate) mod ports;
pub(crate) mod tls;

use crate::config::address_range::AddressRange;
use crate::config::amqp::AmqpConfig;
use crate::config::auth::AuthConfig;
use crate::config::inherited::Inherited;
use crate::config::links::LinksConfig;
use crate::config::mqtt::MqttConfig;
use crate::config::ports::TlsMode;
use crate::config::tls::TlsConfig;
use quorate_consensus::ConsensusOptions;
use quorate_storage::StorageOptions;
use quorate_types::NodeId;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use thiserror::Error;

/// The longest zone name that the system group accepts.
const ZONE_BYTES_MAX: usize = 64;

/// All settings of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's ID: 1 or more, unique in the cluster, and never changed.
    pub node: NodeId,
    /// The addresses that the node listens on.
    pub listen: ListenConfig,
    /// The addresses at which others reach the node, if they differ from the listen addresses.
    pub advertise: AdvertiseConfig,
    /// Peer addresses (`host:port`) of all nodes of a new cluster, including this one. Empty for a single node. Once
    /// the cluster has formed, the list only supplies addresses: it does not change the membership.
    pub peers: BTreeMap<NodeId, String>,
    /// Certificates of the client and peer ports. Default: none, so both use plain text.
    pub tls: TlsConfig,
    /// Authentication settings. Default: off.
    pub auth: AuthConfig,
    /// Settings of the AMQP port.
    pub amqp: AmqpConfig,
    /// Settings of the MQTT ports.
    pub mqtt: MqttConfig,
    /// Settings of the links that the node runs.
    pub links: LinksConfig,
    /// Connections to the ports for clients from these addresses must start with a header of the PROXY protocol, which
    /// names the real client. Default: none.
    pub proxy_protocol_from: Vec<AddressRange>,
    /// A definitions file that the node imports before it is ready, if the file has changed. Default: none.
    pub definitions_file: Option<PathBuf>,
    /// The settings that come from RabbitMQ's configuration. Default: none.
    pub inherited: Inherited,
    /// Allows listening on a non-loopback address without TLS or authentication. Default: off.
    pub insecure: bool,
    /// Allows this node to be added to an existing cluster that does not know its ID. If the node is not in `peers`, it
    /// never forms a cluster. Default: off.
    pub join: bool,
    /// Makes a node that joins a [standby](quorate_machine::NodeStatus::standby). It has no effect once the cluster knows the
    /// node. Default: off.
    pub standby: bool,
    /// The node's failure domain, such as a rack or a data centre. The replicas of a group are spread over as many
    /// zones as possible. Empty means no zone.
    pub zone: String,
    /// Create a topic on the first publish or bind that names it. Default off.
    pub auto_create_topics: bool,
    /// A leader detaches a node's consumers after this long without a heartbeat from the node. Default 10 s.
    pub session_timeout: Duration,
    /// How long a client's operation waits for a group that answers nothing, before it fails with `NO_QUORUM`. Default 10 s.
    pub operation_timeout: Duration,
    /// Maximum bytes of in-flight publishes per publish stream. Default 8 MiB, which is less than the send window of a consumer.
    pub connection_bytes_max: usize,
    /// Maximum bytes of in-flight operations on this node, over all connections. Default 256 MiB.
    pub node_bytes_max: usize,
    /// Publishes are refused (`DISK_LOW`) while the data disk has fewer free bytes than this. Default `None`, which means 1 GiB,
    /// or a quarter of the disk if that is less.
    pub disk_free_bytes_min: Option<u64>,
    /// Maximum size of the journal, and 0 to switch it off. Default `None`, which means 1 GiB, or 2 % of the disk if that is less.
    pub journal_bytes: Option<u64>,
    /// Publishes are refused (`MEMORY_HIGH`) while the process uses more memory than this. Default 0, which means 80%
    /// of the control group's limit or of the host's memory.
    pub memory_bytes_max: u64,
    /// Maximum bytes in the buffers of all client connections: requests that are not decoded yet, and responses that
    /// are not sent yet. Above the limit, the node closes connections of the user that holds the most. Default 512 MiB.
    pub client_buffer_bytes_max: usize,
    /// Maximum number of authenticated client connections. Default 10,000. [`crate::Environment::port_connections_max`]
    /// may lower it.
    pub connections_max: usize,
    /// A leader compacts topics by key only if that frees at least this many bytes of the log. Default 1 MiB: a smaller
    /// gain is not worth a log entry.
    pub compaction_bytes_min: u64,
    /// Time between a leader's searches for log entries that are retained for only a few unsettled messages or dead
    /// letters. Default 30 s.
    pub compaction_interval: Duration,
    /// Settings for tracing individual messages.
    pub trace: TraceConfig,
    /// Raft timing and log retention.
    pub consensus: ConsensusOptions,
    /// Log storage settings, such as the segment size and the size of the in-memory cache of recent entries.
    pub storage: StorageOptions,
}

/// Settings for tracing messages that have a sampled `traceparent` header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// The `host:port` of a collector that accepts OTLP over gRPC, without TLS. Default: none, which disables tracing.
    pub collector: Option<String>,
    /// Sampling rate per million traces. All nodes sample the same traces. Default: every trace that its client
    /// sampled.
    pub per_million: u32,
}

impl Default for TraceConfig {
    fn default() -> Self {
        Self { collector: None, per_million: 1_000_000 }
    }
}

/// Addresses to bind, each `host:port`; port 0 lets the system choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenConfig {
    /// For clients (gRPC `quorate.v1`).
    pub client: String,
    /// For peers (gRPC `quorate.peer.v1`).
    pub peer: String,
    /// For `/metrics`, `/healthz`, `/startupz`, `/readyz`; `None`: not served.
    pub http: Option<String>,
    /// For the router that is passed to `Node::serve_web`. Default `None`: not served.
    pub dashboard: Option<String>,
    /// For clients that use AMQP, without TLS. Default `None`: not served.
    pub amqp: Option<String>,
    /// For clients that use AMQP with TLS. Needs [`TlsConfig::client_cert`]. Default `None`: not served.
    pub amqps: Option<String>,
    /// For clients that use MQTT, directly or over WebSocket, without TLS. Default `None`: not served.
    pub mqtt: Option<String>,
    /// The same with TLS. Needs [`TlsConfig::client_cert`]. Default `None`: not served.
    pub mqtts: Option<String>,
    /// A second port for the management API and the dashboard. It uses TLS if the client port does, unless
    /// [`AmqpConfig::plaintext_management`] is set. Default `None`: not served.
    pub management: Option<String>,
}

/// The addresses that the node advertises. Each defaults to the bound address, except as noted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertiseConfig {
    /// For clients, as `host:port`.
    pub client: Option<String>,
    /// For peers, as `host:port`. Defaults to this node's entry in [`Config::peers`], if it has one.
    pub peer: Option<String>,
    /// For browsers. This is a URL such as `https://quorate-1.example.com:7441` or `https://example.com/quorate`. See
    /// [`Config::dashboard_url`] for the default.
    pub dashboard: Option<String>,
}

/// Why a configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// Node ids start at 1.
    #[error("the node id is 0: choose a unique id of 1 or more for each node")]
    NodeIdZero,
    /// The peer list does not include this node.
    #[error(
        "peers do not list this node ({node}): give every node the same list of all nodes, or pass --join to add this node to an existing cluster"
    )]
    NotAPeer {
        /// This node's ID.
        node: NodeId,
    },
    /// `standby` is set for a node that could form a cluster.
    #[error("a standby joins an existing cluster: set join, and list only other nodes in peers")]
    StandbyMustJoin,
    /// `join` is set, but the peer list is empty.
    #[error("join is set but peers is empty: list the nodes of the cluster to join")]
    JoinWithoutPeers,
    /// An address without host or port.
    #[error("{what} {address:?} is not HOST:PORT")]
    Address {
        /// The name of the setting.
        what: &'static str,
        /// The invalid address.
        address: String,
    },
    /// The advertised URL of the dashboard is malformed.
    #[error(
        "advertise.dashboard {url:?} is not a plain URL: use a value such as https://quorate-1.example.com:7441 or https://example.com/quorate"
    )]
    DashboardUrl {
        /// The invalid URL.
        url: String,
    },
    /// A setting is present without another setting that it requires.
    #[error("{given} requires {missing}")]
    MissingSetting {
        /// The name of the setting that is present.
        given: &'static str,
        /// The name of the setting that is missing.
        missing: &'static str,
    },
    /// Authentication is on, but the peer port would accept anyone as a node.
    #[error(
        "auth.enabled needs mutual TLS on the peer port, because that port gives full access without a password: set tls.peer_cert, tls.peer_key and tls.peer_ca, or run a single node with listen.peer on 127.0.0.1"
    )]
    AuthWithoutPeerTls,
    /// Every user's certificate would be accepted as a node's.
    #[error(
        "tls.client_ca and tls.peer_ca are the same, so any user's certificate would give full access on the peer port: use two authorities, or list the nodes' names in tls.peer_names"
    )]
    SharedAuthority,
    /// A duration or size is outside its allowed range.
    #[error("{what} is {value}; it must be {rule}")]
    OutOfRange {
        /// The name of the setting.
        what: &'static str,
        /// The invalid value.
        value: String,
        /// A description of the allowed values.
        rule: &'static str,
    },
}

impl Default for Config {
    fn default() -> Self {
        Self {
            node: NodeId::new(1),
            listen: ListenConfig {
                client: "127.0.0.1:7411".to_owned(),
                peer: "127.0.0.1:7421".to_owned(),
                http: Some("127.0.0.1:7431".to_owned()),
                dashboard: None,
                amqp: None,
                amqps: None,
                mqtt: None,
                mqtts: None,
                management: None,
            },
            advertise: AdvertiseConfig::default(),
            peers: BTreeMap::new(),
            tls: TlsConfig::default(),
            auth: AuthConfig::default(),
            amqp: AmqpConfig::default(),
            mqtt: MqttConfig::default(),
            links: LinksConfig::default(),
            proxy_protocol_from: Vec::new(),
            definitions_file: None,
            inherited: Inherited::default(),
            insecure: false,
            join: false,
            standby: false,
            zone: String::new(),
            auto_create_topics: false,
            session_timeout: Duration::from_secs(10),
            operation_timeout: Duration::from_secs(10),
            connection_bytes_max: 8 << 20,
            node_bytes_max: 256 << 20,
            disk_free_bytes_min: None,
            journal_bytes: None,
            memory_bytes_max: 0,
            client_buffer_bytes_max: 512 << 20,
            connections_max: 10_000,
            compaction_bytes_min: 1 << 20,
            compaction_interval: Duration::from_secs(30),
            trace: TraceConfig::default(),
            consensus: ConsensusOptions::default(),
            storage: StorageOptions::default(),
        }
    }
}

impl Config {
    /// Lowers the sizes of buffers and caches, so that they leave most of the memory to the state of the virtual hosts.
    pub(crate) fn fit_buffers_into(&mut self, memory_bytes: u64) {
        /// Room for a few of the largest messages.
        const CLIENT_BUFFER_BYTES_MIN: usize = 96 << 20;

        let for_clients =
            usize::try_from(memory_bytes / 4).unwrap_or(usize::MAX).max(CLIENT_BUFFER_BYTES_MIN);
        self.client_buffer_bytes_max = self.client_buffer_bytes_max.min(for_clients);
        self.storage.cache_bytes = self.storage.cache_bytes.min(memory_bytes / 16);
        self.links.memory_bytes_max = self.links.memory_bytes_max.min(for_clients / 4);
    }

    /// Lowers the sizes that would not fit a small disk with `disk_bytes` in total, and chooses the free space if it is not set.
    pub(crate) fn fit_into_disk(&mut self, disk_bytes: u64) {
        /// Room for the segments, snapshots and copies that a node writes while its backlog is drained.
        const DISK_FREE_BYTES_DEFAULT: u64 = 1 << 30;
        /// A smaller segment would save nothing, because a file is filled with this many zeros in advance.
        const SEGMENT_BYTES_MIN: u64 = 4 << 20;

        let free_bytes_min =
            *self.disk_free_bytes_min.get_or_insert(DISK_FREE_BYTES_DEFAULT.min(disk_bytes / 4));

        // Less than the threshold of a shortage, so that a node can replace one with the same disk during that shortage.
        self.consensus.copy_free_bytes_min = free_bytes_min / 2;

        // Spare segments and the log for slow followers stay on the disk even if no message does.
        let segment_bytes = (disk_bytes / 64).max(SEGMENT_BYTES_MIN);
        self.storage.segment_bytes = self.storage.segment_bytes.min(segment_bytes);
        self.consensus.snapshot_bytes = self.consensus.snapshot_bytes.min(segment_bytes);
        self.consensus.tail_bytes = self.consensus.tail_bytes.min(segment_bytes);
    }

    /// Validates the settings without accessing files or the network.
    ///
    /// # Errors
    /// [`ConfigError`] names the invalid setting and how to correct it.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.node.get() == 0 {
            return Err(ConfigError::NodeIdZero);
        }
        if self.standby && self.may_form_cluster() {
            return Err(ConfigError::StandbyMustJoin);
        }
        if self.join && self.peers.is_empty() {
            return Err(ConfigError::JoinWithoutPeers);
        }
        if !self.join && !self.peers.is_empty() && !self.peers.contains_key(&self.node) {
            return Err(ConfigError::NotAPeer { node: self.node });
        }
        let listen = self
            .client_ports()
            .map(|port| (port.name, port.address))
            .chain([("listen.peer", &self.listen.peer)]);
        let optional = [
            ("listen.http", &self.listen.http),
            ("advertise.client", &self.advertise.client),
            ("advertise.peer", &self.advertise.peer),
            ("trace.collector", &self.trace.collector),
        ];
        let optional = optional.iter().filter_map(|(what, a)| a.as_ref().map(|a| (*what, a)));
        let peers = self.peers.values().map(|a| ("peers", a));
        for (what, address) in listen.chain(optional).chain(peers) {
            check_address(what, address)?;
        }
        self.validate_dashboard_url()?;
        if let Some(port) = self.client_ports().find(|port| port.tls == TlsMode::Always)
            && self.tls.client_cert.is_none()
        {
            return Err(ConfigError::MissingSetting { given: port.name, missing: "tls.client_cert" });
        }
        self.tls.validate()?;
        self.auth.validate()?;
        if self.auth.enabled && self.peer_tls().is_none() && !self.is_isolated() {
            return Err(ConfigError::AuthWithoutPeerTls);
        }
        let shares_authority = self.tls.peer_ca.is_some() && self.tls.client_ca == self.tls.peer_ca;
        if self.auth.enabled && shares_authority && self.tls.peer_names.is_empty() {
            return Err(ConfigError::SharedAuthority);
        }
        let out_of_range = |what, value, rule| Err(ConfigError::OutOfRange { what, value, rule });
        if self.zone.len() > ZONE_BYTES_MAX {
            return out_of_range("zone", self.zone.clone(), "64 bytes at most");
        }
        if self.session_timeout < Duration::from_secs(1) {
            let rule = "1 s or more: elections alone may take that long";
            return out_of_range("session_timeout", format!("{:?}", self.session_timeout), rule);
        }
        Ok(())
    }

    /// Whether the settings name no other node.
    pub(crate) fn is_single_node(&self) -> bool {
        !self.join && self.peers.keys().all(|node| *node == self.node)
    }

    /// Whether this is a single node whose peer port no other host can reach.
    fn is_isolated(&self) -> bool {
        self.is_single_node() && tls::is_loopback(&self.listen.peer)
    }

    /// Returns whether this node may form a new cluster with its peers. A joining node that is not in `peers` may not.
    pub fn may_form_cluster(&self) -> bool {
        !self.join || self.peers.contains_key(&self.node)
    }
}

fn check_address(what: &'static str, address: &str) -> Result<(), ConfigError> {
    let is_valid =
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if is_valid { Ok(()) } else { Err(ConfigError::Address { what, address: address.to_owned() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_scale_with_the_disk() {
        let fitted = |disk_free_bytes_min, disk_bytes| {
            let mut config = Config { disk_free_bytes_min, ..Config::default() };
            config.fit_into_disk(disk_bytes);
            (config.disk_free_bytes_min, config.storage.segment_bytes)
        };

        assert_eq!(fitted(None, 512 << 20), (Some(128 << 20), 8 << 20));
        assert_eq!(fitted(None, 100 << 30), (Some(1 << 30), 64 << 20));
        assert_eq!(fitted(Some(0), 512 << 20), (Some(0), 8 << 20));
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Config::default().validate(), Ok(()));
    }

    #[test]
    fn single_node_needs_no_peer_certificates_only_on_loopback() {
        let mut config = Config { insecure: true, ..Config::default() };
        config.auth.enabled = true;
        assert_eq!(config.validate(), Ok(()));

        config.listen.peer = "0.0.0.0:7421".to_owned();
        assert_eq!(config.validate(), Err(ConfigError::AuthWithoutPeerTls));
    }

    #[test]
    fn authentication_needs_mutual_tls_between_nodes_even_with_insecure() {
        let peers = [1, 2].map(|node| (NodeId::new(node), format!("127.0.0.1:742{node}"))).into();
        let mut config = Config { insecure: true, peers, ..Config::default() };
        config.auth.enabled = true;
        assert_eq!(config.validate(), Err(ConfigError::AuthWithoutPeerTls));
        let file = || Some("file".into());
        (config.tls.peer_cert, config.tls.peer_key, config.tls.peer_ca) = (file(), file(), file());
        assert_eq!(config.validate(), Ok(()));
        (config.tls.client_cert, config.tls.client_key, config.tls.client_ca) = (file(), file(), file());
        assert_eq!(config.validate(), Err(ConfigError::SharedAuthority));
        config.tls.peer_names = vec!["*.quorate.internal".to_owned()];
        assert_eq!(config.validate(), Ok(()));
    }

    #[test]
    fn invalid_settings_are_reported() {
        let zero = Config { node: NodeId::new(0), ..Config::default() };
        assert_eq!(zero.validate(), Err(ConfigError::NodeIdZero));
        let unlisted = Config {
            peers: BTreeMap::from([(NodeId::new(2), "127.0.0.1:1".to_owned())]),
            ..Config::default()
        };
        assert_eq!(unlisted.validate(), Err(ConfigError::NotAPeer { node: NodeId::new(1) }));
        let joins = Config { join: true, ..unlisted };
        assert_eq!((joins.validate(), joins.may_form_cluster()), (Ok(()), false));
        assert_eq!(Config { standby: true, ..joins }.validate(), Ok(()));
        assert_eq!(
            Config { standby: true, ..Config::default() }.validate(),
            Err(ConfigError::StandbyMustJoin)
        );
        let alone = Config { join: true, ..Config::default() };
        assert_eq!(alone.validate(), Err(ConfigError::JoinWithoutPeers));
        let mut bad = Config::default();
        bad.listen.client = "7411".to_owned();
        assert!(matches!(bad.validate(), Err(ConfigError::Address { what: "listen.client", .. })));
    }
}
