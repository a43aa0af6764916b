//! Publishes one message in each protocol, with the properties that only this protocol has.
//!
//! All of them enter the topic of MQTT. It passes them to the topic of the samples and to a session, so that each protocol can receive each message.

use super::SHOP;
use crate::access::ADMIN_PASSWORD;
use crate::flows::{Endpoint, Protocol};
use crate::frozen::question::shop_endpoint;
use crate::harness::amqp::{CHANNEL, PROPERTIES};
use crate::harness::{Cluster, HttpClient, Node, amqp10, mqtt};
use anyhow::{Result, ensure};
use bytes::BytesMut;
use quorate_amqp::codec::method::{BasicPublish, TxCommit, TxSelect};
use quorate_amqp10::client::Body;
use quorate_amqp10::codec::{Builder, Section, Value};
use quorate_client::{Client, Message};
use quorate_mqtt::codec::{Property, Publish, Qos};
use quorate_types::mqtt::TOPIC;

/// `round` becomes a part of each payload.
pub async fn publish(cluster: &Cluster, round: &str) -> Result<()> {
    publish_grpc(&cluster.client(0)?.vhost(SHOP), round).await?;
    publish_amqp(&shop_endpoint(cluster, 1, Protocol::Amqp), round).await?;
    publish_amqp10(&shop_endpoint(cluster, 0, Protocol::Amqp10), round).await?;
    publish_mqtt(&shop_endpoint(cluster, 1, Protocol::Mqtt), round).await?;
    publish_http(&cluster.nodes[0], round).await
}

async fn publish_grpc(shop: &Client, round: &str) -> Result<()> {
    let message = Message::new([round.as_bytes(), b" \x00\xFF"].concat())
        .routing_key("sample.grpc")
        .key("a key")
        .header("region", "eu")
        .message_id(format!("{round}-grpc"))
        .priority(3);

    shop.publisher(Default::default()).publish(TOPIC, message).await?;
    Ok(())
}

async fn publish_amqp(endpoint: &Endpoint, round: &str) -> Result<()> {
    let mut connection = endpoint.connect_amqp().await?;
    let method =
        BasicPublish { exchange: TOPIC.as_bytes(), routing_key: b"sample.amqp", ..Default::default() };

    connection.call(CHANNEL, TxSelect {}).await?;
    connection.publish(CHANNEL, method, PROPERTIES, &round.to_owned().into());
    Ok(connection.call(CHANNEL, TxCommit {}).await?)
}

/// AMQP 0-9-1 cannot express the body, the footer or the types of these properties. So only the skeleton preserves them.
async fn publish_amqp10(endpoint: &Endpoint, round: &str) -> Result<()> {
    let mut annotations = Builder::default();
    let mut application_properties = Builder::default();
    let mut body = Builder::default();
    let mut footer = Builder::default();

    let mut message = quorate_amqp10::client::Message {
        annotations: annotations.insert(Value::symbol("x-opt-origin"), "frozen").map(),
        application_properties: application_properties.insert(Value::string("size"), Value::Ulong(7)).map(),
        body: Body::Value(body.push(round).push(Value::Uuid(&[7; 16])).list()),
        ..quorate_amqp10::client::Message::new(&[])
    };
    message.header.priority = Some(6);
    message.properties.message_id = Value::Ulong(17);
    message.properties.group_id = Value::string("a group");

    let mut encoded = BytesMut::from(message.encode());
    Section::Footer.write(footer.insert(Value::symbol("x-opt-digest"), "1234").map(), &mut encoded);

    let mut connection = endpoint.connect_amqp10().await?;
    let sender = connection.attach_sender(Some(&format!("/exchanges/{TOPIC}/sample.amqp10"))).await?;
    connection.send(sender, encoded.freeze());
    amqp10::expect_accepted(&mut connection, 1).await
}

async fn publish_mqtt(endpoint: &Endpoint, round: &str) -> Result<()> {
    let properties = [
        Property::ContentType("text/plain"),
        Property::ResponseTopic("answers/1"),
        Property::CorrelationData(b"\x01\x02"),
        Property::User(("room", "hall")),
    ];
    let message = Publish {
        retain: true,
        properties: properties.into_iter().collect(),
        ..Publish::new(format!("sample/mqtt/{round}"), round.to_owned(), Qos::AtLeastOnce)
    };

    let mut connection = endpoint.connect_mqtt(Default::default()).await?;
    let code = mqtt::publish(&mut connection, message).await?;
    ensure!(!code.is_error(), "{code}");
    Ok(connection.disconnect().await?)
}

async fn publish_http(node: &Node, round: &str) -> Result<()> {
    let client = HttpClient::new(node.ports.dashboard, "admin", ADMIN_PASSWORD)
        .with_header("Content-Type", "application/json")
        .with_header("Quorate-Correlation-Id", "request-1")
        .with_header("Quorate-Header-Tenant", "acme");
    let path = format!("/v1/vhosts/{SHOP}/topics/{TOPIC}/messages?routing_key=sample.http");

    client.send("POST", &path, format!("[\"{round}\"]").as_bytes()).await?.json().map(drop)
}
