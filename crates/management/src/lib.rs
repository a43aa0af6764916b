//! RabbitMQ's management HTTP API. `docs/reference/management-api.md` lists its paths.
//!
//! `server` logs the user in, and `routes` selects the handler. Handlers read the catalog of a virtual host. They change queues,
//! exchanges and bindings, and move messages, through an AMQP `channel` within the node. So both protocols have the same
//! permissions, limits and errors.

mod bindings;
mod channel;
mod cluster;
mod connections;
mod definitions;
mod error;
mod exchanges;
mod figures;
mod health;
mod hosts;
mod links;
mod list;
mod messages;
mod name_filter;
mod policies;
mod queues;
mod rates;
mod request;
mod routes;
mod server;
mod users;

pub use server::ManagementApi;
