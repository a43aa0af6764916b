//! Puts the denials of [`quorate_broker::Rules`] into RabbitMQ's words.
//!
//! The broker checks each operation itself. These checks come earlier, so that a denial does not reveal whether an object exists.
//!
//! RabbitMQ's `configure`, `write` and `read` are Quorate's `Configure`, `Publish` and `Consume`. Each applies to the names of
//! both queues and exchanges.

use super::{VirtualHost, unavailable};
use quorate_amqp::topology::Resource;
use quorate_amqp::{Exception, KeyCheck, ReplyCode};
use quorate_broker::{Denial, VhostClient};
use quorate_machine::{ConsumerMode, VhostOp};
use quorate_types::{Permission, QueueName, Reason, Refusal, TopicName};
use std::fmt::Display;
use std::sync::Arc;

impl VirtualHost {
    pub(crate) fn check_access(&self) -> Result<(), Exception> {
        let text = "the user may no longer access the virtual host";
        self.handle
            .check_access()
            .map_err(|refusal| ReplyCode::ConnectionForced.because(text).with_reason(refusal.reason))
    }

    pub(crate) fn check_may_consume(&self, queue: &QueueName) -> Result<(), Exception> {
        self.handle.check_consume(queue).map_err(|refusal| self.denial("read", self.queue(queue), &refusal))
    }

    pub(super) fn check_may_attach(&self, queue: &QueueName, mode: ConsumerMode) -> Result<(), Exception> {
        self.handle.check_attach(queue, mode).map_err(|denied| self.explain(&denied, self.queue(queue)))
    }

    /// Returns a check for each routing key, if a topic permission restricts them.
    pub(super) fn check_may_publish(&self, exchange: &TopicName) -> Result<Option<KeyCheck>, Exception> {
        let resource = self.exchange(exchange);
        let restricts = self.handle.restricts_routing_keys(exchange.as_str());
        if !restricts.map_err(|refusal| self.denial("write", resource, &refusal))? {
            return Ok(None);
        }

        // The protocol outlives `self` while the connection closes, and must not keep the virtual host open.
        let vhost = Arc::downgrade(&self.handle);
        let place = resource.to_string();
        let exchange = exchange.clone();

        Ok(Some(KeyCheck(Arc::new(move |key: &str| {
            let Some(vhost) = vhost.upgrade() else { return Ok(()) };

            vhost.check_routing_keys(exchange.as_str(), key).map_err(|refusal| {
                denial(&vhost, "write", format_args!("topic '{key}' in {place}"), &refusal)
            })
        }))))
    }

    /// Checks an operation on `resource`. `act` names it in the audit log.
    pub(super) fn check_operation(
        &self,
        act: &str,
        op: &VhostOp,
        resource: Resource<'_>,
    ) -> Result<(), Exception> {
        self.handle
            .authorize(act, |rules| rules.operation(op))
            .map_err(|denied| self.explain(&denied, resource))
    }

    /// Checks a passive declaration.
    pub(super) fn check_may_inspect(&self, act: &str, resource: Resource<'_>) -> Result<(), Exception> {
        self.handle
            .authorize(act, |rules| rules.inspect(resource.name()))
            .map_err(|denied| self.explain(&denied, resource))
    }

    /// Any other object of an operation on `resource` is an exchange.
    fn explain(&self, denied: &Denial, resource: Resource<'_>) -> Exception {
        let exchange = Resource::exchange(&denied.object, &self.name);
        let word = match denied.permission {
            Permission::Publish => "write",
            Permission::Consume => "read",
            _ => "configure",
        };

        match &denied.routing_key {
            Some(key) => {
                denial(&self.handle, word, format_args!("topic '{key}' in {exchange}"), &denied.refusal)
            }
            None if denied.object == resource.name() => self.denial(word, resource, &denied.refusal),
            None => self.denial(word, exchange, &denied.refusal),
        }
    }

    fn denial(&self, permission: &str, resource: Resource<'_>, refusal: &Refusal) -> Exception {
        denial(&self.handle, permission, resource, refusal)
    }

    pub(super) fn queue<'a>(&'a self, name: &'a QueueName) -> Resource<'a> {
        Resource::queue(name.as_str(), &self.name)
    }

    pub(super) fn exchange<'a>(&'a self, name: &'a TopicName) -> Resource<'a> {
        Resource::exchange(name.as_str(), &self.name)
    }
}

fn denial(vhost: &VhostClient, permission: &str, object: impl Display, refusal: &Refusal) -> Exception {
    if refusal.reason != Reason::PermissionDenied {
        return unavailable(refusal);
    }

    let user = vhost.client().caller.user().unwrap_or_default();
    ReplyCode::AccessRefused
        .because(format_args!("{permission} access to {object} refused for user '{user}'"))
}
