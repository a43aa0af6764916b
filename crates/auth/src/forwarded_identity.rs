//! Forwards the caller's identity, in a header, when one node passes a call to another.
//!
//! With authentication on, the peer port requires mutual TLS, so only nodes can send this header and it is trusted. The
//! node that serves the call does not see the password or token. It checks the forwarded [`Proof`] and the permissions
//! against its own users and roles.

use super::access::AccessControl;
use super::caller::{AuthenticatedUser, Caller, Proof};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use tonic::codegen::http::HeaderValue;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// The name of the header. With authentication on, a call on the peer port that lacks it is [`Caller::Anonymous`].
pub const CALLER_HEADER: &str = "quorate-caller";

/// The header's value in a call that a node makes on its own behalf.
const NODE: &str = "node";

/// Marks calls as made by the node itself, which has already checked its client's permissions.
#[derive(Clone, Copy, Debug)]
pub struct AsNode;

impl AsNode {
    /// The value of [`CALLER_HEADER`] in such a call.
    pub const fn header() -> HeaderValue {
        HeaderValue::from_static(NODE)
    }
}

impl Interceptor for AsNode {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(CALLER_HEADER, MetadataValue::from_static(NODE));
        Ok(request)
    }
}

#[derive(Serialize, Deserialize)]
struct ForwardedIdentity {
    user: String,
    proof: Proof,
    remote: Option<SocketAddr>,
    client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    link_queue: Option<String>,
}

impl Caller {
    /// The header's value for this caller. `None` unless the caller is a user.
    pub fn to_header(&self) -> Option<HeaderValue> {
        let Self::User(caller) = self else { return None };
        let AuthenticatedUser { user, proof, remote, client_id, link_queue, .. } = &**caller;
        let identity = ForwardedIdentity {
            user: user.clone(),
            proof: proof.read().clone(),
            remote: *remote,
            client_id: client_id.clone(),
            link_queue: link_queue.get().cloned(),
        };
        let mut header = HeaderValue::try_from(STANDARD.encode(serde_json::to_vec(&identity).ok()?)).ok()?;
        header.set_sensitive(true);
        Some(header)
    }
}

impl AccessControl {
    /// Decodes the caller from the header that another node sent. [`Caller::Anonymous`] if the header is malformed.
    pub fn caller_from_header(&self, header: &[u8]) -> Caller {
        if header == NODE.as_bytes() {
            return Caller::Unrestricted;
        }
        let decoded = STANDARD.decode(header).ok();
        let identity = decoded.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let Some(ForwardedIdentity { user, proof, remote, client_id, link_queue }) = identity else {
            return Caller::Anonymous;
        };

        let caller = self.caller_with_client_id(user, proof, remote, client_id);
        if let Some(queue) = link_queue {
            caller.set_link_queue(queue);
        }
        caller
    }
}
