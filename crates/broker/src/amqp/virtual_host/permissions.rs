//! RabbitMQ's rules for permissions (<https://www.rabbitmq.com/docs/access-control#authorisation>).
//!
//! Its `configure`, `write` and `read` are Quorate's `Configure`, `Publish` and `Consume`. Each applies to the names of
//! both queues and exchanges.

use super::{VirtualHost, unavailable};
use crate::auth::{Caller, Requirement};
use futures::future::BoxFuture;
use quorate_amqp::topology::Resource;
use quorate_amqp::{Exception, ReplyCode};
use quorate_types::{Permission, Reason, Refusal, SubscriptionName, TopicName};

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
    pub(in crate::amqp) fn caller(&self) -> Caller {
        self.caller.lock().clone()
    }

    /// Removes the name of another exchange from the refusal of a declaration, unless the user may see all names.
    pub(super) fn hide_names(&self, exception: Exception) -> Exception {
        if self.caller().sees_all_names(self.namespace.as_str()) {
            exception
        } else {
            exception.without_current_exchange()
        }
    }

    pub(in crate::amqp) fn replace_caller(&self, caller: Caller) {
        *self.caller.lock() = caller;
    }

    /// Completes when users or roles change.
    pub(in crate::amqp) fn access_changed(&self) -> BoxFuture<'static, ()> {
        self.caller().with_cache().changed()
    }

    /// Checks that the login is still valid, and that the user still has a permission in the virtual host.
    pub(in crate::amqp) fn check_access(&self) -> Result<(), Refusal> {
        self.caller().check(Requirement::MessagingIn(self.namespace.as_str()))
    }

    pub(in crate::amqp) fn check_may_consume(&self, queue: &SubscriptionName) -> Result<(), Exception> {
        self.check_permission(Access::Read, self.queue(queue))
    }

    pub(super) fn check_permission(&self, access: Access, resource: Resource<'_>) -> Result<(), Exception> {
        let namespace = self.namespace.as_str();
        let name = resource.name();

        let (word, required) = match access {
            Access::Configure => ("configure", Requirement::OnName(Permission::Configure, namespace, name)),
            Access::Write => ("write", Requirement::OnName(Permission::Publish, namespace, name)),
            Access::Read => ("read", Requirement::OnName(Permission::Consume, namespace, name)),
            Access::Inspect => {
                ("configure", Requirement::OneOfOnName(&Permission::MESSAGING, namespace, name))
            }
        };

        self.caller().check(required).map_err(|refusal| {
            if refusal.reason != Reason::PermissionDenied {
                return unavailable(&refusal);
            }

            self.audit(word, name).log_outcome::<()>(&Err(refusal));

            let caller = self.caller();
            let user = caller.user().unwrap_or_default();
            ReplyCode::AccessRefused
                .because(format_args!("{word} access to {resource} refused for user '{user}'"))
        })
    }

    pub(super) fn queue<'a>(&'a self, name: &'a SubscriptionName) -> Resource<'a> {
        Resource::queue(name.as_str(), &self.name)
    }

    pub(super) fn exchange<'a>(&'a self, name: &'a TopicName) -> Resource<'a> {
        Resource::exchange(name.as_str(), &self.name)
    }
}
