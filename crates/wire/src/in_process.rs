//! The transport for a client that runs in the same process as its node.

use std::convert::Infallible;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// A node's gRPC services, called directly instead of through a socket. Each value is bound to one identity, whose
/// permissions apply to all calls, so requests carry no credentials. Cheap to clone.
pub type InProcess = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;
