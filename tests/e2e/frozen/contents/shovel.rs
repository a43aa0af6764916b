//! A paused shovel whose checkpoint lists a message that is stored at the destination, but not acked at the source.

use super::{DEPOT, SHOP};
use crate::access::ADMIN_PASSWORD;
use crate::frozen::question::shovel_key;
use crate::harness::{Cluster, Node, wait_until};
use crate::links::proxy::Proxies;
use anyhow::{Result, ensure};
use quorate_client::{Client, Message, v1};
use serde_json::json;

pub const NAME: &str = "to-depot";
pub const SOURCE: &str = "outbox";
pub const DESTINATION: &str = "inbox";

/// The proxy cuts the connection to the source after the handshake and a few acks.
const SOURCE_BYTES_MAX: u64 = 1_000;

pub async fn interrupt(cluster: &Cluster) -> Result<()> {
    let shop = cluster.client(0)?.vhost(SHOP);
    let proxy =
        Proxies::start(cluster.nodes.iter().take(1).map(Node::amqp_address), SOURCE_BYTES_MAX).await?;
    let address = proxy.uris[0].trim_start_matches("amqp://");
    put(&shop, &format!("amqp://admin:{ADMIN_PASSWORD}@{address}/{SHOP}"), false).await?;

    let mut moved = 0;
    while proxy.cuts() == 0 {
        moved += 1;
        add_parcel(&shop, moved).await?;

        wait_until("the shovel to ack the parcel or to lose its source", async || {
            ensure!(proxy.cuts() > 0 || shop.describe_queue(SOURCE).await?.counters().acked == moved);
            Ok(())
        })
        .await?;
    }

    // With a local source, the frozen shovel needs no address.
    shop.control_link(&shovel_key(NAME), v1::LinkAction::Pause).await?;
    put(&shop, &format!("amqp:///{SHOP}"), true).await?;
    add_parcel(&shop, moved + 1).await?;

    let acked = shop.describe_queue(SOURCE).await?.counters().acked;
    let stored = shop.vhost(DEPOT).describe_queue(DESTINATION).await?.counters().routed;
    ensure!(stored > acked, "the cut has not interrupted an ack: change SOURCE_BYTES_MAX");
    Ok(())
}

async fn put(shop: &Client, source_uri: &str, is_paused: bool) -> Result<()> {
    let definition = json!({
        "src-uri": source_uri,
        "src-queue": SOURCE,
        "dest-uri": format!("amqp:///{DEPOT}"),
        "dest-queue": DESTINATION,
        "reconnect-delay": 60,
    });

    shop.put_link(&shovel_key(NAME), &definition.to_string(), Some(is_paused)).await?;
    Ok(())
}

async fn add_parcel(shop: &Client, number: u64) -> Result<()> {
    shop.publisher(Default::default()).publish("parcels", Message::new(format!("parcel {number}"))).await?;
    Ok(())
}
