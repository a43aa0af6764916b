//! Another tenant, with a marker in each of its names and in each part of its messages.

use crate::access::CLERK_PASSWORD;
use crate::harness::{Cluster, amqp, mqtt, wait_until};
use anyhow::{Result, ensure};
use quorate_amqp::codec::method::BasicPublish;
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_client::{Client, Message, Settings, v1};
use quorate_mqtt::codec::{Publish, Qos, Will};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// Begins each name, setting and binding key.
pub(super) const NAME: &str = "xname";
/// Is in each routing key, key, ID, header and payload.
pub(super) const PART: &str = "xpart";

pub(super) const HOST: &str = "xname-host";
pub(super) const TOPIC: &str = "xname-topic";
pub(super) const QUEUE: &str = "xname-queue";
pub(super) const DEVICE: &str = "xname-device";
pub(super) const MESSAGE_ID: &str = "xpart-id";
/// A shovel whose owner may not publish the routing keys of its messages.
pub(super) const BLOCKED_LINK: &str = "xname-blocked";

const USER: &str = "xname-user";

/// Its clients stay connected to the last node until it is dropped.
pub(super) struct Neighbour {
    _application: amqp::Connection,
    _device: mqtt::Connection,
}

impl Neighbour {
    pub(super) async fn new(cluster: &Cluster) -> Result<Self> {
        let node = cluster.nodes.len() - 1;
        let admin = cluster.client_of(node)?.vhost(HOST);
        let file = definitions().to_string().into();
        admin.import_definitions(v1::ImportDefinitionsRequest { file, ..Default::default() }).await?;

        // This dead letter has no route, so the status names its queue.
        let stalled =
            Settings::new().message_ttl(Duration::from_millis(1)).dead_letter_exchange("xname-nowhere");
        admin.create_queue("xname-stalled", stalled, &[(TOPIC, "xname-key.#")]).await?;
        create_links(cluster, &admin, node).await?;

        let message = Message::new("xpart-payload")
            .routing_key("xname-key.xpart-grpc")
            .key("xpart-key")
            .message_id(MESSAGE_ID)
            .header("xpart-header", "xpart-value");
        admin.publisher(Default::default()).publish(TOPIC, message).await?;

        let neighbour = Self {
            _application: publish_over_amqp(cluster, node).await?,
            _device: connect_device(cluster, node).await?,
        };
        wait_for_problems(&admin).await?;
        Ok(neighbour)
    }
}

fn definitions() -> Json {
    let exchange = |name| json!({ "vhost": HOST, "name": name, "type": "topic", "durable": true });
    let queue =
        |name| json!({ "vhost": HOST, "name": name, "durable": true, "arguments": { "xname-note": NAME } });
    let binding = |queue| json!({ "vhost": HOST, "source": TOPIC, "destination": queue, "destination_type": "queue", "routing_key": "xname-key.#" });

    json!({
        "vhosts": [{ "name": HOST, "description": "xname-description" }],
        "users": [{ "name": USER, "password": CLERK_PASSWORD, "tags": "policymaker" }],
        "permissions": [{ "user": USER, "vhost": HOST, "configure": ".*", "write": ".*", "read": ".*" }],
        "policies": [{ "vhost": HOST, "name": "xname-policy", "pattern": "^xname-queue", "definition": { "max-length": 99 } }],
        "exchanges": [exchange(TOPIC), exchange("xname-nowhere"), exchange("xname-closed")],
        "queues": [queue(QUEUE), queue("xname-source"), queue("xname-idle")],
        "bindings": [binding(QUEUE), binding("xname-source")],
    })
}

async fn create_links(cluster: &Cluster, admin: &Client, node: usize) -> Result<()> {
    let credentials = Some(quorate_client::Credentials::password(USER, CLERK_PASSWORD)?);
    let options = quorate_client::ClientOptions { credentials, ..cluster.options.clone() };
    let owner = Client::new(&[cluster.nodes[node].address()], options)?.vhost(HOST);
    let uri = format!("amqp:///{HOST}");

    let paused = json!({ "src-uri": uri, "src-exchange": TOPIC, "src-exchange-key": "#", "dest-uri": uri, "dest-queue": QUEUE });
    owner.put_link(&v1::LinkKey::new("shovel", "xname-paused"), &paused.to_string(), Some(true)).await?;

    let blocked = json!({ "src-uri": uri, "src-queue": "xname-source", "dest-uri": uri, "dest-exchange": "xname-closed" });
    owner.put_link(&v1::LinkKey::new("shovel", BLOCKED_LINK), &blocked.to_string(), None).await?;

    let restriction =
        json!({ "user": USER, "vhost": HOST, "exchange": "xname-closed", "write": "^$", "read": ".*" });
    let file = json!({ "topic_permissions": [restriction] }).to_string().into();
    admin.import_definitions(v1::ImportDefinitionsRequest { file, ..Default::default() }).await?;
    cluster.wait_converged().await.map(drop)
}

/// Publishes with a routing key that has a binding, and with keys that have none.
async fn publish_over_amqp(cluster: &Cluster, node: usize) -> Result<amqp::Connection> {
    let options = quorate_amqp::client::ConnectOptions {
        user: USER,
        password: CLERK_PASSWORD,
        virtual_host: HOST,
        name: Some("xname-application"),
        heartbeat_s: 0,
    };
    let mut connection = amqp::connect(cluster, node, options).await?;
    connection.consume(amqp::CHANNEL, "xname-idle").await?;

    let mut headers = TableBuilder::default();
    headers.push("xpart-header", Value::String(b"xpart-value"));
    let mut properties = bytes::BytesMut::new();
    Properties { headers: Some(headers.table()), ..Default::default() }.encode(&mut properties);

    for (exchange, key) in
        [(TOPIC, "xname-key.xpart-amqp"), ("", "xpart-no-queue"), (TOPIC, "xpart-unrouted")]
    {
        let method =
            BasicPublish { exchange: exchange.as_bytes(), routing_key: key.as_bytes(), ..Default::default() };
        connection.publish(amqp::CHANNEL, method, &properties, &"xpart-payload".into());
    }
    connection.flush().await?;
    Ok(connection)
}

async fn connect_device(cluster: &Cluster, node: usize) -> Result<mqtt::Connection> {
    let user = format!("{HOST}:{USER}");
    let options = quorate_mqtt::client::ConnectOptions {
        client_id: DEVICE,
        session_expiry_s: u32::MAX,
        user: Some(&user),
        password: Some(CLERK_PASSWORD),
        will: Some(Will {
            topic: "xpart-will".to_owned(),
            payload: "xpart-payload".into(),
            ..Will::default()
        }),
        ..Default::default()
    };
    let mut device = mqtt::connect(cluster, node, options).await?;

    device.subscribe("xname-filter/#", Qos::AtLeastOnce).await?;
    let retained = Publish { retain: true, ..Publish::new("xpart-state", "xpart-payload", Qos::AtLeastOnce) };
    mqtt::publish(&mut device, retained).await?;
    Ok(device)
}

/// Waits until the problems exist whose texts quote a name or a routing key.
async fn wait_for_problems(admin: &Client) -> Result<()> {
    wait_until("the problems of the neighbour", async || {
        let problems = admin.status().await?.problems;
        for code in ["LINK_BACKLOG", "DEAD_LETTERS_WAITING"] {
            ensure!(problems.iter().any(|problem| problem.code == code), "no {code}: {problems:?}");
        }

        let link = admin.describe_link(&v1::LinkKey::new("shovel", BLOCKED_LINK)).await?;
        ensure!(format!("{link:?}").contains(PART), "{link:?}");
        Ok(())
    })
    .await
}
