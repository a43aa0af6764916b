//! Tests MQTT connections with real nodes: relays, gRPC clients on the other side, and the ways in which a node closes them.

use crate::access::{CLERK_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::mqtt::{Connection, connect, next_message, publish};
use crate::harness::{Cluster, Run, WAIT_TIMEOUT, repeat_if_too_slow, wait_until};
use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use quorate_amqp as amqp;
use quorate_amqp::codec::method::{BasicPublish, TxCommit, TxSelect};
use quorate_client::{ConfigureMode, ConsumerOptions, Message, PublisherOptions, v1};
use quorate_mqtt::client::{ClientError, ConnectOptions, Event};
use quorate_mqtt::codec::{Disconnect, Packet, Properties, Property, Publish, Qos, ReasonCode, Will};
use quorate_types::mqtt::TOPIC;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_replica_relay_mqtt_connections_with_their_user() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let mut cluster = start_with_auth(5, no_extra_arguments).await?;
    cluster.create_clerk(&[(&["publish", "consume", "configure"], "#")]).await?;
    let own_topics = "^{client_id}\\.|^status$".to_owned();
    let permission = v1::TopicPermission {
        vhost: "/".to_owned(),
        topic: TOPIC.to_owned(),
        write: own_topics,
        read: ".*".to_owned(),
    };
    cluster.client(0)?.set_topic_permission("clerk", permission).await?;
    cluster.wait_converged().await?;

    let clerk = ConnectOptions { user: Some("clerk"), password: Some(CLERK_PASSWORD), ..Default::default() };
    let mut watcher = connect(&cluster, 3, clerk.clone()).await?;
    watcher.subscribe("#", Qos::ExactlyOnce).await?;

    let will = Some(Will { topic: "status".to_owned(), payload: "offline".into(), ..Default::default() });
    let mut sensor = connect(&cluster, 4, ConnectOptions { client_id: "hall", will, ..clerk }).await?;
    ensure!(
        publish(&mut sensor, Publish::new("roof/lamp", "on", Qos::AtLeastOnce)).await?
            == ReasonCode::NOT_AUTHORIZED
    );
    ensure!(
        publish(&mut sensor, Publish::new("hall/lamp", "on", Qos::AtLeastOnce)).await? == ReasonCode::SUCCESS
    );
    ensure!(next_message(&mut watcher).await?.topic == "hall/lamp");

    cluster.nodes[4].kill().await?;
    ensure!(next_message(&mut watcher).await?.payload == "offline");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_of_16_mib_passes_between_mqtt_and_grpc() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let payload: Bytes = (0..=250).cycle().take(16 << 20).collect();
    let grpc = cluster.client(0)?;

    let mut device = connect(&cluster, 0, ConnectOptions::default()).await?;
    device.subscribe("firmware/+", Qos::ExactlyOnce).await?;
    grpc.create_queue("photos", Default::default(), &[(TOPIC, "photos.*")]).await?;

    let firmware = Message::new(payload.clone()).routing_key("firmware.hall").header("version", "2");
    grpc.publisher(PublisherOptions::default()).publish(TOPIC, firmware).await?;
    let received = next_message(&mut device).await?;
    ensure!(
        received.topic == "firmware/hall" && received.qos == Qos::AtLeastOnce && received.payload == payload
    );
    ensure!(received.properties.iter().eq([Property::User(("version", "2"))]));

    let properties = Properties::default().with(Property::User(("camera", "door")));
    publish(
        &mut device,
        Publish { properties, ..Publish::new("photos/hall", payload.clone(), Qos::AtLeastOnce) },
    )
    .await?;

    let mut consumer = grpc.consume("photos", ConsumerOptions::default()).await?;
    let message =
        timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??.message.clone();
    ensure!(message.routing_key == "photos.hall" && message.payload == payload);
    ensure!(message.headers == [("camera".to_owned(), Bytes::from("door"))], "{:?}", message.headers);
    consumer.close().await;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_behind_a_message_removes_the_will_before_the_next_connection() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut watcher = connect(&cluster, 0, ConnectOptions::default()).await?;
    watcher.subscribe("#", Qos::AtLeastOnce).await?;

    for _ in 0..20 {
        let will = Some(Will { topic: "status".to_owned(), ..Default::default() });
        let mut sensor =
            connect(&cluster, 0, ConnectOptions { client_id: "hall", will, ..Default::default() }).await?;
        sensor.publish(Publish::new("reading", "21", Qos::AtMostOnce));
        sensor.send(&Packet::Disconnect(Disconnect::default()));
        sensor.flush().await?;
    }

    for _ in 0..20 {
        ensure!(next_message(&mut watcher).await?.topic == "reading");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_on_a_slow_node_precedes_the_next_connection_to_another_node() -> Result<()> {
    repeat_if_too_slow(reconnect_while_the_former_node_is_paused).await
}

async fn reconnect_while_the_former_node_is_paused() -> Result<Run> {
    // The longest time that a new connection waits for the former one.
    const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);
    // Long enough for a connection that does not wait to overtake the former one.
    const PAUSE: Duration = Duration::from_millis(300);

    let cluster = Cluster::start(3).await?;
    let leader = cluster.leader().await?;
    let slow = cluster.followers().await?[0];
    let mut watcher = connect(&cluster, leader, ConnectOptions::default()).await?;
    watcher.subscribe("#", Qos::AtLeastOnce).await?;

    let will = Some(Will { topic: "status".to_owned(), ..Default::default() });
    let options = ConnectOptions { client_id: "hall", will, ..Default::default() };
    let mut former = connect(&cluster, slow, options.clone()).await?;

    cluster.nodes[slow].pause().await?;
    former.publish(Publish::new("first", "21", Qos::AtMostOnce));
    former.send(&Packet::Disconnect(Disconnect::default()));
    former.flush().await?;

    let started_at = Instant::now();
    let mut sensor = {
        let mut connecting = Box::pin(connect(&cluster, leader, options));
        let during_pause = timeout(PAUSE, &mut connecting).await;
        cluster.nodes[slow].resume()?;

        match during_pause {
            Ok(connected) => connected?,
            Err(_) => connecting.await?,
        }
    };

    // A busy host can delay the slow node so much that the new connection is right to go ahead.
    let is_suspended = cluster.nodes.iter().any(|node| node.log().contains("consumers are suspended"));
    if is_suspended || started_at.elapsed() >= FLUSH_WAIT_MAX {
        return cluster.finish().await.map(|()| Run::TooSlow);
    }

    publish(&mut sensor, Publish::new("second", "22", Qos::AtLeastOnce)).await?;
    let topics = [next_message(&mut watcher).await?.topic, next_message(&mut watcher).await?.topic];
    ensure!(topics == ["first", "second"], "the former connection was overtaken: {topics:?}");

    cluster.finish().await.map(|()| Run::Checked)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_message_of_a_session_is_dead_lettered_and_redriven_with_its_topic_name() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let admin = cluster.client(0)?;
    admin.create_topic("dead", Default::default()).await?;
    admin.create_queue("parked", Default::default(), &[("dead", "#")]).await?;

    let policy = v1::Policy {
        name: "sessions".to_owned(),
        pattern: "^mqtt-subscription-".to_owned(),
        definition: r#"{"dead-letter-exchange": "dead", "dead-letter-routing-key": "expired"}"#.to_owned(),
        ..Default::default()
    };
    admin.put_policy(policy, ConfigureMode::AllowDeletion).await?;

    let lasting =
        ConnectOptions { client_id: "lamp", clean_start: false, session_expiry_s: 600, ..Default::default() };
    let mut lamp = connect(&cluster, 0, lasting.clone()).await?;
    lamp.subscribe("lamp/+", Qos::AtLeastOnce).await?;
    drop(lamp);
    wait_until("the lamp to be absent, and its session to have the policy", async || {
        let described = admin.describe_queue("mqtt-subscription-lampqos1").await?;
        ensure!(described.consumers.is_empty());
        ensure!(described.policies == ["sessions"]);
        Ok(())
    })
    .await?;

    let mut switch = connect(&cluster, 0, ConnectOptions::default()).await?;
    let properties = Properties::default().with(Property::MessageExpiry(1));
    publish(&mut switch, Publish { properties, ..Publish::new("lamp/power", "on", Qos::AtLeastOnce) })
        .await?;
    wait_until("the dead letter to be redriven", async || {
        ensure!(admin.redrive_to_origin("parked", &[]).await?.messages == 1);
        Ok(())
    })
    .await?;

    let mut lamp = connect(&cluster, 0, lasting).await?;
    let message = next_message(&mut lamp).await?;
    ensure!(message.topic == "lamp/power" && message.payload == "on" && !message.retain, "{message:?}");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_clients_than_a_node_sets_up_at_a_time_can_connect_at_once() -> Result<()> {
    let cluster = Cluster::start(1).await?;

    let _clients = try_join_all((0..400).map(|_| connect(&cluster, 0, ConnectOptions::default()))).await?;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqtt_client_learns_why_the_node_closes_its_connection() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    let admin = cluster.client(0)?;
    let mut closed = connect(&cluster, 0, ConnectOptions { client_id: "hall", ..Default::default() }).await?;
    let mut drained = connect(&cluster, 0, ConnectOptions::default()).await?;

    let request = v1::ListConnectionsRequest { contains: "hall".to_owned(), ..Default::default() };
    let listed =
        admin.list_connections(request).await?.connections.pop().context("the client is not listed")?;
    ensure!(listed.protocol == "mqtt" && listed.name == "hall" && listed.virtual_host == "/", "{listed:?}");

    admin.close_connection(&listed.id, "maintenance").await?;
    ensure!(closing_code(&mut closed).await? == ReasonCode::ADMINISTRATIVE_ACTION);

    cluster.nodes[0].terminate(WAIT_TIMEOUT).await?;
    ensure!(closing_code(&mut drained).await? == ReasonCode::SERVER_SHUTTING_DOWN);

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_expires_while_it_waits_for_the_receive_maximum_in_an_idle_cluster() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut lamp =
        connect(&cluster, 0, ConnectOptions { receive_max: Some(1), ..Default::default() }).await?;
    lamp.subscribe("#", Qos::AtLeastOnce).await?;

    let mut switch = connect(&cluster, 0, ConnectOptions::default()).await?;
    for (topic, expiry_secs) in [("first", 600), ("short", 1), ("long", 600)] {
        let properties = Properties::default().with(Property::MessageExpiry(expiry_secs));
        publish(&mut switch, Publish { properties, ..Publish::new(topic, "on", Qos::AtLeastOnce) }).await?;
    }

    let Event::Message(first) = timeout(WAIT_TIMEOUT, lamp.next_event()).await?? else { bail!("no message") };
    ensure!(first.topic == "first");
    // Well beyond the expiry, because a node's log time lags by the duration of the last commit.
    ensure!(timeout(Duration::from_secs(3), lamp.next_event()).await.is_err());
    lamp.ack(&first);

    let next = next_message(&mut lamp).await?;
    let has_aged = next.properties.iter().any(|property| matches!(property, Property::MessageExpiry(..600)));
    ensure!(next.topic == "long" && has_aged, "{next:?}");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipt_of_a_message_with_qos_2_is_shown_as_an_ack() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut lamp = connect(&cluster, 0, ConnectOptions { client_id: "lamp", ..Default::default() }).await?;
    lamp.subscribe("#", Qos::ExactlyOnce).await?;

    let mut switch = connect(&cluster, 0, ConnectOptions::default()).await?;
    switch.publish(Publish::new("power", "on", Qos::ExactlyOnce));
    switch.flush().await?;
    next_message(&mut lamp).await?;
    ensure!(matches!(timeout(WAIT_TIMEOUT, lamp.next_event()).await??, Event::Released { .. }));

    let queue = "mqtt-subscription-lampqos1".to_owned();
    let request = v1::ListConnectionsRequest { queue, ..Default::default() };
    let listed = cluster.client(0)?.list_connections(request).await?.connections;
    let mut consumers = listed.iter().flat_map(|connection| &connection.consumers);
    ensure!(consumers.any(|consumer| consumer.last_ack_ms.is_some()), "{listed:?}");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn amqp_message_with_any_delivery_mode_waits_for_the_ack_of_a_sleeping_device() -> Result<()> {
    const DELIVERY_MODES: [Option<u8>; 3] = [None, Some(1), Some(2)];
    let cluster = Cluster::start(1).await?;
    let lamp =
        ConnectOptions { client_id: "lamp", clean_start: false, session_expiry_s: 600, ..Default::default() };
    connect(&cluster, 0, lamp.clone()).await?.subscribe("lamp/#", Qos::AtLeastOnce).await?;

    let socket = TcpStream::connect(cluster.nodes[0].amqp_address()).await?;
    let mut publisher = amqp::client::Client::connect(socket, Default::default()).await?;
    publisher.open_channel(1).await?;
    publisher.call(1, TxSelect {}).await?;

    let method = BasicPublish { exchange: TOPIC.as_bytes(), routing_key: b"lamp.set", ..Default::default() };
    for delivery_mode in DELIVERY_MODES {
        let mut properties = BytesMut::new();
        amqp::codec::Properties { delivery_mode, ..Default::default() }.encode(&mut properties);
        publisher.publish(1, method, &properties, &format!("{delivery_mode:?}").into());
    }
    publisher.call(1, TxCommit {}).await?;

    // The device acks nothing, so its second connection receives the messages again.
    for _ in 0..2 {
        let mut device = connect(&cluster, 0, lamp.clone()).await?;

        for delivery_mode in DELIVERY_MODES {
            let event = timeout(WAIT_TIMEOUT, device.next_event()).await??;
            let expected = format!("{delivery_mode:?}");
            ensure!(matches!(&event, Event::Message(message) if message.payload == expected), "{event:?}");
        }
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_connection_to_a_stalled_node_does_not_discard_the_session() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    cluster.wait_converged().await?;
    let lamp = ConnectOptions { client_id: "lamp", session_expiry_s: 600, ..Default::default() };

    // The kernel accepts the connection, but the device gives up and continues on another node.
    cluster.nodes[2].pause().await?;
    ensure!(timeout(Duration::from_millis(300), connect(&cluster, 2, lamp.clone())).await.is_err());
    let mut device = wait_until("another node", async || connect(&cluster, 0, lamp.clone()).await).await?;
    device.subscribe("lamp/set", Qos::AtLeastOnce).await?;

    // The node accepts this connection after the abandoned one.
    cluster.nodes[2].resume()?;
    let mut switch = wait_until("the node", async || connect(&cluster, 2, Default::default()).await).await?;
    cluster.wait_converged().await?;

    publish(&mut switch, Publish::new("lamp/set", "on", Qos::AtLeastOnce)).await?;
    ensure!(next_message(&mut device).await?.payload == "on");
    cluster.finish().await
}

async fn closing_code(client: &mut Connection) -> Result<ReasonCode> {
    match timeout(WAIT_TIMEOUT, client.next_event()).await? {
        Err(ClientError::Disconnected(code)) => Ok(code),
        other => bail!("{other:?}"),
    }
}
