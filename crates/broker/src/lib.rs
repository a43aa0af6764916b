//! The broker of one node: every rule that does not depend on a protocol.
//!
//! A protocol implements [`Server`], and reaches the cluster only through [`Broker`]. That returns a [`VhostClient`] for
//! publishing and consuming, and an [`Admin`] for all other calls. ARCHITECTURE.md describes the modules and their order.

mod admin;
mod api;
mod cluster;
mod config;
mod data;
mod environment;
mod leader;
mod lifecycle;
mod limits;
mod message;
mod messaging;
mod net;
mod observe;
mod peers;
mod vhost;
mod web;

pub use admin::backup::check::BackupCheck;
pub use admin::cluster::visible_status::visible_status;
pub use admin::hidden_names::HideNames;
pub use admin::link_owners::DELETED_OWNER_SUFFIX;
pub use admin::links::{LinkList, LinkView, NewLink, Secrets};
pub use admin::topology::listing::catalog::{Catalog, Names, TopicEntry};
pub use admin::topology::typed_binding::{exchange_kind, typed_binding};
pub use admin::{Responses, definitions};
pub use api::{
    Admin, Broker, Handover, HostReplicas, HostSummary, Opened, PeerPortError, Proxy, Relay, VirtualHost,
    connect_as_node, connect_as_node_over, definitions_requirements,
};
pub use cluster::drain_wait::WAITING_TO_DRAIN;
pub use cluster::identity::IdentityError;
pub use config::address_range::AddressRange;
pub use config::amqp::AmqpConfig;
pub use config::auth::{AuthConfig, DefaultUser};
pub use config::inherited::Inherited;
pub use config::links::{AllowRule, Endpoint, LinksConfig};
pub use config::mqtt::MqttConfig;
pub use config::ports::Protocol;
pub use config::tls::{ExposureError, TlsConfig};
pub use config::{AdvertiseConfig, Config, ConfigError, ListenConfig, TraceConfig};
pub use data::delivery::{MessageForm, MessageRun};
pub use data::gateway::{CREDIT_DEFAULT, PUBLISH_BYTES_MAX, RequestLimits};
pub use environment::production::{EnvironmentError, SystemClock};
pub use environment::{Environment, OpenFiles, Pauses};
pub use leader::{LinkTerm, RunLinks};
pub use lifecycle::{Failure, RunningBroker, StartError};
pub use message::amqp_properties;
pub use message::options::publish_options;
pub use messaging::{
    AttachRequest, Consumer, DeliveryRun, Denial, EncodedPublish, Holders, MqttSession, OpenOptions,
    PendingPublish, PendingSettle, Published, PullRequest, Pulled, ReadLimits, Sequence, Shortage, Vhost,
    VhostClient,
};
pub use net::{
    Admission, BoundPort, Charge, Chunk, Client, ConnectionDetails, ConnectionTable, Origin, Port, Server,
    Socket, spawn_for_client,
};
pub use net::{ConnectError, LinkTls, check_secret, check_secret_name, is_secret};
pub use observe::metrics::AmqpMeter;
pub use peers::forward::check_forwarded;
pub use peers::port::Protocols;
pub use quorate_auth::tags::{KNOWN as KNOWN_TAGS, opens_management, shown_tags};
pub use quorate_auth::{
    AccessControl, AsNode, AuthLayer, Authenticated, CALLER_HEADER, CachedCaller, Caller, Dialect, LastLogin,
    Login, LoginCredentials, NameMatcher, Requirement, Rules, TokenKeys, TokenKeysError, VisibleNames,
    is_health_check, vhost_or_default,
};
pub use vhost::host_settings;
pub use vhost::links::{
    LinkEnds, LinkMonitor, LinkReport, LinkState, LinkStatus, LinkSummary, LinkSyntax, LinkVersion,
};
pub use web::{FormKey, FormUse, Purpose, RequestBody, SignIns, WebConnection, WebServer, is_from_web_page};
