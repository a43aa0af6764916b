//! The permissions of publishers and consumers. A missing permission for a name is written to the audit log.

use super::VhostClient;
use crate::message::amqp_properties;
use crate::net::audit_object;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_auth::{Caller, Dialect, Requirement, Rules, VisibleNames};
use quorate_machine::ConsumerToken;
use quorate_machine::{Commit, CommitSettle, DEFAULT_EXCHANGE, VhostOp};
use quorate_types::{Permission, QueueName, Reason, Refusal};
use quorate_wire::MessageView;
use ring::digest::{SHA256, digest};

/// A requirement that a client does not meet. The details let a protocol use its own words.
#[derive(Clone, Debug)]
pub struct Denial {
    /// The missing permission.
    pub permission: Permission,
    /// The topic or queue for which it is missing.
    pub object: String,
    /// Set if a topic permission excludes this routing key or pattern.
    pub routing_key: Option<String>,
    /// The same in the broker's words.
    pub refusal: Box<Refusal>,
}

impl Denial {
    fn new(need: Requirement<'_>, refusal: Refusal) -> Self {
        let (permission, routing_key) = match need {
            Requirement::OnName(permission, ..) => (permission, None),
            Requirement::OnRoutingKey(permission, .., key) => (permission, Some(key)),
            Requirement::AllRoutingKeys(permission, ..) => (permission, Some("#")),
            Requirement::OnPattern(.., pattern) => (Permission::Consume, Some(pattern)),
            _ => (Permission::Configure, None),
        };

        Self {
            permission,
            object: need.object().unwrap_or_default().to_owned(),
            routing_key: routing_key.map(str::to_owned),
            refusal: refusal.into(),
        }
    }
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        *denial.refusal
    }
}

impl VhostClient {
    /// Checks an action. A denial is written to the audit log as `act`.
    ///
    /// # Errors
    /// Like all checks: `PERMISSION_DENIED`, or `UNAUTHENTICATED` if the credentials are no longer valid.
    pub fn authorize(
        &self,
        act: &str,
        action: impl FnOnce(&Rules<'_, Denial>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        self.evaluate(Dialect::RabbitMq, action)
            .inspect_err(|denial| self.audit_denial(act, &denial.object, &denial.refusal))
    }

    /// Like [`Self::authorize`], without the audit log.
    pub(super) fn evaluate(
        &self,
        dialect: Dialect,
        action: impl FnOnce(&Rules<'_, Denial>) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        if matches!(self.client.caller, Caller::Unrestricted) {
            return Ok(());
        }

        let check = |need: Requirement<'_>| {
            self.permissions.lock().require(need).map_err(|refusal| Denial::new(need, refusal))
        };
        action(&Rules {
            vhost: self.name.as_str(),
            dialect,
            client_id: self.client_id.as_ref(),
            check: &check,
        })
    }

    /// Checks that the login is still valid, and that the user still has a permission in the virtual host.
    pub fn check_access(&self) -> Result<(), Refusal> {
        self.client.caller.check(Requirement::MessagingIn(self.name.as_str()))
    }

    /// Completes when earlier checks may have become wrong. Create the future before the checks, so that it misses no change.
    pub fn access_changed(&self) -> BoxFuture<'static, ()> {
        self.client.caller.with_cache().changed()
    }

    /// Checks that the client may publish to a topic. [`Self::publish`] does this too, but refuses all of its topics together.
    pub fn check_publish(&self, topic: &str) -> Result<(), Refusal> {
        self.check_cached(Permission::Publish, topic)
    }

    /// Checks that the client may publish a message with this [routing key list](quorate_types::ROUTING_KEY_SEPARATOR) to a topic.
    /// [`Self::publish`] does this too, but refuses all of its messages together.
    pub fn check_routing_keys(&self, topic: &str, routing_key_list: &str) -> Result<(), Refusal> {
        Ok(self.authorize(Permission::Publish.as_str(), |rules| rules.publish(topic, routing_key_list))?)
    }

    /// Like [`Self::check_publish`], and returns whether a topic permission restricts the routing keys.
    pub fn restricts_routing_keys(&self, topic: &str) -> Result<bool, Refusal> {
        self.check_publish(topic)?;
        Ok(self
            .permissions
            .lock()
            .require(Requirement::AllRoutingKeys(Permission::Publish, self.name.as_str(), topic))
            .is_err())
    }

    /// Checks that the client may publish these encoded messages to a topic: the topic, their routing keys and their publisher.
    pub fn check_messages(&self, topic: &str, messages: &[Bytes]) -> Result<(), Refusal> {
        if self.restricts_routing_keys(topic)? {
            for view in messages.iter().filter_map(|message| MessageView::parse(message).ok()) {
                self.check_routing_keys(topic, &amqp_properties::routing_key_list(&view))?;
            }
        }

        // Only links write this field, but a message is stored as its client has encoded it.
        let claims_address =
            |message: &Bytes| MessageView::parse(message).is_ok_and(|view| view.original_exchange.is_some());
        if topic == DEFAULT_EXCHANGE && messages.iter().any(claims_address) && !self.may_set_address() {
            let text = "a message names another topic as its origin: that needs publish for all topics and routing keys";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }

        self.check_user_ids(topic, messages)
    }

    /// The names of the topics and queues that responses may show to the client.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the client's credentials are no longer valid.
    pub fn visible_names(&self) -> Result<VisibleNames, Refusal> {
        let caller = &self.client.caller;

        Ok(VisibleNames::new(caller, caller.grants()?, self.name.as_str()))
    }

    /// Checks that the client may consume from a queue. [`Self::attach`] does this too.
    pub fn check_consume(&self, queue: &QueueName) -> Result<(), Refusal> {
        self.check_cached(Permission::Consume, queue.as_str())
    }

    /// Whether the client's messages may name another user as their publisher. While authentication is off, every client is
    /// an administrator without tags.
    pub fn may_impersonate(&self) -> bool {
        let caller = &self.client.caller;

        (self.options.administrators_impersonate && self.is_administrator())
            || (caller.user().is_some() && caller.may(Requirement::Impersonate))
    }

    /// Whether the client may administer the virtual host.
    pub fn is_administrator(&self) -> bool {
        self.client.caller.may(Requirement::OnAllNames(Permission::Administer, self.name.as_str()))
    }

    /// Whether the client's messages may claim to come from another topic, with another routing key.
    pub fn may_set_address(&self) -> bool {
        let caller = &self.client.caller;
        let vhost = self.name.as_str();

        self.is_administrator()
            || (caller.may(Requirement::OnAllNames(Permission::Publish, vhost))
                && caller.may(Requirement::Unrestricted(vhost)))
    }

    /// Checks that no encoded message names another user as its publisher, unless [that is allowed](Self::may_impersonate).
    pub fn check_user_ids(&self, topic: &str, messages: &[Bytes]) -> Result<(), Refusal> {
        let Some(user) = self.client.caller.user() else { return Ok(()) };
        let mut user_ids = messages.iter().filter_map(|message| amqp_properties::user_id(message));
        let Some(other) = user_ids.find(|id| *id != user.as_bytes()).filter(|_| !self.may_impersonate())
        else {
            return Ok(());
        };

        Err(self.refuse_impersonation(topic, &String::from_utf8_lossy(other)))
    }

    /// Writes an attempt to publish as the user `claimed` to the audit log, and returns its refusal.
    pub fn refuse_impersonation(&self, topic: &str, claimed: &str) -> Refusal {
        let user = self.client.caller.user().unwrap_or_default();
        let text = format!(
            "a message of user {user} has the AMQP user_id {claimed:?}: that needs {}",
            Requirement::Impersonate
        );
        let refusal = Refusal::new(Reason::PermissionDenied, text);

        self.audit_denial("impersonate", topic, &refusal);
        refusal
    }

    /// The token by which the group knows a consumer of this client. It depends on the user, so that another user who learns the
    /// client's token can neither take the consumer over nor settle its messages.
    pub(super) fn token_of_user(&self, token: ConsumerToken) -> ConsumerToken {
        let Some(user) = self.client.caller.user() else { return token };

        let hash = digest(&SHA256, &[&token, user.as_bytes()].concat());
        std::array::from_fn(|index| hash.as_ref()[index])
    }

    /// Checks the topics, routing keys and queues of a publish or commit.
    pub(super) fn check_operation(&self, op: &VhostOp) -> Result<(), Refusal> {
        let checked = self.evaluate(Dialect::RabbitMq, |rules| match op {
            VhostOp::Commit(commit) => {
                rules.operation(&VhostOp::Commit(self.with_permission_names(commit).into()))
            }
            _ => rules.operation(op),
        });

        Ok(checked.inspect_err(|denial| {
            self.audit_denial(denial.permission.as_str(), &denial.object, &denial.refusal)
        })?)
    }

    /// Replaces the queues of a commit with their [permission names](crate::AttachRequest::permission_name).
    fn with_permission_names(&self, commit: &Commit) -> Commit {
        let settles = commit.settles.iter().filter_map(|settle| {
            let queue = match self.local_group.consumers.of_commit(settle) {
                Some(consumer) => consumer.permission_name.clone()?,
                None => settle.queue.clone(),
            };
            Some(CommitSettle { queue, settlements: Vec::new(), ..*settle })
        });
        Commit { settles: settles.collect(), publishes: commit.publishes.clone(), ..*commit }
    }

    /// Completes when the client may no longer consume from a queue, or use the virtual host.
    pub(super) async fn access_lost(&self, queue: Option<&QueueName>) -> Refusal {
        loop {
            let changed = self.access_changed();
            if let Err(refusal) = queue.map_or_else(|| self.check_access(), |queue| self.check_consume(queue))
            {
                return refusal;
            }
            changed.await;
        }
    }

    fn check_cached(&self, permission: Permission, name: &str) -> Result<(), Refusal> {
        let checked = self.permissions.lock().check(permission, self.name.as_str(), name);
        checked.inspect_err(|refusal| self.audit_denial(permission.as_str(), name, refusal))
    }

    pub(super) fn audit_denial(&self, act: &str, name: &str, refusal: &Refusal) {
        if refusal.reason == Reason::PermissionDenied {
            self.client.audit(act, &audit_object(self.name.as_str(), name), Some(refusal));
        }
    }
}
