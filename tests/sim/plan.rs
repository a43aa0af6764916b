//! The plan of a run: the cluster configuration, the faults and the workload, all chosen from the seed before the run
//! starts.

use crate::faults::{FaultKind, Shortage, Sickness};
use crate::promotion::Promotion;
use crate::rng::Rng;
use crate::upgrade::Upgrade;
use quorate_node::{
    AdvertiseConfig, Config, ConsensusOptions, DefaultUser, LinksConfig, ListenConfig, StorageOptions,
};
use quorate_types::NodeId;
use quorate_wire::ChannelOptions;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of nodes in a typical deployment. In a larger cluster, the workload connects only to the first ones.
pub(crate) const NODES: u64 = 3;
/// The client port of every node.
pub(crate) const CLIENT_PORT: u16 = 7411;
/// The AMQP port of every node.
pub(crate) const AMQP_PORT: u16 = 5672;
/// The MQTT port of every node.
pub(crate) const MQTT_PORT: u16 = 1883;
pub(crate) const PEER_PORT: u16 = 7421;

/// The name and the password of the administrator. AMQP clients and links use them by default.
pub(crate) const GUEST: &str = "guest";

/// The configuration, faults and workload of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed from which the plan was derived.
    pub seed: u64,
    /// Length of the fault phase, in simulated time.
    pub fault_duration: Duration,
    /// The run tests the advice of the status, instead of the workload and the faults below.
    pub(crate) has_operator: bool,
    /// Number of nodes that form the cluster, which is also the replica count: 3 or 5.
    pub(crate) voters: u64,
    /// A further node is a standby.
    pub(crate) has_standby: bool,
    /// The standby is stopped during the faults, and promoted at the end of the run.
    pub(crate) promotion: Option<Promotion>,
    /// One node runs the previous release at first.
    pub(crate) upgrade: Option<Upgrade>,
    /// Faults start only after the cluster has formed.
    pub(crate) form_before_faults: bool,
    /// Maximum network latency outside of delay faults.
    pub(crate) latency_max: Duration,
    /// The enabled kinds of fault, each with the mean time between two injections.
    pub(crate) faults: BTreeMap<FaultKind, Duration>,
    /// A shortage to inject on a virtual host's leader after all other faults have ended.
    pub(crate) shortage: Option<Shortage>,
    /// At the end of the run, kill a leader while name resolution is down.
    pub(crate) dns_outage: bool,
    /// Otherwise, make one node sick at the end of the run.
    pub(crate) sickness: Option<Sickness>,
    /// Rows hold only a few records, so that the state fills many of them.
    pub(crate) small_pages: bool,
    /// At the end of the run, restore a backup and compare it with the original.
    pub(crate) restore: bool,
    /// Unless the standby was stopped, end the run with clients that outlive its promotion, or a restore.
    pub(crate) survivors: bool,
    /// The client workload.
    pub(crate) workload: Workload,
    config: Config,
}

/// The size of the workload and the features that it uses.
#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) topics: u64,
    pub(crate) queues: u64,
    pub(crate) late_queues: u64,
    pub(crate) publishers: u64,
    /// Number of named producers, each of which is reopened repeatedly.
    pub(crate) producers: u64,
    /// Upper limit for the number of messages that a publisher has in flight.
    pub(crate) window: u64,
    pub(crate) publish_pause: Duration,
    pub(crate) consumers_max: u64,
    pub(crate) readers: u64,
    /// Short-lived topics and queues are created and deleted.
    pub(crate) churn: bool,
    pub(crate) payload_bytes_max: u64,
    pub(crate) purges: bool,
    /// Queues may limit attempts and have a dead-letter topic.
    pub(crate) dead_letters: bool,
    /// Queues may be failover or key-ordered, and consumers have priorities.
    pub(crate) queue_kinds: bool,
    /// Queues may start at the earliest retained message.
    pub(crate) earliest_starts: bool,
    /// Messages have delays, TTLs and priorities, so they can be delivered out of order.
    pub(crate) delays_and_priorities: bool,
    /// The first topic forwards messages to other topics.
    pub(crate) forwarding: bool,
    /// A queue of the first topic selects messages by header.
    pub(crate) headers: bool,
    /// Queues may have backlog limits.
    pub(crate) backlog_limits: bool,
    /// One client writes to a compacted topic, and another reads it from the start.
    pub(crate) compacted_topic: bool,
    /// A client retries publishes in new sessions and relies on message IDs for deduplication.
    pub(crate) message_id_retries: bool,
    /// Number of virtual hosts other than `/`.
    pub(crate) other_vhosts: u32,
    /// AMQP clients run next to the gRPC clients.
    pub(crate) amqp: bool,
    /// Clients of AMQP 1.0 run next to the others.
    pub(crate) amqp10: bool,
    /// Messages pass a chain of links.
    pub(crate) links: bool,
    /// MQTT clients run next to the others.
    pub(crate) mqtt: bool,
    /// Further topics and queues have settings from the whole table.
    pub(crate) mixture: bool,
    /// Authentication is on, and the permissions of the mixture's device change.
    pub(crate) users: bool,
}

impl Plan {
    /// Derives the plan from `seed`. The fault phase lasts `chaos`.
    #[must_use]
    pub fn from_seed(seed: u64, fault_duration: Duration) -> Self {
        let mut rng = Rng::new(seed, "plan");
        let form_before_faults = rng.percent(80);
        let latency_max = rng.ms(2, 20);
        let config = choose_config(&mut rng);
        let workload = Workload {
            other_vhosts: choose_other_vhosts(seed),
            amqp: Rng::new(seed, "amqp").percent(50),
            amqp10: Rng::new(seed, "amqp 1.0 clients").percent(40),
            links: Rng::new(seed, "links").percent(40),
            mqtt: Rng::new(seed, "mqtt").percent(40),
            mixture: true,
            users: Rng::new(seed, "users").percent(40),
            ..choose_workload(&mut rng)
        };
        let (shortage, dns_outage) = (choose_shortage(seed), Rng::new(seed, "names").percent(25));

        let mut layout = Rng::new(seed, "layout");
        let voters = if layout.percent(20) { 5 } else { NODES };
        let has_standby = layout.percent(30);
        let promotion =
            (has_standby && layout.percent(70)).then(|| Promotion::choose(&mut layout, fault_duration));

        let mut faults = choose_faults(seed);
        if voters > NODES {
            faults.insert(FaultKind::Wipe, layout.ms(1_000, 4_000));
        }

        Self {
            seed,
            fault_duration,
            has_operator: false,
            voters,
            has_standby,
            promotion,
            upgrade: Upgrade::choose(seed, fault_duration),
            form_before_faults: form_before_faults || voters > NODES || has_standby,
            latency_max,
            faults,
            shortage,
            dns_outage,
            sickness: choose_sickness(seed),
            survivors: has_standby || Rng::new(seed, "survivors").percent(20),
            small_pages: Rng::new(seed, "pages").percent(50),
            restore: Rng::new(seed, "restore").percent(40),
            workload,
            config,
        }
    }

    /// Replaces the plan's faults, and makes the cluster one of three nodes without the mixture. Each kind is given with the mean time
    /// between two injections.
    #[must_use]
    pub fn with_faults(self, faults: &[(FaultKind, Duration)]) -> Self {
        Self {
            faults: faults.iter().copied().collect(),
            shortage: None,
            form_before_faults: true,
            voters: NODES,
            has_standby: false,
            promotion: None,
            survivors: false,
            workload: Workload { mixture: false, users: false, ..self.workload },
            ..self
        }
    }

    pub(crate) fn injects(&self, kind: FaultKind) -> bool {
        self.faults.contains_key(&kind)
    }

    /// Whether the cluster is held at the previous version of the state machine, at least at first.
    #[must_use]
    pub fn has_node_behind(&self) -> bool {
        self.upgrade.is_some()
    }

    /// The standby that the run starts with.
    pub(crate) fn standby(&self) -> Option<NodeId> {
        self.has_standby.then_some(NodeId::new(self.voters + 1))
    }

    /// Chooses whether the run is one in which an operator follows the status out of faults that strike any set of nodes.
    #[must_use]
    pub fn with_operator(self, has_operator: bool) -> Self {
        Self { has_operator, ..self }
    }

    /// Adds the chain of links, which only some seeds have.
    #[must_use]
    pub fn with_links(mut self) -> Self {
        self.workload.links = true;
        self
    }

    /// Adds the clients of AMQP 1.0, which only some seeds have.
    #[must_use]
    pub fn with_amqp10(mut self) -> Self {
        self.workload.amqp10 = true;
        self
    }

    /// Adds the MQTT clients, which only some seeds have.
    #[must_use]
    pub fn with_mqtt(mut self) -> Self {
        self.workload.mqtt = true;
        self
    }

    /// Changes the configuration of the nodes.
    pub(crate) fn with_config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self.workload.users |= self.config.auth.enabled;
        self
    }

    pub(crate) fn storage_options(&self) -> StorageOptions {
        self.config.storage.clone()
    }

    pub(crate) fn session_timeout(&self) -> Duration {
        self.config.session_timeout
    }

    /// The configuration of one node.
    pub(crate) fn config(&self, node: NodeId) -> Config {
        let host = |n: u64| format!("{}:{PEER_PORT}", host(NodeId::new(n)));
        let config = Config {
            node,
            advertise: AdvertiseConfig {
                client: Some(format!("{}:{CLIENT_PORT}", self::host(node))),
                peer: (node.get() > self.voters).then(|| host(node.get())),
                dashboard: None,
            },
            join: node.get() > self.voters,
            disk_free_bytes_min: match self.shortage {
                Some(Shortage::LowDisk) => Some(crate::faults::DISK_FREE_BYTES_MIN),
                _ => self.config.disk_free_bytes_min,
            },
            peers: (1..=self.voters).map(|n| (NodeId::new(n), host(n))).collect(),
            ..self.config.clone()
        };

        if self.workload.users { with_users(config) } else { config }
    }
}

fn with_users(mut config: Config) -> Config {
    config.auth.enabled = true;
    config.auth.default_user = Some(DefaultUser {
        name: GUEST.to_owned(),
        password: GUEST.to_owned(),
        virtual_host: "/".to_owned(),
    });

    // Authentication demands these settings. Only the production environment reads the files.
    for file in [&mut config.tls.peer_cert, &mut config.tls.peer_key, &mut config.tls.peer_ca] {
        *file = Some("unused.pem".into());
    }
    config
}

/// The host name of a node.
pub(crate) fn host(node: NodeId) -> String {
    format!("n{node}")
}

/// Chooses a node configuration. Sizes and intervals are far smaller than in production, so that events that happen
/// once a day there happen every few seconds here.
fn choose_config(rng: &mut Rng) -> Config {
    let heartbeat = rng.between(40, 100);
    let election = heartbeat * rng.between(3, 5);
    let short_timeouts = ChannelOptions {
        connect_timeout: Duration::from_millis(200),
        keep_alive_interval: Duration::from_millis(300),
        keep_alive_timeout: Duration::from_millis(300),
        ..ChannelOptions::peer()
    };
    Config {
        listen: ListenConfig {
            client: format!("0.0.0.0:{CLIENT_PORT}"),
            peer: format!("0.0.0.0:{PEER_PORT}"),
            http: None,
            dashboard: None,
            amqp: Some(format!("0.0.0.0:{AMQP_PORT}")),
            amqps: None,
            mqtt: Some(format!("0.0.0.0:{MQTT_PORT}")),
            mqtts: None,
            management: None,
        },
        // The simulated network has no untrusted hosts.
        insecure: true,
        auto_create_topics: false,
        links: LinksConfig {
            allow: (1..=NODES).filter_map(|node| format!("n{node}:{AMQP_PORT}").parse().ok()).collect(),
            ..LinksConfig::default()
        },
        session_timeout: rng.ms(1_000, 3_000),
        operation_timeout: rng.ms(1_000, 2_000),
        disk_free_bytes_min: Some(64 << 10),
        compaction_bytes_min: rng.between(200, 4_000),
        compaction_interval: Duration::from_millis(300),
        consensus: ConsensusOptions {
            heartbeat_interval: Duration::from_millis(heartbeat),
            election_timeout_min: Duration::from_millis(election),
            election_timeout_max: Duration::from_millis(election * 2),
            checkpoint_interval: rng.ms(100, 1_000),
            checkpoint_bytes: rng.between(8, 256) << 10,
            snapshot_bytes: rng.between(16, 512) << 10,
            snapshot_entries: rng.between(20, 300),
            tail_bytes: rng.between(4, 64) << 10,
            tail_entries: rng.between(5, 100),
            append_bytes: 4 << 20,
            request_timeout: Duration::from_millis(500),
            transfer_idle_timeout: Duration::from_secs(2),
            transfer_timeout: Duration::from_secs(20),
            merge_entries_min: rng.between(4, 40),
            channel: short_timeouts,
            ..ConsensusOptions::default()
        },
        storage: StorageOptions {
            segment_bytes: rng.between(16, 128) << 10,
            cache_bytes: rng.between(4, 256) << 10,
            write_bytes_max: 64 << 10,
            zero_ahead_bytes: 16 << 10,
            spare_segments: usize::try_from(rng.below(3)).unwrap_or(0),
            verify_every: Duration::from_secs(1),
        },
        ..Config::default()
    }
}

fn choose_workload(rng: &mut Rng) -> Workload {
    Workload {
        topics: rng.between(1, 3),
        queues: rng.between(1, 4),
        late_queues: rng.below(3),
        publishers: rng.between(1, 4),
        window: rng.pick(&[1, 4, 16, 64]).unwrap_or(1),
        publish_pause: rng.ms(2, 40),
        consumers_max: rng.between(1, 3),
        readers: rng.below(2),
        churn: rng.percent(50),
        payload_bytes_max: rng.pick(&[64, 256, 2_048]).unwrap_or(64),
        purges: rng.percent(25),
        dead_letters: rng.percent(50),
        queue_kinds: rng.percent(50),
        earliest_starts: rng.percent(50),
        delays_and_priorities: rng.percent(40),
        producers: rng.below(3),
        forwarding: rng.percent(50),
        headers: rng.percent(50),
        backlog_limits: rng.percent(40),
        message_id_retries: rng.percent(50),
        compacted_topic: rng.percent(50),
        other_vhosts: 0,
        amqp: false,
        amqp10: false,
        links: false,
        mqtt: false,
        mixture: false,
        users: false,
    }
}

/// Uses its own random stream, so that this choice does not shift the other choices of a seed.
fn choose_other_vhosts(seed: u64) -> u32 {
    let mut rng = Rng::new(seed, "vhosts");
    if rng.percent(30) { if rng.percent(50) { 2 } else { 3 } } else { 0 }
}

fn choose_shortage(seed: u64) -> Option<Shortage> {
    let mut rng = Rng::new(seed, "burden");
    if rng.percent(20) { rng.pick(&[Shortage::Memory, Shortage::LowDisk, Shortage::SlowDisk]) } else { None }
}

fn choose_sickness(seed: u64) -> Option<Sickness> {
    let mut rng = Rng::new(seed, "sickness");
    if rng.percent(60) { rng.pick(Sickness::ALL) } else { None }
}

/// Chooses a random subset of the fault kinds (swarm testing, Groce et al. 2012). One fault can mask a bug that another
/// would expose, so each seed leaves some out.
fn choose_faults(seed: u64) -> BTreeMap<FaultKind, Duration> {
    let mut rng = Rng::new(seed, "swarm");
    let share = rng.between(20, 70);
    let mut chosen = BTreeMap::new();
    for kind in FaultKind::ALL {
        let (enabled, interval) = (rng.percent(share), rng.ms(700, 6_000));
        if enabled {
            chosen.insert(*kind, interval);
        }
    }
    chosen
}
