//! Tests an MQTT session with real nodes.

use crate::harness::Cluster;
use crate::harness::mqtt::{connect, next_message, publish};
use anyhow::Result;
use quorate_mqtt::client::ConnectOptions;
use quorate_mqtt::codec::{Publish, Qos, ReasonCode};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqtt_session_keeps_its_messages_when_the_leader_dies() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let leader = cluster.leader().await?;
    let followers = cluster.followers().await?;

    let lasting =
        ConnectOptions { client_id: "lamp", clean_start: false, session_expiry_s: 600, ..Default::default() };
    let mut lamp = connect(&cluster, leader, lasting.clone()).await?;
    lamp.subscribe("lamp/+", Qos::AtLeastOnce).await?;

    let mut switch = connect(&cluster, followers[0], ConnectOptions::default()).await?;
    let before = publish(&mut switch, Publish::new("lamp/power", "on", Qos::AtLeastOnce)).await?;
    cluster.nodes[leader].kill().await?;
    let after = publish(&mut switch, Publish::new("lamp/power", "off", Qos::AtLeastOnce)).await?;
    assert_eq!([before, after], [ReasonCode::SUCCESS; 2]);

    let mut lamp = connect(&cluster, followers[1], lasting).await?;
    assert_eq!(next_message(&mut lamp).await?.payload, "on");
    assert_eq!(next_message(&mut lamp).await?.payload, "off");
    cluster.finish().await
}
