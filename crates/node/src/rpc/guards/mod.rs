//! The permissions that each method needs. A method without an entry here does not compile.
//!
//! The topics and subscriptions in the messages of a request stream are checked in `rpc::publisher` and `rpc::consumer`.

mod access;
mod admin;
mod backup;
mod cluster;
mod messaging;
mod quotas;
mod stream;

use crate::auth::{Caller, LogLimit, Requirement};
pub(crate) use backup::AnyBackup;
pub(crate) use messaging::{AnyConsumer, AnyPublisher, AnyReader, AnyRequests};
use quorate_types::Reason;
use quorate_wire::{ConnectionInfo, refusal_of, status_of};
use std::sync::LazyLock;
use tonic::{Request, Status};

/// A service whose methods check the caller's permissions first.
pub(crate) struct Guarded<S: ?Sized>(std::sync::Arc<S>);

impl<S: ?Sized> Guarded<S> {
    pub(crate) fn new(service: std::sync::Arc<S>) -> Self {
        Self(service)
    }
}

/// The caller of a request.
///
/// # Errors
/// `UNAUTHENTICATED` if the caller has no identity. So even a method that needs no permission is refused.
fn caller<R>(request: &Request<R>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().unwrap_or(&Caller::ANONYMOUS);
    caller.with_cache().check_authenticated().map_err(|refusal| status_of(&refusal))?;
    Ok(caller.clone())
}

/// Checks that the caller has all required permissions.
///
/// # Errors
/// The refusal for the first missing permission.
fn check<'a>(caller: &Caller, needs: impl IntoIterator<Item = Requirement<'a>>) -> Result<(), Status> {
    needs.into_iter().try_for_each(|need| caller.check(need)).map_err(|refusal| status_of(&refusal))
}

/// The audit log quotes this much of a name, which has not been validated yet. Two valid names fit.
const AUDITED_NAME_BYTES_MAX: usize = 512;

/// Rate limit for logging denied actions, which any user can cause as fast as it can send requests.
static DENIED_LOG_LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// An administrative action, which is logged with the target `audit`.
struct AuditEvent {
    /// The name of the method.
    act: &'static str,
    /// The object of the action, such as a topic or a user.
    on: String,
    caller: Caller,
    remote: Option<std::net::SocketAddr>,
}

impl AuditEvent {
    /// `on` is the object of the action. It is `None` for read-only calls, which are not logged.
    fn of<R>(act: &'static str, on: Option<String>, caller: &Caller, request: &Request<R>) -> Option<Self> {
        let remote = request.extensions().get::<ConnectionInfo>().map(|connection| connection.remote);
        Some(Self { act, on: on?, caller: caller.clone(), remote: remote.or_else(|| caller.remote()) })
    }

    fn log_outcome<T>(&self, outcome: &Result<T, Status>) {
        let Self { act, on, caller, remote } = self;
        let on = &on[..on.floor_char_boundary(AUDITED_NAME_BYTES_MAX)];
        let user = caller.user().unwrap_or("(anybody)");
        let remote = remote.map(tracing::field::display);
        match outcome {
            Ok(_) => tracing::info!(target: "audit", user, remote, act, on, "done"),
            Err(status) => {
                let reason = refusal_of(status).reason;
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
    checked: Result<(), Status>,
    act: Option<AuditEvent>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let result = match checked {
        Ok(()) => call.await,
        Err(status) => Err(status),
    };
    if let Some(act) = act {
        act.log_outcome(&result);
    }
    result
}

/// Implements a service trait for [`Guarded`]. The braces hold handwritten items. Each entry after them has the form
/// `method(Request) -> Response: |message| needs, on;`. `needs` lists the required permissions. `on` is the object for
/// the audit log, or `None` if the call is not logged.
macro_rules! guarded {
    ($trait:ident for $service:ty; { $($more:tt)* } $($method:ident($request:ident) -> $response:ident: |$message:ident| $needs:expr, $on:expr;)*) => {
        #[tonic::async_trait]
        impl $trait for $crate::rpc::guards::Guarded<$service> {
            $($more)*
            $(async fn $method(
                &self,
                request: tonic::Request<v1::$request>,
            ) -> Result<tonic::Response<v1::$response>, tonic::Status> {
                let caller = $crate::rpc::guards::caller(&request)?;
                let (checked, act) = {
                    let $message = request.get_ref();
                    let act = $crate::rpc::guards::AuditEvent::of(stringify!($method), $on, &caller, &request);
                    ($crate::rpc::guards::check(&caller, $needs), act)
                };
                $crate::rpc::guards::guard(checked, act, self.0.$method(request)).await
            })*
        }
    };
}
use guarded;
