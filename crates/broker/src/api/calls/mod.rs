//! The permission table: what each call needs, how the audit log shows it, and which handler serves it.
//!
//! The handlers are private to this crate, so a protocol can reach one only through its entry here.

mod access;
mod backup;
mod cluster;
mod contents;
mod definitions;
mod link_service;
mod links;
mod management;
mod messages;
mod moves;
mod mqtt;
mod quotas;
mod stream;
mod topology;
mod virtual_host_service;
mod virtual_hosts;

pub use contents::HostSummary;
pub use definitions::definitions_requirements;
pub use virtual_hosts::{HostReplicas, VirtualHost};

use super::Services;
use crate::admin::access::AccessService;
use crate::admin::cluster::ClusterService;
use crate::admin::link_admin::LinkAdmin;
use crate::data::gateway::Gateway;
use crate::messaging::MessagingParts;
use crate::net::{Admission, Client};
use quorate_auth::{Caller, Requirement};
use quorate_types::{Refusal, UserName};
use std::sync::Arc;

/// Manages and inspects the cluster on behalf of one client.
///
/// Every method can fail with `PERMISSION_DENIED`, or with a retryable refusal if the cluster does not answer. A change is
/// durable when its method returns.
#[derive(Clone)]
pub struct Admin {
    pub(super) services: Arc<Services>,
    pub(super) client: Client,
}

impl Admin {
    /// The client whose permissions apply.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The ID of the cluster, as in its status.
    pub fn cluster_id(&self) -> String {
        self.gateway().cluster().to_string()
    }

    /// Checks that the client has all of these permissions.
    pub fn check<'a>(&self, needs: impl IntoIterator<Item = Requirement<'a>>) -> Result<(), Refusal> {
        needs.into_iter().try_for_each(|need| self.client.caller.check(need))
    }

    /// Waits until the client's permissions are current. A node that was away may still know a deleted administrator.
    ///
    /// # Errors
    /// A retryable refusal if the system group has no majority.
    pub async fn refresh_permissions(&self) -> Result<(), Refusal> {
        if self.client.caller.user().is_none() {
            return Ok(());
        }
        Box::pin(self.gateway().catch_up_with_users()).await
    }

    fn audit(&self, act: &str, on: Option<String>, failure: Option<&Refusal>) {
        if let Some(on) = on {
            self.client.audit(act, &on, failure);
        }
    }

    fn gateway(&self) -> &Gateway {
        &self.services.gateway
    }

    fn parts(&self) -> &Arc<MessagingParts> {
        &self.services.messaging
    }

    fn link_admin(&self) -> &LinkAdmin {
        &self.services.access.links
    }

    fn access(&self) -> &AccessService {
        &self.services.access
    }

    fn cluster(&self) -> &ClusterService {
        &self.services.cluster
    }

    fn caller(&self) -> Caller {
        self.client.caller.clone()
    }

    /// `None` if authentication is off.
    fn user(&self) -> Option<UserName> {
        UserName::parse(self.client.caller.user()?).ok()
    }

    fn admission(&self) -> Arc<Admission> {
        Arc::clone(&self.client.admission)
    }
}

/// Defines methods of [`Admin`]. The first line names the two variables that the entries can use.
///
/// - `needs` lists the required permissions.
/// - `audit` is the object of the call in the audit log, or `None` if the call is not logged.
/// - `works_alone` lets a logged call use the permissions that this node knows, so that it needs no majority.
/// - `opens_session` repeats a denied check with the newest permissions, as [`Broker::vhost`](crate::Broker::vhost) does.
/// - `handler` is the future that does the work. It runs only if the client has the permissions.
macro_rules! calls {
    (
        |$admin:ident, $request:ident|
        $($method:ident($message:ty) -> $response:ty {
            needs: $needs:expr,
            audit: $audit:expr,
            $(works_alone: $works_alone:expr,)?
            $(opens_session: $opens_session:expr,)?
            handler: $handler:expr,
        })*
    ) => {
        impl super::Admin {$(
            #[doc = concat!("Serves a [`", stringify!($message), "`]. `proto/` describes the call.")]
            pub fn $method<'a>(
                &'a self,
                $request: &'a $message,
            ) -> futures::future::BoxFuture<'a, Result<$response, quorate_types::Refusal>> {
                // Boxed, because each crate that awaits an `async fn` would compile its body again.
                Box::pin(async move {
                    let $admin = self;
                    let object: Option<String> = $audit;
                    let must_refresh = object.is_some() $(&& !$works_alone)?
                        $(|| ($opens_session && self.check($needs).is_err()))?;
                    let refreshed = if must_refresh { self.refresh_permissions().await } else { Ok(()) };
                    let permitted = refreshed.and_then(|()| self.check($needs));
                    let result = match permitted {
                        // Boxed, because the futures would nest too deeply for the compiler to compute their size.
                        Ok(()) => Box::pin($handler).await,
                        Err(refusal) => Err(refusal),
                    };

                    self.audit(stringify!($method), object, result.as_ref().err());
                    result
                })
            }
        )*}
    };
}
use calls;
