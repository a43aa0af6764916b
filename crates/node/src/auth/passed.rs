//! The caller's identity in a call from one node to another.
//!
//! With authentication on, the peer port requires mutual TLS, so only nodes can send this header and it is trusted. The node that
//! serves the call still checks the caller's credentials and permissions against its own users and roles.

use super::access::Access;
use super::caller::{Caller, Known, Proof};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use tonic::codegen::http::HeaderValue;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// The name of the header. A call without it has no permissions.
pub(crate) const PASSED: &str = "quorate-caller";

/// The header's value in a call that a node makes on its own behalf.
const NODE: &str = "node";

/// Marks calls as made by the node itself, which has already checked its client's permissions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AsNode;

impl Interceptor for AsNode {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(PASSED, MetadataValue::from_static(NODE));
        Ok(request)
    }
}

#[derive(Serialize, Deserialize)]
struct Passed {
    user: String,
    proof: Proof,
    remote: Option<SocketAddr>,
}

impl Caller {
    /// The header's value for this caller. `None` unless the caller is a user.
    pub(crate) fn passed_on(&self) -> Option<HeaderValue> {
        let Self::Known(known) = self else { return None };
        let passed = Passed { user: known.user.clone(), proof: known.proof.clone(), remote: known.remote };
        let mut header = HeaderValue::try_from(STANDARD.encode(serde_json::to_vec(&passed).ok()?)).ok()?;
        header.set_sensitive(true);
        Some(header)
    }
}

impl Access {
    /// The caller that another node names. [`Caller::Nobody`] if the header is malformed.
    pub(super) fn passed(&self, header: &[u8]) -> Caller {
        if header == NODE.as_bytes() {
            return Caller::Unrestricted;
        }
        let decoded = STANDARD.decode(header).ok();
        let passed: Option<Passed> = decoded.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let Some(Passed { user, proof, remote }) = passed else { return Caller::Nobody };
        Caller::Known(Arc::new(Known { user, remote, proof, access: self.clone() }))
    }
}
