//! The state that a node's connections to one virtual host share, and the limits of a virtual host.

use super::VirtualHost;
use crate::data::host_settings::{HostSettings, MAX_CONNECTIONS, MAX_QUEUES};
use parking_lot::Mutex;
use quorate_amqp::{Exception, ReplyCode};
use quorate_types::SubscriptionName;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The virtual hosts that have connections on this node, by name.
#[derive(Default)]
pub(in crate::amqp) struct SharedHosts(Mutex<BTreeMap<String, Weak<SharedHost>>>);

/// Caches the settings, so that the patterns of policies are compiled once. Each connection holds one reference.
#[derive(Default)]
pub(super) struct SharedHost(Mutex<Arc<HostSettings>>);

impl SharedHosts {
    pub(super) fn join(&self, name: &str) -> Arc<SharedHost> {
        let mut hosts = self.0.lock();
        if let Some(host) = hosts.get(name).and_then(Weak::upgrade) {
            return host;
        }

        let host = Arc::default();
        hosts.retain(|_, other| other.strong_count() > 0);
        hosts.insert(name.to_owned(), Arc::downgrade(&host));

        host
    }
}

impl VirtualHost {
    /// The settings on the local replica.
    pub(super) fn settings(&self) -> Arc<HostSettings> {
        let mut settings = self.shared.0.lock();
        if let Some(updated) = self.local_group.group.read(|machine| settings.updated(machine.shard()?)) {
            *settings = Arc::new(updated);
        }

        Arc::clone(&settings)
    }

    /// Like a quota, this limit applies to each node separately.
    pub(super) fn check_connection_limit(&self) -> Result<(), Exception> {
        let connections = Arc::strong_count(&self.shared) as u64;
        let Some(limit) = self.settings().limit(MAX_CONNECTIONS).filter(|limit| connections > *limit) else {
            return Ok(());
        };

        Err(ReplyCode::NotAllowed.because(format_args!(
            "access to vhost '{}' refused for user '{}': connection limit ({limit}) is reached",
            self.name,
            self.caller().user().unwrap_or_default()
        )))
    }

    /// As in RabbitMQ, concurrent declarations can exceed the limit.
    pub(super) async fn check_queue_limit(&self, name: &SubscriptionName) -> Result<(), Exception> {
        let Some(limit) = self.settings().limit(MAX_QUEUES) else { return Ok(()) };

        let checked = self.read_current(|shard| {
            if (shard.subscription_count() as u64) < limit
                || shard.subscription_state(name.as_str()).is_some()
            {
                return Ok(());
            }

            Err(ReplyCode::PreconditionFailed.because(format_args!(
                "cannot declare queue '{name}': queue limit in vhost '{}' ({limit}) is reached",
                self.name
            )))
        });
        checked.await
    }
}
