//! Step 1 of a publish: checks the caller's permissions and quotas.

use super::request::{self, RequestInfo};
use super::{Call, Pipeline};
use crate::auth::CachedCaller;
use crate::data::amqp_properties;
use crate::data::publish_quota::{PublishQuota, PublishSize};
use crate::data::quotas::OpenStream;
use bytes::Bytes;
use quorate_types::Permission::{Administer, Consume, Publish};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The quotas that publishes of a caller to one namespace count against.
pub(super) struct QuotaScope {
    namespace: String,
    quota: PublishQuota,
    /// Counts a stream as open until it publishes to another namespace or ends.
    _open_stream: Option<OpenStream>,
}

/// The parts of a request that the caller has no permission for.
#[derive(Debug, Default)]
pub(super) struct Denied {
    /// Set if the caller may not consume a subscription that the commit settles. Refuses the whole request.
    pub(super) commit: Option<Refusal>,
    /// The topics that the caller may not publish to, by their index in the request.
    pub(super) topics: BTreeMap<usize, Refusal>,
}

/// Why a request may not be published. If a rate quota is exceeded, also the time until the quota allows a request.
pub(super) type NotAuthorized = (Refusal, Option<Duration>);

impl Pipeline {
    /// Checks that the caller may use the namespace, counts the request against the quotas, and finds out which of its topics
    /// the caller has no permission for.
    ///
    /// If a rate quota is exceeded, a stream waits until the quota allows the request. No other request is read while
    /// it waits, which slows down the client. The request is refused instead if the wait would exceed the operation
    /// timeout, if the node drains, or if the call is unary.
    ///
    /// # Errors
    /// The caller has no permission in the namespace, or exceeds a quota.
    pub(super) async fn authorize(
        &mut self,
        request: &v1::PublishRequest,
        info: &RequestInfo,
    ) -> Result<Denied, NotAuthorized> {
        let deadline = match self.call {
            Call::Unary => Instant::now(),
            Call::Stream => self.gateway.deadline(),
        };

        // The stream in the previous namespace ends before one in the new namespace is counted.
        drop(self.quota_scope.take_if(|scope| scope.namespace != request.namespace));
        let scope = match &self.quota_scope {
            Some(scope) => scope,
            None => {
                let scope = self.enter_namespace(request).map_err(|refusal| (refusal, None))?;
                self.quota_scope.insert(scope)
            }
        };

        let size = PublishSize { messages: info.messages, bytes: info.message_bytes };
        let charged = scope.quota.wait_and_charge(size, deadline).await;
        charged.map_err(|exceeded| (exceeded.refusal, Some(exceeded.wait)))?;

        Ok(self.find_denied(request))
    }

    /// Starts counting against the quotas of the request's namespace.
    fn enter_namespace(&self, request: &v1::PublishRequest) -> Result<QuotaScope, Refusal> {
        let quota = PublishQuota::new(self.gateway.clone(), &self.caller, &request.namespace);
        let quota = quota.map_err(|refusal| match refusal.reason {
            // The refused request does not use up its sequence number, and SESSION_NOT_FOUND is the only reason that
            // signals this. The client then tries to open a new session, which is refused with PERMISSION_DENIED.
            Reason::PermissionDenied if self.call == Call::Stream && request.session != 0 => {
                Refusal::new(Reason::SessionNotFound, refusal.message)
            }
            _ => refusal,
        })?;

        let open_stream = match self.call {
            Call::Unary => None,
            Call::Stream => Some(quota.open_stream()?),
        };
        Ok(QuotaScope { namespace: request.namespace.clone(), quota, _open_stream: open_stream })
    }

    fn find_denied(&mut self, request: &v1::PublishRequest) -> Denied {
        let caller = &mut self.caller;
        if caller.is_unrestricted() {
            return Denied::default();
        }
        let namespace = &request.namespace;
        let mut settles = request.commit.iter().flat_map(|commit| &commit.settles);
        let commit = settles.find_map(|settle| caller.check(Consume, namespace, &settle.subscription).err());
        if request.commit.is_some() && (commit.is_some() || !request::has_publishes(request)) {
            return Denied { commit, topics: BTreeMap::new() };
        }
        // Limit the number of checks, because each scans the caller's grants. A request with more topics than this is
        // refused as a whole when it is encoded.
        let topics_max = self.gateway.limits().machine.publish_messages_max as usize;
        let denied = request::publishes(request).take(topics_max).enumerate().filter_map(
            |(index, (topic, messages, _))| {
                // A name that is not UTF-8 belongs to no topic. The next steps refuse it for callers who may publish to all topics.
                let topic = std::str::from_utf8(topic).unwrap_or_default();
                let permitted = caller.check(Publish, namespace, topic);
                Some((index, permitted.and_then(|()| check_user_ids(caller, namespace, messages)).err()?))
            },
        );
        Denied { commit, topics: denied.collect() }
    }
}

/// Checks that no message names another user as its publisher. An administrator may do that, for example to move or
/// import messages.
fn check_user_ids(caller: &CachedCaller, namespace: &str, messages: &[Bytes]) -> Result<(), Refusal> {
    let user = caller.user().unwrap_or_default();
    let mut user_ids = messages.iter().filter_map(|message| amqp_properties::user_id(message));
    let Some(other) = user_ids.find(|user_id| *user_id != user.as_bytes()) else { return Ok(()) };

    caller.check_all_names(Administer, namespace).map_err(|refusal| {
        let other = String::from_utf8_lossy(other);
        Refusal::new(refusal.reason, format!("a message has the AMQP user_id {other:?}: {}", refusal.message))
    })
}
