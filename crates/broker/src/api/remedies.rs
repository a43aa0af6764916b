//! The calls that lead out of a failure. They also work on a node that cannot serve, so they are not methods of `Admin`.

use super::Broker;
use crate::cluster::recovery::Coordinator;
use crate::net::Client;
use futures::future::BoxFuture;
use quorate_auth::{Caller, Requirement};
use quorate_types::{Permission, Reason, Refusal};
use quorate_wire::v1;

impl Broker {
    /// Serves a [`v1::RecoverRequest`]. `proto/` describes the call.
    pub fn recover<'a>(
        &'a self,
        client: &'a Client,
        request: &'a v1::RecoverRequest,
    ) -> BoxFuture<'a, Result<v1::RecoverResponse, Refusal>> {
        Box::pin(async move {
            let result = async {
                // A user's command could halt the nodes, and then not log in to finish.
                if !matches!(client.caller, Caller::Unrestricted) {
                    let text = "no user may recover a cluster, because halted nodes cannot check logins: run the command on a node's machine, with --as-node";
                    return Err(Refusal::new(Reason::PermissionDenied, text));
                }
                self.coordinator()?.recover(request).await
            };

            let is_change = !request.cluster_id.is_empty();
            audited(
                client,
                "recover",
                is_change.then(|| format!("lost nodes {:?}", request.lost)),
                result.await,
            )
        })
    }

    /// Serves a [`v1::RebuildRequest`]. `proto/` describes the call.
    pub fn rebuild<'a>(
        &'a self,
        client: &'a Client,
        request: &'a v1::RebuildRequest,
    ) -> BoxFuture<'a, Result<v1::RebuildResponse, Refusal>> {
        Box::pin(async move {
            let result = async {
                if client.caller.user().is_some() {
                    self.admin(client.clone())?.refresh_permissions().await?;
                }
                client.caller.check(Requirement::Global(Permission::Administer))?;
                self.coordinator()?.rebuild(request).await
            };

            let is_change = !request.incarnation.is_empty();
            audited(client, "rebuild", is_change.then(|| format!("node {}", request.node)), result.await)
        })
    }

    fn coordinator(&self) -> Result<&Coordinator, Refusal> {
        self.0.coordinator.get().map(AsRef::as_ref).ok_or_else(|| self.not_ready())
    }
}

/// Logs the end of a change of `object`, and every denial. The steps in between are repetitions of one command.
fn audited<T>(
    client: &Client,
    act: &str,
    object: Option<String>,
    result: Result<T, Refusal>,
) -> Result<T, Refusal> {
    let failure = result.as_ref().err();
    let is_denied = failure.is_some_and(|refusal| refusal.reason == Reason::PermissionDenied);

    if is_denied || (object.is_some() && !failure.is_some_and(Refusal::is_retryable)) {
        client.audit(act, &object.unwrap_or_default(), failure);
    }
    result
}
