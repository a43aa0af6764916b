//! The settings of `quorate serve` before validation. Each declaration defines a flag, an environment variable and a
//! TOML key.
//!
//! A *layer* is one source of settings. Flags and environment variables form the upper layer, and the file the lower.

use super::settings::LogFormat;
use super::units::{ByteSize, Milliseconds};
use clap::Args;
use quorate_node::{AddressRange, AllowRule};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::str::FromStr;

/// Declares a section of the configuration. Every setting is optional, so that a lower layer can supply its value.
macro_rules! section {
    ($(#[$meta:meta])* $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* } $(sections { $($(#[$part_meta:meta])* $part:ident: $part_type:ty,)* })?) => {
        #[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        $(#[$meta])*
        pub(crate) struct $name {
            $($(#[$field_meta])* #[serde(skip_serializing_if = "Option::is_none")] pub(crate) $field: Option<$type>,)*
            $($($(#[$part_meta])* #[command(flatten)] pub(crate) $part: $part_type,)*)?
        }

        impl $name {
            /// Merges two layers. A value in `self` overrides the value in `lower`.
            pub(crate) fn or(self, lower: Self) -> Self {
                Self {
                    $($field: self.$field.or(lower.$field),)*
                    $($($part: self.$part.or(lower.$part),)*)?
                }
            }
        }
    };
}

section! {
    /// The settings from one layer: flags and environment variables, or the configuration file.
    RawSettings {
        /// Unique id of this node, 1 or more; never changes.
        #[arg(long, value_name = "ID", env = "QUORATE_NODE")]
        node: u64,
        /// Derive the node id from this StatefulSet pod name.
        ///
        /// The id is the pod's ordinal plus one: "quorate-0" is node 1.
        #[arg(long, value_name = "NAME", env = "QUORATE_POD")]
        pod: String,
        /// Data directory; created if it does not exist.
        #[arg(long, value_name = "PATH", env = "QUORATE_DATA_DIR")]
        data_dir: PathBuf,
        /// Keep the data in the first of these paths that is mounted.
        ///
        /// For containers. The data directory is the subdirectory "quorate" of that volume, or of the last path if none is
        /// mounted. --data-dir overrides this.
        #[arg(long, value_name = "PATH,…", env = "QUORATE_DATA_VOLUMES", value_delimiter = ',')]
        data_volumes: Vec<PathBuf>,
        /// If started as root, continue with this user and group ID.
        ///
        /// For containers. The node first gives its data directory to that user.
        #[arg(long, value_name = "ID", env = "QUORATE_RUN_AS")]
        run_as: u32,
        /// Peer addresses of the cluster's first nodes [default: a single node].
        ///
        /// Give the same list to every node. A node that is added later is not in the list, and needs --join.
        #[arg(long, value_name = "ID=HOST:PORT,…", env = "QUORATE_PEERS", value_delimiter = ',')]
        peers: Vec<Peer>,
        /// Join the cluster of the listed peers as a new node.
        ///
        /// A node that is in the list itself may still form a new cluster.
        #[arg(long, value_name = "BOOL", env = "QUORATE_JOIN", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        join: bool,
        /// Join as a standby, which copies all data but never votes.
        ///
        /// Needs --join. It has no effect on a node that the cluster already knows, or that was promoted.
        #[arg(long, value_name = "BOOL", env = "QUORATE_STANDBY", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        standby: bool,
        /// Zone of this node, such as a rack or data centre.
        ///
        /// Replicas are spread over as many zones as possible.
        #[arg(long, value_name = "NAME", env = "QUORATE_ZONE")]
        zone: String,
        /// Import this definitions file at the start, if it has changed.
        #[arg(long, value_name = "PATH", env = "QUORATE_DEFINITIONS_FILE")]
        definitions_file: PathBuf,
        /// Require the PROXY protocol from these addresses or networks.
        ///
        /// Applies to all ports for clients. Connections from other addresses must not send the header.
        #[arg(long, value_name = "IP[/BITS],…", env = "QUORATE_PROXY_PROTOCOL_FROM", value_delimiter = ',')]
        proxy_protocol_from: Vec<AddressRange>,
        /// Create topics on their first publish or bind.
        #[arg(long, value_name = "BOOL", env = "QUORATE_AUTO_CREATE_TOPICS", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        auto_create_topics: bool,
        /// Allow listening on the network without TLS or authentication.
        #[arg(long, value_name = "BOOL", env = "QUORATE_INSECURE", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        insecure: bool,
        /// Number of worker threads; 0 uses one per core.
        ///
        /// Nodes that share a machine should divide its cores between them.
        #[arg(long, value_name = "COUNT", env = "QUORATE_WORKER_THREADS", value_parser = clap::value_parser!(u16).range(..=1_024))]
        worker_threads: u16,
    }
    sections {
        /// Addresses to bind.
        listen: Listen,
        /// Addresses to advertise.
        advertise: Advertise,
        /// Certificates.
        tls: Tls,
        /// Authentication.
        auth: Auth,
        /// AMQP.
        amqp: Amqp,
        /// MQTT.
        mqtt: Mqtt,
        /// Limits.
        limits: Limits,
        /// Replication.
        consensus: Consensus,
        /// Storage.
        storage: Storage,
        /// Links.
        links: Links,
        /// Logs.
        log: Log,
        /// Traces.
        trace: Trace,
    }
}

section! {
    /// Addresses to bind, HOST:PORT.
    #[command(next_help_heading = "Addresses")]
    Listen {
        /// Address to listen on for clients.
        #[arg(id = "listen.client", long = "listen-client", value_name = "HOST:PORT", env = "QUORATE_LISTEN_CLIENT")]
        client: String,
        /// Address to listen on for other nodes.
        #[arg(id = "listen.peer", long = "listen-peer", value_name = "HOST:PORT", env = "QUORATE_LISTEN_PEER")]
        peer: String,
        /// Address for metrics and health checks, or "off".
        ///
        /// Serves /metrics, /healthz, /startupz and /readyz.
        #[arg(id = "listen.http", long = "listen-http", value_name = "HOST:PORT", env = "QUORATE_LISTEN_HTTP")]
        http: String,
        /// Address for the dashboard, or "off".
        ///
        /// The dashboard uses the certificate and the users of the client port.
        #[arg(id = "listen.dashboard", long = "listen-dashboard", value_name = "HOST:PORT", env = "QUORATE_LISTEN_DASHBOARD")]
        dashboard: String,
        /// Address for AMQP clients, or "off".
        ///
        /// The usual port is 5672. It has no TLS, and uses the users of the client port.
        #[arg(id = "listen.amqp", long = "listen-amqp", value_name = "HOST:PORT", env = "QUORATE_LISTEN_AMQP")]
        amqp: String,
        /// Address for AMQP clients with TLS, or "off".
        ///
        /// The usual port is 5671. It uses the certificate and the users of the client port.
        #[arg(id = "listen.amqps", long = "listen-amqps", value_name = "HOST:PORT", env = "QUORATE_LISTEN_AMQPS")]
        amqps: String,
        /// Address for MQTT clients, also over WebSocket, or "off".
        ///
        /// The usual port is 1883. It has no TLS, and uses the users of the client port.
        #[arg(id = "listen.mqtt", long = "listen-mqtt", value_name = "HOST:PORT", env = "QUORATE_LISTEN_MQTT")]
        mqtt: String,
        /// Address for MQTT clients with TLS, also over WebSocket, or "off".
        ///
        /// The usual port is 8883. It uses the certificate and the users of the client port.
        #[arg(id = "listen.mqtts", long = "listen-mqtts", value_name = "HOST:PORT", env = "QUORATE_LISTEN_MQTTS")]
        mqtts: String,
        /// Address for RabbitMQ's management API and the dashboard, or "off".
        ///
        /// The usual port is 15672. It uses TLS like the client port, unless amqp.plaintext_management is set. The dashboard's port
        /// serves the API too.
        #[arg(id = "listen.management", long = "listen-management", value_name = "HOST:PORT", env = "QUORATE_LISTEN_MANAGEMENT")]
        management: String,
    }
}

section! {
    /// Addresses to advertise, if they differ from the listen addresses.
    #[command(next_help_heading = "Addresses")]
    Advertise {
        /// Address that clients use [default: the listen address].
        #[arg(id = "advertise.client", long = "advertise-client", value_name = "HOST:PORT", env = "QUORATE_ADVERTISE_CLIENT")]
        client: String,
        /// Address that other nodes use [default: its entry in --peers, or the listen address].
        #[arg(id = "advertise.peer", long = "advertise-peer", value_name = "HOST:PORT", env = "QUORATE_ADVERTISE_PEER")]
        peer: String,
        /// URL that browsers use for the dashboard [default: the listen address].
        ///
        /// Without TLS, the dashboard answers only to IP addresses, local and service names, and the hosts of this URL and
        /// of the advertised client address. A path, as in `https://example.com/quorate`, serves the dashboard below it.
        #[arg(id = "advertise.dashboard", long = "advertise-dashboard", value_name = "URL", env = "QUORATE_ADVERTISE_DASHBOARD")]
        dashboard: String,
    }
}

section! {
    /// Certificates and keys, in PEM. They are read again when the files change.
    #[command(next_help_heading = "TLS")]
    Tls {
        /// Certificate chain for the client port [default: no TLS].
        #[arg(id = "tls.client_cert", long = "tls-client-cert", value_name = "PATH", env = "QUORATE_TLS_CLIENT_CERT")]
        client_cert: PathBuf,
        /// Private key of the client port's certificate.
        #[arg(id = "tls.client_key", long = "tls-client-key", value_name = "PATH", env = "QUORATE_TLS_CLIENT_KEY")]
        client_key: PathBuf,
        /// Certificate authorities that sign client certificates.
        ///
        /// Without --auth, every client needs a certificate from one of them.
        #[arg(id = "tls.client_ca", long = "tls-client-ca", value_name = "PATH", env = "QUORATE_TLS_CLIENT_CA")]
        client_ca: PathBuf,
        /// Certificate for connections between nodes, in both directions.
        ///
        /// It must name the host of this node's peer address.
        #[arg(id = "tls.peer_cert", long = "tls-peer-cert", value_name = "PATH", env = "QUORATE_TLS_PEER_CERT")]
        peer_cert: PathBuf,
        /// Private key of the peer certificate.
        #[arg(id = "tls.peer_key", long = "tls-peer-key", value_name = "PATH", env = "QUORATE_TLS_PEER_KEY")]
        peer_key: PathBuf,
        /// Certificate authorities that sign node certificates.
        ///
        /// Any holder of such a certificate is trusted as a node of this cluster, unless --tls-peer-names excludes it.
        #[arg(id = "tls.peer_ca", long = "tls-peer-ca", value_name = "PATH", env = "QUORATE_TLS_PEER_CA")]
        peer_ca: PathBuf,
        /// Accept only peer certificates with one of these names.
        ///
        /// Use this if the authority also signs other certificates. The first label of a name may be *.
        #[arg(id = "tls.peer_names", long = "tls-peer-names", value_name = "NAME,…", env = "QUORATE_TLS_PEER_NAMES", value_delimiter = ',')]
        peer_names: Vec<String>,
    }
}

section! {
    /// Authentication of clients. The JWKS file is read again when it changes.
    #[command(next_help_heading = "Authentication")]
    Auth {
        /// Require a password, token or certificate from clients.
        ///
        /// Use the same value on all nodes.
        #[arg(id = "auth.enabled", long = "auth", value_name = "BOOL", env = "QUORATE_AUTH", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        enabled: bool,
        /// Public keys of the token issuer (JWKS).
        #[arg(id = "auth.jwks_file", long = "auth-jwks-file", value_name = "PATH", env = "QUORATE_AUTH_JWKS_FILE")]
        jwks_file: PathBuf,
        /// Required issuer of tokens (iss).
        #[arg(id = "auth.jwt_issuer", long = "auth-jwt-issuer", value_name = "NAME", env = "QUORATE_AUTH_JWT_ISSUER")]
        jwt_issuer: String,
        /// Required audience of tokens (aud).
        #[arg(id = "auth.jwt_audience", long = "auth-jwt-audience", value_name = "NAME", env = "QUORATE_AUTH_JWT_AUDIENCE")]
        jwt_audience: String,
        /// File with the password of the first user, `admin`.
        ///
        /// It is read only while the cluster has no users. Without it, the environment variables RABBITMQ_DEFAULT_USER,
        /// RABBITMQ_DEFAULT_PASS and RABBITMQ_DEFAULT_VHOST describe the first user.
        #[arg(id = "auth.admin_password_file", long = "auth-admin-password-file", value_name = "PATH", env = "QUORATE_AUTH_ADMIN_PASSWORD_FILE")]
        admin_password_file: PathBuf,
    }
}

section! {
    /// The port for AMQP, the protocol of RabbitMQ.
    #[command(next_help_heading = "AMQP")]
    Amqp {
        /// Allow the AMQP port on the network, although it has no TLS.
        ///
        /// Passwords and messages are then not encrypted. Use this only in a private network.
        #[arg(id = "amqp.allow_plaintext", long = "amqp-allow-plaintext", value_name = "BOOL", env = "QUORATE_AMQP_ALLOW_PLAINTEXT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        allow_plaintext: bool,
        /// Serve the management port without TLS, also on the network.
        ///
        /// Passwords are then not encrypted. Use this only in a private network.
        #[arg(id = "amqp.plaintext_management", long = "amqp-plaintext-management", value_name = "BOOL", env = "QUORATE_AMQP_PLAINTEXT_MANAGEMENT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        plaintext_management: bool,
        /// Product name that the node reports to AMQP clients.
        ///
        /// Some clients choose their behaviour by the product and its version.
        #[arg(id = "amqp.product", long = "amqp-product", value_name = "NAME", env = "QUORATE_AMQP_PRODUCT")]
        product: String,
        /// Version that the node reports to AMQP clients.
        #[arg(id = "amqp.version", long = "amqp-version", value_name = "VERSION", env = "QUORATE_AMQP_VERSION")]
        version: String,
    }
}

section! {
    /// The ports for MQTT 3.1.1 and 5.
    #[command(next_help_heading = "MQTT")]
    Mqtt {
        /// Allow the MQTT port on the network, although it has no TLS.
        ///
        /// Passwords and messages are then not encrypted. Use this only in a private network.
        #[arg(id = "mqtt.allow_plaintext", long = "mqtt-allow-plaintext", value_name = "BOOL", env = "QUORATE_MQTT_ALLOW_PLAINTEXT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        allow_plaintext: bool,
        /// Delete a session when its client is absent for this long.
        ///
        /// It applies from a client's next connection on, unless the client asks for less. 0 means no limit.
        #[arg(id = "mqtt.session_expiry_max_ms", long = "mqtt-session-expiry-max-ms", value_name = "DURATION", env = "QUORATE_MQTT_SESSION_EXPIRY_MAX_MS")]
        session_expiry_max_ms: Milliseconds,
        /// Stop a session's growth when its client is absent for this long.
        ///
        /// The session then misses new messages while it is far behind, unless a policy limits its length. It applies from a client's next connection on. 0 means never.
        #[arg(id = "mqtt.absence_max_ms", long = "mqtt-absence-max-ms", value_name = "DURATION", env = "QUORATE_MQTT_ABSENCE_MAX_MS")]
        absence_max_ms: Milliseconds,
    }
}

section! {
    /// Limits on time and memory.
    #[command(next_help_heading = "Limits")]
    Limits {
        /// Detach a node's consumers when it is silent for this long.
        #[arg(long, value_name = "DURATION", env = "QUORATE_SESSION_TIMEOUT_MS")]
        session_timeout_ms: Milliseconds,
        /// Time without progress after which an operation fails with NO_QUORUM.
        #[arg(long, value_name = "DURATION", env = "QUORATE_OPERATION_TIMEOUT_MS")]
        operation_timeout_ms: Milliseconds,
        /// Maximum bytes of unanswered publishes per publish stream.
        #[arg(long, value_name = "SIZE", env = "QUORATE_CONNECTION_BYTES_MAX")]
        connection_bytes_max: ByteSize,
        /// Maximum bytes of unanswered operations over all connections.
        #[arg(long, value_name = "SIZE", env = "QUORATE_NODE_BYTES_MAX")]
        node_bytes_max: ByteSize,
        /// Refuse publishes (DISK_LOW) when less disk space is free.
        ///
        /// The default is 1 GiB, or a quarter of the disk if that is less.
        #[arg(id = "limits.disk_free_bytes_min", long = "disk-free-bytes-min", value_name = "SIZE", env = "QUORATE_DISK_FREE_BYTES_MIN")]
        disk_free_bytes_min: ByteSize,
        /// Size of the journal for `quorate trace`; 0 switches it off.
        ///
        /// The default is 1 GiB, or 2% of the disk if that is less.
        #[arg(id = "limits.journal_bytes", long = "journal-bytes", value_name = "SIZE", env = "QUORATE_JOURNAL_BYTES")]
        journal_bytes: ByteSize,
        /// Refuse publishes (MEMORY_HIGH) when the process uses more memory.
        ///
        /// 0 means 80% of the memory of the control group or the machine.
        #[arg(long, value_name = "SIZE", env = "QUORATE_MEMORY_BYTES_MAX")]
        memory_bytes_max: ByteSize,
        /// Maximum bytes in the buffers of all client connections.
        #[arg(long, value_name = "SIZE", env = "QUORATE_CLIENT_BUFFER_BYTES_MAX")]
        client_buffer_bytes_max: ByteSize,
        /// Maximum number of client connections, not counting anonymous ones.
        #[arg(long, value_name = "COUNT", env = "QUORATE_CONNECTIONS_MAX")]
        connections_max: usize,
        /// Compact topics by key when that frees this many bytes.
        #[arg(long, value_name = "SIZE", env = "QUORATE_COMPACTION_BYTES_MIN", hide = true)]
        compaction_bytes_min: ByteSize,
    }
}

section! {
    /// Timing of replication, and maintenance of the log.
    #[command(next_help_heading = "Replication")]
    Consensus {
        /// Time between the heartbeats of an idle leader.
        #[arg(long, value_name = "DURATION", env = "QUORATE_HEARTBEAT_INTERVAL_MS")]
        heartbeat_interval_ms: Milliseconds,
        /// Time before a replica without a leader requests a pre-vote.
        #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MIN_MS")]
        election_timeout_min_ms: Milliseconds,
        /// Time that followers wait for a silent leader (its lease).
        ///
        /// If the leader's process has exited, they start an election immediately.
        #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MAX_MS")]
        election_timeout_max_ms: Milliseconds,
        /// Maximum time until changed state is written to the store.
        #[arg(long, value_name = "DURATION", env = "QUORATE_CHECKPOINT_INTERVAL_MS", hide = true)]
        checkpoint_interval_ms: Milliseconds,
        /// Bytes of log between snapshots.
        #[arg(long, value_name = "SIZE", env = "QUORATE_SNAPSHOT_BYTES")]
        snapshot_bytes: ByteSize,
        /// Merge small log entries when a group retains this many entries.
        #[arg(long, value_name = "ENTRIES", env = "QUORATE_MERGE_ENTRIES_MIN", hide = true)]
        merge_entries_min: u64,
    }
}

section! {
    /// The log on disk.
    #[command(next_help_heading = "Storage")]
    Storage {
        /// Size of one log segment file.
        ///
        /// It is lowered to a 64th of the disk if that is less.
        #[arg(long, value_name = "SIZE", env = "QUORATE_SEGMENT_BYTES")]
        segment_bytes: ByteSize,
        /// Bytes of recent log to keep in memory.
        #[arg(long, value_name = "SIZE", env = "QUORATE_LOG_CACHE_BYTES")]
        log_cache_bytes: ByteSize,
    }
}

section! {
    /// Logging.
    #[command(next_help_heading = "Logs")]
    Log {
        /// Log level: error, warn, info, debug or trace.
        ///
        /// Levels can be set per module, as in "info,quorate_broker=debug".
        #[arg(id = "log.filter", long = "log-filter", value_name = "FILTER", env = "QUORATE_LOG_FILTER")]
        filter: String,
        /// Format of log lines.
        #[arg(id = "log.format", long = "log-format", value_enum, env = "QUORATE_LOG_FORMAT")]
        format: LogFormat,
    }
}

section! {
    /// Shovels, federation and webhooks.
    #[command(next_help_heading = "Links")]
    Links {
        /// Servers to which links may connect.
        ///
        /// The host is a name, an address, a network, "*.DOMAIN" or "*". The port can be "*". A wildcard in the host matches only
        /// public addresses.
        #[arg(id = "links.allow", long = "links-allow", value_name = "HOST:PORT,…", env = "QUORATE_LINKS_ALLOW", value_delimiter = ',')]
        allow: Vec<AllowRule>,
        /// Directory with the passwords and certificates of links.
        ///
        /// It has one subdirectory for each virtual host. The password "secret:NAME" is read from the file NAME in it.
        #[arg(id = "links.secrets_dir", long = "links-secrets-dir", value_name = "PATH", env = "QUORATE_LINKS_SECRETS_DIR")]
        secrets_dir: PathBuf,
        /// Memory for the messages that all links hold.
        ///
        /// Above it, each link holds only one message at a time.
        #[arg(id = "links.memory_bytes_max", long = "links-memory-bytes-max", value_name = "SIZE", env = "QUORATE_LINKS_MEMORY_BYTES_MAX")]
        memory_bytes_max: ByteSize,
    }
}

section! {
    /// Tracing of messages that have a sampled `traceparent` header.
    #[command(next_help_heading = "Traces")]
    Trace {
        /// Address of an OTLP/gRPC collector, or "off".
        #[arg(id = "trace.collector", long = "trace-collector", value_name = "HOST:PORT", env = "QUORATE_TRACE_COLLECTOR")]
        collector: String,
        /// Number of traces to sample per million.
        ///
        /// All nodes sample the same traces.
        #[arg(id = "trace.per_million", long = "trace-per-million", value_name = "COUNT", env = "QUORATE_TRACE_PER_MILLION", value_parser = clap::value_parser!(u32).range(..=1_000_000))]
        per_million: u32,
    }
}

/// A node's id and peer address, written as `ID=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Peer {
    pub(crate) node: u64,
    pub(crate) address: String,
}

impl FromStr for Peer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.trim().split_once('=').and_then(|(id, address)| {
            let node = id.trim().parse().ok().filter(|id| *id > 0)?;
            Some(Self { node, address: address.trim().to_owned() })
        });
        parts.ok_or_else(|| format!("{text:?} is not ID=HOST:PORT, such as 2=10.0.0.2:7421"))
    }
}

impl TryFrom<String> for Peer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Peer> for String {
    fn from(peer: Peer) -> Self {
        format!("{}={}", peer.node, peer.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upper_layer_overrides_individual_settings() {
        let upper = RawSettings {
            node: Some(2),
            listen: Listen { client: Some("a:1".to_owned()), ..Listen::default() },
            ..RawSettings::default()
        };
        let lower = RawSettings {
            node: Some(3),
            auto_create_topics: Some(true),
            listen: Listen {
                client: Some("b:1".to_owned()),
                peer: Some("b:2".to_owned()),
                ..Listen::default()
            },
            ..RawSettings::default()
        };
        let merged = upper.or(lower);
        assert_eq!((merged.node, merged.auto_create_topics), (Some(2), Some(true)));
        assert_eq!(merged.listen.client.as_deref(), Some("a:1"));
        assert_eq!(merged.listen.peer.as_deref(), Some("b:2"));
    }

    #[test]
    fn peer_round_trips() {
        let peer: Peer = "2=host:7421".parse().unwrap();
        assert_eq!(String::from(peer), "2=host:7421");
        for bad in ["", "2", "0=host:1", "x=host:1"] {
            assert!(bad.parse::<Peer>().unwrap_err().contains("ID=HOST:PORT"), "{bad}");
        }
    }
}
