//! The sessions and wills of MQTT clients.

use super::{SAMPLES, SHOP, definitions};
use crate::flows::{Endpoint, Protocol};
use crate::frozen::question::shop_endpoint;
use crate::harness::{Cluster, mqtt, wait_until};
use anyhow::{Result, ensure};
use quorate_client::{Client, Message};
use quorate_mqtt::client::ConnectOptions;
use quorate_mqtt::codec::{Property, Qos, Will};
use quorate_types::mqtt::TOPIC;
use serde_json::json;

/// A client that is absent while the samples are published.
pub const SLEEPER: &str = "sleeper";
/// A client that receives the samples of MQTT, and acknowledges none.
pub const READER: &str = "reader";
/// A client whose will is due as soon as its node has failed.
const ALARM: &str = "alarm";
/// A client whose will stays pending for more than a century.
pub const PATIENT: &str = "patient";
/// A client with a parked message. Its user has the same name.
pub const METER: &str = "meter";
const METER_PASSWORD: &str = "a-password-of-a-meter";

/// Creates the sessions, and returns the connections that must stay open.
pub async fn connect(cluster: &Cluster) -> Result<Vec<mqtt::Connection>> {
    let endpoint = shop_endpoint(cluster, 0, Protocol::Mqtt);

    let mut sleeper = endpoint.open_mqtt_session(SLEEPER).await?;
    sleeper.subscribe("sample/#", Qos::AtLeastOnce).await?;
    sleeper.subscribe("rooms/+/light", Qos::AtMostOnce).await?;
    sleeper.disconnect().await?;

    let mut reader = endpoint.open_mqtt_session(READER).await?;
    reader.subscribe("sample/mqtt/#", Qos::AtLeastOnce).await?;

    let alarm = endpoint.connect_mqtt(with_will(ALARM, 0)).await?;
    let patient = endpoint.connect_mqtt(with_will(PATIENT, u32::MAX - 1)).await?;

    // The topic of MQTT exists since the first connection.
    let shop = cluster.client(0)?.vhost(SHOP);
    shop.bind_topic(TOPIC, SAMPLES, "sample.#").await?;
    shop.bind(TOPIC, "wills", "wills.*").await?;
    park_message(cluster, &shop).await?;
    Ok(vec![reader, alarm, patient])
}

async fn park_message(cluster: &Cluster, shop: &Client) -> Result<()> {
    let user = json!({
        "users": [{ "name": METER, "password": METER_PASSWORD, "tags": "" }],
        "permissions": [{ "user": METER, "vhost": SHOP, "configure": ".*", "write": ".*", "read": ".*" }],
    });
    definitions::import_part(shop, &user).await?;

    let endpoint = Endpoint::new(Protocol::Mqtt, &cluster.nodes[0], METER, METER_PASSWORD).in_vhost(SHOP);
    let mut meter = endpoint.open_mqtt_session(METER).await?;
    meter.subscribe("meters/#", Qos::AtLeastOnce).await?;

    let mistake =
        json!({ "user": METER, "vhost": SHOP, "exchange": TOPIC, "write": ".*", "read": "^metres" });
    definitions::import_part(shop, &json!({ "topic_permissions": [mistake] })).await?;
    shop.publisher(Default::default()).publish(TOPIC, Message::new("reset").routing_key("meters.7")).await?;

    wait_until("the message is parked", async || {
        let session = shop.describe_mqtt_session(METER).await?.session.unwrap_or_default();
        ensure!(session.waiting == 1 && session.unacked == 0, "{session:?}");
        Ok(())
    })
    .await?;
    Ok(meter.disconnect().await?)
}

fn with_will(client_id: &str, delay_s: u32) -> ConnectOptions<'_> {
    let will = Will {
        topic: format!("wills/{client_id}"),
        payload: "offline".into(),
        qos: Qos::AtLeastOnce,
        retain: true,
        properties: [Property::WillDelay(delay_s), Property::ContentType("text/plain")].into_iter().collect(),
    };

    ConnectOptions { client_id, session_expiry_s: u32::MAX, will: Some(will), ..Default::default() }
}
