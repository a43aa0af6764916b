//! The permissions that each method needs. A method without an entry here does not compile.
//!
//! The topics and subscriptions in the messages of a request stream are checked in `rpc::publisher` and `rpc::consumer`.

mod access;
mod admin;
mod backup;
mod cluster;
mod conversations;
mod quotas;
mod stream;

use crate::auth::{Caller, LogLimit, Need};
pub(crate) use backup::AnyBackup;
pub(crate) use conversations::{AnyConsumer, AnyPublisher, AnyReader, AnyRequests};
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
    let caller = request.extensions().get::<Caller>().unwrap_or(&Caller::NOBODY);
    caller.checked().check_known().map_err(|refusal| status_of(&refusal))?;
    Ok(caller.clone())
}

/// # Errors
/// The first need that is not met.
fn check<'a>(caller: &Caller, needs: impl IntoIterator<Item = Need<'a>>) -> Result<(), Status> {
    needs.into_iter().try_for_each(|need| caller.check(need)).map_err(|refusal| status_of(&refusal))
}

/// The audit log quotes this much of a name, which has not been validated yet. Two valid names fit.
const AUDITED_NAME_BYTES_MAX: usize = 512;

/// Any user can cause refusals as fast as it can send requests.
static REFUSED_ACTS: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// An administrative act, for the log with the target `audit`.
struct Act {
    act: &'static str,
    on: String,
    caller: Caller,
    remote: Option<std::net::SocketAddr>,
}

impl Act {
    /// `on`: what it is done to; `None` for what changes nothing.
    fn of<R>(act: &'static str, on: Option<String>, caller: &Caller, request: &Request<R>) -> Option<Self> {
        let remote = request.extensions().get::<ConnectionInfo>().map(|connection| connection.remote);
        Some(Self { act, on: on?, caller: caller.clone(), remote: remote.or_else(|| caller.remote()) })
    }

    fn ended<T>(&self, outcome: &Result<T, Status>) {
        let Self { act, on, caller, remote } = self;
        let on = &on[..on.floor_char_boundary(AUDITED_NAME_BYTES_MAX)];
        let user = caller.user().unwrap_or("(anybody)");
        let remote = remote.map(tracing::field::display);
        match outcome {
            Ok(_) => tracing::info!(target: "audit", user, remote, act, on, "done"),
            Err(status) => {
                let reason = refusal_of(status).reason;
                let skipped = if reason == Reason::PermissionDenied { REFUSED_ACTS.allow() } else { Some(0) };
                if let Some(skipped) = skipped {
                    let reason = reason.code();
                    tracing::warn!(target: "audit", user, remote, act, on, reason, skipped, "not done");
                }
            }
        }
    }
}

/// Makes the call that was checked, and says how an act ended.
///
/// # Errors
/// What the check said, else what the call says.
async fn guard<T>(
    checked: Result<(), Status>,
    act: Option<Act>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let done = match checked {
        Ok(()) => call.await,
        Err(status) => Err(status),
    };
    if let Some(act) = act {
        act.ended(&done);
    }
    done
}

/// `method(Request) -> Response: |message| needs, on;`, where `on` is what an administrative act is done to, and `None` for what
/// changes nothing.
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
                    let act = $crate::rpc::guards::Act::of(stringify!($method), $on, &caller, &request);
                    ($crate::rpc::guards::check(&caller, $needs), act)
                };
                $crate::rpc::guards::guard(checked, act, self.0.$method(request)).await
            })*
        }
    };
}
use guarded;
