//! The client on whose behalf the broker acts, and the logs that name it.

use super::{Admission, Origin};
use crate::config::ports::Protocol;
use quorate_auth::Caller;
use quorate_types::{ClientLabel, Reason, Refusal, VhostName};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// A log line quotes this much of a text that a client can choose. Two valid names fit.
const LOGGED_BYTES_MAX: usize = 512;
/// The owner of internal calls. The proxy keeps separate connections to other nodes for each owner.
const INTERNAL_OWNER: &str = "(this node)";

/// The object of an action in the audit log, such as `shop/orders`. In the default virtual host, it is `/orders`.
pub(crate) fn audit_object(vhost: &str, name: &str) -> String {
    let vhost = if vhost == VhostName::DEFAULT { "" } else { vhost };

    format!("{vhost}/{name}")
}

/// A client of any protocol. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    /// The user and its permissions.
    pub caller: Caller,
    /// The connection whose limits apply.
    pub admission: Arc<Admission>,
    /// The client's own address, even if another node passes its requests on.
    pub remote: SocketAddr,
    /// The name that the client has given itself, or an empty one.
    pub name: Arc<str>,
    /// The protocol that the client speaks.
    pub protocol: Protocol,
}

impl Client {
    /// The client at the other end of a connection.
    pub fn new(caller: Caller, admission: Arc<Admission>) -> Self {
        let details = admission.details();
        let is_proxied = details.origin.protocol == Protocol::PROXY;

        Self {
            caller,
            remote: details.origin.remote,
            name: details.client_name().into(),
            protocol: if is_proxied { Protocol::GRPC } else { details.protocol() },
            admission,
        }
    }

    /// A node that makes a call itself. It counts as no connection, and its errors are not reported.
    pub fn internal(caller: Caller) -> Self {
        let remote = caller.remote().unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
        let origin = Origin { remote, protocol: Protocol::INTERNAL, tls: false };

        Self::new(caller, Admission::unlisted(INTERNAL_OWNER, origin))
    }

    /// The name of the client, or else its user and address.
    pub(crate) fn label(&self) -> ClientLabel {
        match self.caller.user() {
            _ if !self.name.is_empty() => ClientLabel::new(&self.name),
            Some(user) => ClientLabel::new(&format!("{user} at {}", self.remote)),
            None => ClientLabel::new(&self.remote.to_string()),
        }
    }

    /// Counts and logs a refusal that the client receives. Do not pass the outcomes of publishes and settles, which the broker
    /// reports itself.
    pub fn report_refusal(&self, refusal: &Refusal) {
        self.admission.port.metrics.request_refused(refusal.reason);
        self.log_error(refusal);
    }

    /// Counts and logs a publish that was refused before it reached [`crate::VhostClient::publish`].
    pub fn report_refused_publish(&self, refusal: &Refusal) {
        self.admission.port.metrics.publish_refused(refusal.reason);
        self.log_error(refusal);
    }

    /// Logs an error with the target `client`, at a limited rate.
    pub fn log_error(&self, Refusal { reason, message }: &Refusal) {
        if self.protocol == Protocol::INTERNAL {
            return;
        }
        let Some(skipped) = self.admission.port.error_log.allow_from(self.log_source()) else { return };

        tracing::warn!(
        target: "client",
        name = &*self.name,
        user = self.user_in_logs(),
        remote = %self.remote,
        protocol = self.protocol.0,
        reason = reason.code(),
        error = shortened(message),
        skipped,
        "client error"
        );
    }

    /// Logs an administrative action with the target `audit`. `act` names the action, and `on` names its object. `failure` is
    /// `None` if the action was done.
    pub fn audit(&self, act: &str, on: &str, failure: Option<&Refusal>) {
        let on = shortened(on);
        let user = self.user_in_logs();
        let remote = self.remote;
        let Some(Refusal { reason, .. }) = failure else {
            return tracing::info!(target: "audit", user, %remote, act, on, "done");
        };

        let allowed = if matches!(reason, Reason::PermissionDenied | Reason::LimitReached) {
            self.admission.port.denial_log.allow_from(format!("{} {act}", self.log_source()))
        } else {
            Some(0)
        };
        if let Some(skipped) = allowed {
            tracing::warn!(target: "audit", user, %remote, act, on, reason = reason.code(), skipped, "not done");
        }
    }

    /// Has no port number and no name, because a client can change both after each error.
    fn log_source(&self) -> String {
        format!("{} {}", self.remote.ip(), self.user_in_logs())
    }

    fn user_in_logs(&self) -> &str {
        self.caller.user().or(self.admission.details().user()).unwrap_or("(anybody)")
    }
}

impl Admission {
    /// Logs why the node closes this connection, as [`Client::log_error`] does.
    pub fn log_closed(self: &Arc<Self>, cause: &str) {
        Client::new(Caller::Anonymous, Arc::clone(self)).log_error(&Refusal::new(Reason::Unavailable, cause));
    }
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(LOGGED_BYTES_MAX)]
}
