//! Step 1 of a publish: checks the caller's permissions and quotas.

use super::request::{self, RequestInfo};
use super::{Call, Pipeline};
use crate::data::quotas::{self, Exceeded, OpenStream};
use quorate_machine::QuotaTarget;
use quorate_types::Permission::{Consume, Publish};
use quorate_types::{Reason, Refusal};
use quorate_wire::{self as wire, v1};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The quotas that publishes of a caller to one namespace count against.
pub(super) struct QuotaScope {
    namespace: String,
    keys: Vec<QuotaTarget>,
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
        if self.quota_scope.as_ref().is_none_or(|scope| scope.namespace != request.namespace) {
            // The stream in the previous namespace ends before one in the new namespace is counted.
            self.quota_scope = None;
            self.quota_scope = Some(self.enter_namespace(request).map_err(|refusal| (refusal, None))?);
        }
        let keys = self.quota_scope.as_ref().map_or(&[][..], |scope| &scope.keys);
        let quotas = self.gateway.quotas();
        while let Err(Exceeded { refusal, wait }) =
            quotas.charge_publish(keys, info.messages, info.message_bytes)
        {
            let retry_at = Instant::now() + wait;
            if retry_at > deadline {
                return Err((refusal, Some(wait)));
            }
            tokio::select! {
                biased;
                () = self.gateway.draining().cancelled_owned() => return Err((refusal, Some(wait))),
                () = sleep_until(retry_at) => {}
            }
        }
        Ok(self.find_denied(request))
    }

    /// Starts counting against the quotas of the request's namespace. Checks the permission first, so that a caller
    /// without it cannot use up these quotas.
    fn enter_namespace(&self, request: &v1::PublishRequest) -> Result<QuotaScope, Refusal> {
        self.caller.check_namespace(&request.namespace).map_err(|refusal| match refusal.reason {
            // The refused request does not use up its sequence number, and SESSION_NOT_FOUND is the only reason that
            // signals this. The client then tries to open a new session, which is refused with PERMISSION_DENIED.
            Reason::PermissionDenied if self.call == Call::Stream && request.session != 0 => {
                Refusal::new(Reason::SessionNotFound, refusal.message)
            }
            _ => refusal,
        })?;
        let keys = quotas::quota_keys(&wire::namespace(&request.namespace)?, self.caller.user());
        let open_stream = match self.call {
            Call::Unary => None,
            Call::Stream => Some(self.gateway.quotas().open_stream(keys.clone())?),
        };
        Ok(QuotaScope { namespace: request.namespace.clone(), keys, _open_stream: open_stream })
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
        let denied =
            request::publishes(request).take(topics_max).enumerate().filter_map(|(index, (topic, ..))| {
                // A name that is not UTF-8 belongs to no topic. The next steps refuse it for callers who may publish to all topics.
                let topic = std::str::from_utf8(topic).unwrap_or_default();
                Some((index, caller.check(Publish, namespace, topic).err()?))
            });
        Denied { commit, topics: denied.collect() }
    }
}
