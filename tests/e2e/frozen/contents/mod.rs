//! The contents of a cluster that is frozen: one example of each kind of state that clients and operators can create.
//!
//! A release that stores something new adds an example here, and a question about it. The files are opened years later, so an
//! example should not change with time. If it must, give its question a [`lifetime`].

mod definitions;
mod devices;
mod operations;
mod questions;
mod queues;
mod samples;
mod shovel;

pub use operations::operate;
pub use questions::{lifetime, questions};

use crate::access::start_with_auth;
use crate::harness::{Cluster, mqtt};
use anyhow::Result;
use quorate_client::{Consumer, Delivery};

/// The virtual host with most of the contents.
pub const SHOP: &str = "shop";
/// The virtual host at the destination of the shovel.
pub const DEPOT: &str = "depot";
/// The topic that retains a message from each protocol.
pub const SAMPLES: &str = "samples";

/// Small sizes and intervals, so that a short run writes checkpoints, snapshots and several segments.
const ARGUMENTS: [&str; 5] = [
    "--checkpoint-interval-ms=2s",
    "--snapshot-bytes=2KiB",
    "--segment-bytes=1MiB",
    "--zone=frozen",
    "--links-allow=127.0.0.1:*",
];

/// The clients that must still be connected when the nodes are killed.
pub struct Clients {
    _worker: (Consumer, Delivery),
    _devices: Vec<mqtt::Connection>,
}

pub async fn start_cluster() -> Result<Cluster> {
    start_with_auth(3, |directory| {
        let file = directory.join("startup.json");
        std::fs::write(&file, definitions::STARTUP)?;

        let mut arguments = ARGUMENTS.map(str::to_owned).to_vec();
        arguments.push(format!("--definitions-file={}", file.display()));
        Ok(arguments)
    })
    .await
}

/// Creates the contents that a backup also has.
pub async fn create(cluster: &Cluster) -> Result<Clients> {
    let shop = cluster.client(0)?.vhost(SHOP);
    definitions::import(&shop).await?;

    let devices = devices::connect(cluster).await?;
    samples::publish(cluster, "first").await?;
    queues::fill(&shop).await?;
    shovel::interrupt(cluster).await?;

    Ok(Clients { _worker: queues::settle(&shop).await?, _devices: devices })
}

/// Publishes a message in each protocol again, after the last snapshot.
pub async fn add_log_tail(cluster: &Cluster) -> Result<()> {
    samples::publish(cluster, "last").await
}
