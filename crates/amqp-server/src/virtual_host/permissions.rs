//! RabbitMQ's rules for permissions (<https://www.rabbitmq.com/docs/access-control#authorisation>).
//!
//! Its `configure`, `write` and `read` are Quorate's `Configure`, `Publish` and `Consume`. Each applies to the names of
//! both queues and exchanges.

use super::{VirtualHost, unavailable};
use quorate_amqp::topology::Resource;
use quorate_amqp::{Exception, KeyCheck, ReplyCode};
use quorate_broker::{Requirement, ShardClient};
use quorate_types::{Filter, Permission, QueueName, Reason, Refusal, TopicName};
use std::fmt::Display;
use std::sync::Arc;

/// A way to use a queue or an exchange.
#[derive(Clone, Copy)]
pub(super) enum Access {
    Configure,
    Write,
    Read,
    /// A passive declaration, for which any permission is enough.
    Inspect,
}

impl VirtualHost {
    pub(crate) fn check_may_consume(&self, queue: &QueueName) -> Result<(), Exception> {
        self.shard.check_consume(queue).map_err(|refusal| self.denial("read", self.queue(queue), &refusal))
    }

    /// The consumer of a link has no timeout and no delivery limit. So its user must be one that could change these settings.
    pub(super) fn check_may_consume_as_link(&self, queue: &QueueName) -> Result<(), Exception> {
        let changes_policies = Requirement::ChangePolicies(self.shard.vhost().as_str());
        if self.shard.client().caller.check(changes_policies).is_ok() {
            return Ok(());
        }
        self.check_permission("consume", Access::Configure, self.queue(queue))
    }

    /// Returns a check for each routing key, if a topic permission restricts them.
    pub(super) fn check_may_publish(&self, exchange: &TopicName) -> Result<Option<KeyCheck>, Exception> {
        let resource = self.exchange(exchange);
        let restricts = self.shard.restricts_routing_keys(exchange.as_str());
        if !restricts.map_err(|refusal| self.denial("write", resource, &refusal))? {
            return Ok(None);
        }

        // The protocol outlives the virtual host while the connection closes, and must not keep the shard open.
        let shard = Arc::downgrade(&self.shard);
        let place = resource.to_string();
        let exchange = exchange.clone();

        Ok(Some(KeyCheck(Arc::new(move |key: &str| {
            let Some(shard) = shard.upgrade() else { return Ok(()) };

            shard.check_routing_keys(exchange.as_str(), key).map_err(|refusal| {
                denial(&shard, "write", format_args!("topic '{key}' in {place}"), &refusal)
            })
        }))))
    }

    /// Checks the topic permission for the routing key of a new binding. The broker does that too, but in its own words.
    pub(super) fn check_may_bind(&self, exchange: &TopicName, filter: &Filter) -> Result<(), Exception> {
        self.shard.check_filter(exchange.as_str(), filter).map_err(|refusal| {
            denial(
                &self.shard,
                "read",
                format_args!("topic '{}' in {}", filter.as_str(), self.exchange(exchange)),
                &refusal,
            )
        })
    }

    /// `act` names the action in the audit log.
    pub(super) fn check_permission(
        &self,
        act: &str,
        access: Access,
        resource: Resource<'_>,
    ) -> Result<(), Exception> {
        let vhost = self.shard.vhost().as_str();
        let name = resource.name();

        let (word, required) = match access {
            Access::Configure => ("configure", Requirement::OnName(Permission::Configure, vhost, name)),
            Access::Write => ("write", Requirement::OnName(Permission::Publish, vhost, name)),
            Access::Read => ("read", Requirement::OnName(Permission::Consume, vhost, name)),
            Access::Inspect => ("configure", Requirement::OneOfOnName(&Permission::MESSAGING, vhost, name)),
        };

        self.shard.authorize(act, name, required).map_err(|refusal| self.denial(word, resource, &refusal))
    }

    fn denial(&self, permission: &str, resource: Resource<'_>, refusal: &Refusal) -> Exception {
        denial(&self.shard, permission, resource, refusal)
    }

    pub(super) fn queue<'a>(&'a self, name: &'a QueueName) -> Resource<'a> {
        Resource::queue(name.as_str(), &self.name)
    }

    pub(super) fn exchange<'a>(&'a self, name: &'a TopicName) -> Resource<'a> {
        Resource::exchange(name.as_str(), &self.name)
    }
}

fn denial(shard: &ShardClient, permission: &str, object: impl Display, refusal: &Refusal) -> Exception {
    if refusal.reason != Reason::PermissionDenied {
        return unavailable(refusal);
    }

    let user = shard.client().caller.user().unwrap_or_default();
    ReplyCode::AccessRefused
        .because(format_args!("{permission} access to {object} refused for user '{user}'"))
}
