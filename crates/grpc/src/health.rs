//! gRPC's standard services for health checks and reflection.

use futures::future::BoxFuture;
use quorate_broker::Broker;
use quorate_wire::v1::FILE_DESCRIPTOR_SET;
use std::time::Duration;
use tokio::time::sleep_until;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};

/// How often the status of the health service is updated.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// A request to the health or reflection service holds only the name of a service, symbol or file.
const NAME_REQUEST_BYTES_MAX: usize = 1 << 10;

/// Adds both services to `routes`. The returned task keeps the health status up to date until the node stops.
pub fn with_health_and_reflection(routes: Routes, broker: &Broker) -> (Routes, BoxFuture<'static, ()>) {
    let (reporter, health) = health_reporter();
    let mut routes = routes.add_service(health.max_decoding_message_size(NAME_REQUEST_BYTES_MAX));

    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .build_v1();
    match reflection {
        Ok(service) => routes = routes.add_service(service.max_decoding_message_size(NAME_REQUEST_BYTES_MAX)),
        Err(error) => tracing::warn!(%error, "server reflection is not available"),
    }

    (routes, Box::pin(report_health(broker.clone(), reporter)))
}

/// Reports the same health as `/readyz`.
async fn report_health(broker: Broker, reporter: HealthReporter) {
    let stop = broker.stopping();

    while !stop.is_cancelled() {
        let status = if broker.unready_reason().is_none() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        reporter.set_service_status("", status).await;
        sleep_until(broker.next_tick(HEALTH_INTERVAL)).await;
    }
}
