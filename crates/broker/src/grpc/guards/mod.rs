//! The entry points of the public services: the permissions that each method needs, and the handler that serves it. A
//! method without an entry here does not compile.
//!
//! The topics and subscriptions in the messages of a request stream are checked in `rpc::publisher` and `rpc::consumer`.

mod access;
mod admin;
mod backup;
mod cluster;
mod definitions;
mod messaging;
mod quotas;
mod stream;

use crate::admin::access::AccessService;
use crate::admin::cluster::ClusterService;
use crate::auth::{Caller, Requirement};
use crate::data::gateway::Gateway;
use crate::data::inboxes::Inboxes;
use quorate_types::{Reason, Refusal};
use quorate_wire::{ConnectionInfo, LogLimit, status_of};
use std::sync::LazyLock;
use tonic::{Request, Status};

/// Implements the gRPC traits of all public services. Each method checks the caller's permissions, and then calls its
/// handler with the components that the handler needs.
pub(crate) struct Guarded {
    pub(crate) gateway: Gateway,
    pub(crate) inboxes: Inboxes,
    pub(crate) access: AccessService,
    pub(crate) cluster: ClusterService,
}

/// The caller of a request.
///
/// # Errors
/// `UNAUTHENTICATED` if the caller has no valid credentials. This also applies to methods that need no permission.
fn caller<R>(request: &Request<R>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().unwrap_or(&Caller::ANONYMOUS);
    caller.with_cache().check_authenticated().map_err(|refusal| status_of(&refusal))?;
    Ok(caller.clone())
}

/// Checks that the caller has all required permissions.
///
/// # Errors
/// The refusal for the first missing permission.
fn check<'a>(caller: &Caller, needs: impl IntoIterator<Item = Requirement<'a>>) -> Result<(), Refusal> {
    needs.into_iter().try_for_each(|need| caller.check(need))
}

/// The audit log quotes this much of a name, which has not been validated yet. Two valid names fit.
const AUDITED_NAME_BYTES_MAX: usize = 512;

/// Rate limit for logging denied actions, which any user can cause as fast as it can send requests.
static DENIED_LOG_LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// An administrative action, which is logged with the target `audit`.
pub(crate) struct AuditEvent {
    /// The name of the method.
    act: &'static str,
    /// The object of the action, such as a topic or a user.
    on: String,
    caller: Caller,
    remote: Option<std::net::SocketAddr>,
}

impl AuditEvent {
    /// An action of a client that does not use gRPC.
    pub(crate) fn new(act: &'static str, on: String, caller: Caller, remote: std::net::SocketAddr) -> Self {
        Self { act, on, caller, remote: Some(remote) }
    }

    /// `on` is the object of the action. If it is `None`, the call is not logged and the result is `None`.
    fn of<R>(act: &'static str, on: Option<String>, caller: &Caller, request: &Request<R>) -> Option<Self> {
        // The connection of a proxied call is from a node, so the address that came with the caller has priority.
        let remote = request.extensions().get::<ConnectionInfo>().map(|connection| connection.remote);
        Some(Self { act, on: on?, caller: caller.clone(), remote: caller.remote().or(remote) })
    }

    pub(crate) fn log_outcome<T>(&self, outcome: &Result<T, Refusal>) {
        let Self { act, on, caller, remote } = self;
        let on = &on[..on.floor_char_boundary(AUDITED_NAME_BYTES_MAX)];
        let user = caller.user().unwrap_or("(anybody)");
        let remote = remote.map(tracing::field::display);
        match outcome {
            Ok(_) => tracing::info!(target: "audit", user, remote, act, on, "done"),
            &Err(Refusal { reason, .. }) => {
                let skipped =
                    if reason == Reason::PermissionDenied { DENIED_LOG_LIMIT.allow() } else { Some(0) };
                if let Some(skipped) = skipped {
                    let reason = reason.code();
                    tracing::warn!(target: "audit", user, remote, act, on, reason, skipped, "not done");
                }
            }
        }
    }
}

/// Runs `call` if the permission check succeeded, and writes the outcome to the audit log.
///
/// # Errors
/// The error of the check, or else the error of the call.
async fn guard<T>(
    checked: Result<(), Refusal>,
    act: Option<AuditEvent>,
    call: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let result = match checked {
        Ok(()) => call.await,
        Err(refusal) => Err(refusal),
    };
    if let Some(act) = act {
        act.log_outcome(&result);
    }
    result
}

/// Implements a service trait for [`Guarded`]. `Trait using field;` names the trait, and the field of [`Guarded`] that
/// its handlers receive. The braces hold handwritten items. Each entry after them has the form
/// `method(Request) -> Response: |message| needs, on => handler;`.
///
/// - `needs` lists the required permissions.
/// - `on` is the object for the audit log, or `None` if the call is not logged.
/// - `handler` is the function that receives the field and the message. `handler with f` also passes `f(&request)?`.
///
/// Refusals of the permission check and of the handler are counted in the metrics. A failed authentication is not
/// counted here.
macro_rules! guarded {
    (
        $trait:ident using $field:ident; { $($more:tt)* }
        $($method:ident($request:ident) -> $response:ident:
            |$message:ident| $needs:expr, $on:expr => $($handler:ident)::+ $(with $($extract:path),+)?;)*
    ) => {
        #[tonic::async_trait]
        impl $trait for super::Guarded {
            $($more)*
            $(async fn $method(&self, request: tonic::Request<v1::$request>) -> $crate::admin::RpcResult<v1::$response> {
                let ($message, caller) = (request.get_ref(), super::caller(&request)?);
                let act = super::AuditEvent::of(stringify!($method), $on, &caller, &request);
                let checked = super::check(&caller, $needs);
                // Boxed, because the futures would nest too deeply for the compiler to compute their size.
                let call = Box::pin($($handler)::+(&self.$field, $message $($(, $extract(&request)?)+)?));
                self.gateway.respond(super::guard(checked, act, call).await)
            })*
        }
    };
}
use guarded;
