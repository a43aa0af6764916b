//! `quorate.v1.Publisher`: publishing, and the sessions whose sequence numbers make retries idempotent.
//!
//! A publish passes once through four steps, whether it is a unary call or a message of a stream:
//!
//! 1. [`authorize`] checks the caller's permissions and quotas.
//! 2. [`route`] finds the target shard.
//! 3. [`encode`] validates the messages and encodes them as one operation.
//! 4. [`submit`] checks the session and queues the operation for the leader of the shard.
//!
//! [`reply`] turns the answer of the shard into the response.

mod authorize;
mod encode;
#[cfg(test)]
mod fuzz;
mod reply;
mod request;
mod route;
pub(super) mod sessions;
mod stream;
mod submit;

use crate::admin::{Responses, RpcResult};
use crate::auth::CachedCaller;
use crate::data::gateway::Gateway;
use crate::grpc::{admission, caller};
use authorize::{Denied, QuotaScope};
use quorate_types::Refusal;
use quorate_wire::{self as wire, v1};
use reply::Pending;
use request::RequestInfo;
use route::Route;
use submit::Submitted;
use tokio::time::Instant;
use tonic::{Request, Response, Streaming};

/// How a request arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    /// As the only request of a call of `Publish`.
    Unary,
    /// On a `PublishStream`.
    Stream,
}

/// The state that the requests of one call share.
struct Pipeline {
    gateway: Gateway,
    call: Call,
    caller: CachedCaller,
    /// The quotas that the last request counted against.
    quota_scope: Option<QuotaScope>,
    /// The route of the last request.
    route: Option<Route>,
}

impl Pipeline {
    fn new(gateway: Gateway, call: Call, caller: CachedCaller) -> Self {
        Self { gateway, call, caller, quota_scope: None, route: None }
    }

    /// Steps 2 to 4, after [`Self::authorize`].
    async fn publish(
        &mut self,
        request: v1::PublishRequest,
        info: &RequestInfo,
        denied: &Denied,
    ) -> Result<Submitted, Refusal> {
        let Self { gateway, call, .. } = self;
        if *call == Call::Unary && (info.session != 0 || info.sequence != 0) {
            let text = "Publish uses the node's session: leave session and sequence 0, or use PublishStream";
            return Err(Refusal::invalid(text));
        }
        let route = route::route(gateway, &request, self.route.take()).await?;
        let encoded = encode::encode(&request, gateway.limits(), route.shard.place, denied);
        // Free the request: only the encoded messages are needed from here on.
        drop(request);
        let encoded = match encoded {
            // A unary request has no sequence number to use up. Refuse it here, because `submit` could hide the reason
            // behind a temporary error such as `DISK_LOW`.
            Err(refusal) if *call == Call::Unary => return Err(refusal),
            encoded => encoded,
        };
        submit::submit(gateway, *call, self.caller.user(), self.route.insert(route), info, encoded).await
    }
}

pub(super) async fn publish(
    gateway: &Gateway,
    request: Request<v1::PublishRequest>,
) -> RpcResult<v1::PublishResponse> {
    let arrived = Instant::now();
    let mut pipeline = Pipeline::new(gateway.clone(), Call::Unary, caller(&request));
    let request = request.into_inner();
    let info = RequestInfo::of(&request);
    let authorized = pipeline.authorize(&request, &info).await;
    let denied = authorized.map_err(|(refusal, retry_after)| match retry_after {
        None => gateway.status(&refusal),
        Some(wait) => {
            gateway.metrics().publish_refused(refusal.reason);
            wire::with_retry_after(gateway.status(&refusal), wait)
        }
    })?;
    let spans = request::start_spans(gateway.traces(), &request);
    let submitted = pipeline.publish(request, &info, &denied).await;
    let pending = Pending { submitted, arrived, deadline: gateway.deadline(), spans };
    let outcomes = pending.outcomes(gateway.metrics(), pipeline.caller.uncached()).await;
    match &outcomes.first {
        Err(refusal) if outcomes.is_single() => Err(gateway.status(refusal)),
        _ => Ok(Response::new(outcomes.response(0))),
    }
}

pub(super) fn publish_stream(
    gateway: &Gateway,
    request: Request<Streaming<v1::PublishRequest>>,
) -> RpcResult<Responses<v1::PublishResponse>> {
    let (caller, admission) = (caller(&request), admission(&request)?);
    let responses = stream::serve(gateway.clone(), request.into_inner(), caller, admission);
    Ok(Response::new(Box::pin(responses)))
}
