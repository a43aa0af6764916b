//! Takes the definitions file and the first user from RabbitMQ's configuration, which a container inherits from the service that it
//! replaces. Without its queues, the node would confirm messages that go nowhere.
//!
//! Release 0.1.0 ignored that configuration, and its clusters have changed since they began. An import would overwrite their users
//! and policies. So only a data directory that was created with the [`MARKER_FILE`] inherits anything.

pub(crate) mod default_user;
mod sources;
pub(crate) mod syntax;

use super::Settings;
use super::volumes::{data_dir_from_environment, has_data};
use crate::output::config_failure::ConfigFailure;
use crate::output::failure::Failure;
use quorate_node::DefaultUser;
use sources::RabbitMqConfig;
use std::collections::BTreeSet;
use std::env;
use std::fs::File;
use std::path::PathBuf;

/// An empty file in the data directory.
const MARKER_FILE: &str = "inherits-rabbitmq-config";

const DEFINITIONS_KEYS: [&str; 3] =
    ["load_definitions", "management.load_definitions", "definitions.local.path"];
const DEFINITIONS_URL_KEY: &str = "definitions.https.url";
const DISCOVERY_KEY: &str = "cluster_formation.peer_discovery_backend";

/// Completes the settings, and returns the files that it has read. The data directory must exist.
///
/// # Errors
/// [`ConfigFailure`] if the node would run without the definitions or the other nodes that RabbitMQ's configuration names.
pub(crate) fn inherit(settings: &mut Settings) -> Result<Vec<PathBuf>, Failure> {
    settings.node.auth.default_user = default_user::from_environment();

    let is_container = settings.effective.data_volumes.is_some();
    let is_empty = !has_data(&settings.data_dir);
    let marker = settings.data_dir.join(MARKER_FILE);
    let may_inherit = is_empty || marker.exists();
    if !may_inherit || !sources::exist(is_container) {
        return Ok(Vec::new());
    }

    let rabbitmq = match RabbitMqConfig::read(is_container) {
        Ok(rabbitmq) => rabbitmq,
        Err(error) if settings.node.definitions_file.is_some() => {
            tracing::warn!("ignoring RabbitMQ's configuration: {error}");
            RabbitMqConfig::default()
        }
        Err(error) => return Err(error.into()),
    };
    if is_empty && settings.node.peers.is_empty() {
        check_single_node(&rabbitmq)?;
    }
    inherit_definitions_file(settings, &rabbitmq)?;
    inherit_default_user(settings, &rabbitmq);

    if is_empty {
        // The node syncs the directory when it writes its identity.
        File::create(&marker).map_err(Failure::cannot_use(&marker))?;
    }
    Ok(rabbitmq.files)
}

/// The first user of the node in whose container this command runs.
pub(crate) fn container_user() -> Option<DefaultUser> {
    let inherits = data_dir_from_environment().is_some_and(|data_dir| data_dir.join(MARKER_FILE).exists());
    let rabbitmq = inherits.then(|| RabbitMqConfig::read(true).ok()).flatten().unwrap_or_default();

    default_user::from_config(&rabbitmq).ok().flatten()
}

/// Each container of a RabbitMQ cluster would otherwise become a broker of its own.
fn check_single_node(rabbitmq: &RabbitMqConfig) -> Result<(), ConfigFailure> {
    let nodes = BTreeSet::from_iter(rabbitmq.starting_with(syntax::NODES_PREFIX).map(|(_, node)| node));
    let discovers_nodes =
        rabbitmq.get(DISCOVERY_KEY)?.is_some_and(|backend| !backend.ends_with("classic_config"));
    if nodes.len() <= 1 && !discovers_nodes {
        return Ok(());
    }

    Err(ConfigFailure::rabbitmq(
        "cluster_formation",
        "it describes several nodes, but this node would form a cluster of its own: list the nodes in `peers` (QUORATE_PEERS), or remove the setting",
    ))
}

fn inherit_definitions_file(settings: &mut Settings, rabbitmq: &RabbitMqConfig) -> Result<(), ConfigFailure> {
    if settings.node.definitions_file.is_some() {
        return Ok(());
    }
    if rabbitmq.get(DEFINITIONS_URL_KEY)?.is_some() {
        let problem =
            "Quorate downloads no definitions: mount the file, and name it in QUORATE_DEFINITIONS_FILE";
        return Err(ConfigFailure::rabbitmq(DEFINITIONS_URL_KEY, problem));
    }

    let mut paths = BTreeSet::new();
    for key in DEFINITIONS_KEYS {
        paths.extend(rabbitmq.get(key)?.filter(|path| path != "none"));
    }
    if paths.len() > 1 {
        let paths = Vec::from_iter(paths).join(" and ");
        let problem = format!(
            "{paths} are named, but Quorate loads one file: merge them, and set QUORATE_DEFINITIONS_FILE"
        );
        return Err(ConfigFailure::rabbitmq("load_definitions", problem));
    }

    let Some(path) = paths.pop_first() else { return Ok(()) };
    tracing::info!(path, "RabbitMQ's configuration names the definitions file");
    settings.node.definitions_file = Some(path.into());
    settings.node.inherited.definitions_file = true;
    Ok(())
}

/// A failure is not fatal here, because the definitions can have users. A node without any user stops later.
fn inherit_default_user(settings: &mut Settings, rabbitmq: &RabbitMqConfig) {
    let auth = &mut settings.node.auth;
    if auth.admin_password_file.is_some() {
        return;
    }

    match default_user::from_config(rabbitmq) {
        Ok(user) => {
            settings.node.inherited.default_user = user.is_some() && auth.default_user.is_none();
            auth.default_user = user;
        }
        Err(error) => tracing::warn!("{error}"),
    }
}

/// An empty variable counts as missing, because Compose sets one for `${UNSET}`.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
