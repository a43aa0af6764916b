//! The gRPC services that move no messages. They are apart from the other services, so that a release build need not optimise them.

mod declarations;
mod health;
mod services;

pub use health::with_health_and_reflection;
pub use services::routes;
