//! Checks whether a gRPC server responds. The client uses this to find a node that is alive.

use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

/// An empty request asks for the health of the whole server (gRPC Health Checking Protocol).
const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// Sends a health check and returns when the server responds, whatever health it reports.
///
/// # Errors
/// If the server is unreachable, or answers with an error other than `UNIMPLEMENTED`. A hung server never responds, so
/// the caller must set a timeout.
pub async fn ping(channel: Channel) -> Result<(), Status> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path = PathAndQuery::from_static(HEALTH);
    // Protobuf skips unknown fields, so any response decodes as the empty message.
    match grpc.unary::<(), (), _>(Request::new(()), path, ProstCodec::default()).await {
        Err(status) if status.code() != Code::Unimplemented => Err(status),
        _ => Ok(()),
    }
}
