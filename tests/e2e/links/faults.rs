//! Tests the options of shovels, and the faults that users have reported for the shovels of other brokers.

use super::{
    ALLOW_LOOPBACK, Application, CHANNEL, key, put, start_cluster, wait_for_block, wait_for_length,
    wait_for_link,
};
use crate::access::{ADMIN_PASSWORD, CLERK_PASSWORD, start_with_auth};
use crate::harness::{Authority, Cluster, WAIT_TIMEOUT, free_block, wait_until};
use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use quorate_amqp::client::{ConnectOptions, Event};
use quorate_amqp::codec::method::{BasicAck, BasicPublish, BasicReject, LinkSelect, QueueDelete, TxCommit};
use quorate_amqp::codec::{Properties, Value};
use quorate_client::v1::{LinkAction, LinkState};
use quorate_client::{BackupReader, BackupSource, BackupWriter, ConsumerOptions, Message, PublisherOptions};
use serde_json::json;
use std::collections::BTreeMap;
use tokio::net::TcpListener;
use tokio::time::timeout;

const ADMIN: ConnectOptions<'static> =
    ConnectOptions { user: "admin", password: ADMIN_PASSWORD, virtual_host: "/", heartbeat_s: 0, name: None };

/// The URI of a node's own AMQP port, which makes an end remote.
fn remote(cluster: &Cluster) -> String {
    format!("amqp://{}", cluster.nodes[0].amqp_address())
}

async fn start() -> Result<(Cluster, Application)> {
    let cluster = start_cluster(1).await?;
    let application = Application::connect(&cluster, ConnectOptions::default()).await?;
    Ok((cluster, application))
}

/// Waits until the virtual host has no link that still runs, and only these queues.
async fn wait_for_end(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    let client = cluster.client(0)?;

    wait_until("the links and their queues to be deleted", async || {
        let links = client.links().await?.links;
        ensure!(links.iter().all(|link| link.state() == LinkState::Finished), "{links:?}");

        let names = Vec::from_iter(client.queues().await?.iter().map(|queue| queue.name().to_owned()));
        ensure!(names == expected, "{names:?}");
        Ok(())
    })
    .await
}

/// Waits until the node has noticed that the consumers of a queue have left, and has requeued their messages.
async fn wait_for_requeue(cluster: &Cluster, queue: &str) -> Result<()> {
    let client = cluster.client(0)?;

    wait_until(&format!("the consumers of {queue} to leave"), async || {
        let described = client.describe_queue(queue).await?;
        ensure!(described.stats().consumers == 0 && described.counters().leased == 0);
        Ok(())
    })
    .await
}

/// rabbitmq-server#16993, and the loss through a delivery limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_or_full_destination_blocks_a_link_and_costs_no_message() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;

    for (name, uri) in [("local", "amqp://".to_owned()), ("remote", remote(&cluster))] {
        let to = format!("{name}-to");
        application.declare(name, json!({ "x-queue-type": "quorum", "x-delivery-limit": 1 })).await?;
        application.publish("", name, 0..20).await?;

        let definition = json!({ "src-queue": name, "dest-uri": uri, "dest-queue": to, "dest-predeclared": true, "reconnect-delay": 1 });
        put(&client, name, definition).await?;
        wait_for_block(&client, name, "UNROUTABLE").await?;

        application.declare(&to, json!({ "x-max-length": 7, "x-overflow": "reject-publish" })).await?;
        assert_eq!(wait_for_block(&client, name, "BACKLOG_FULL").await?.moved, 7);

        Application::connect(&cluster, ConnectOptions::default()).await?.expect(&to, 0..20).await?;
        wait_for_link(&client, name, |link| link.state() == LinkState::Running && link.moved == 20).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_and_statistics_say_that_the_link_of_a_queue_has_stopped() -> Result<()> {
    let cluster = start_cluster(3).await?;
    let client = cluster.client(0)?;
    Application::connect(&cluster, ConnectOptions::default()).await?.declare("from", json!({})).await?;

    let definition = json!({ "src-queue": "from", "dest-uri": "amqp://127.0.0.1:1", "dest-queue": "to" });
    put(&client, "away", definition).await?;
    wait_for_block(&client, "away", "destination").await?;

    for node in 0..3 {
        let client = cluster.client(node)?;

        wait_until("the node to report the blocked link", async || {
            let listed = client.queues().await?.into_iter().find(|queue| queue.name() == "from");
            for queue in [listed, Some(client.describe_queue("from").await?)] {
                ensure!(
                    queue
                        .and_then(|queue| queue.stats().health)
                        .is_some_and(|health| health.has_blocked_link)
                );
            }
            Ok(())
        })
        .await?;
    }

    client.control_link(&key("away"), LinkAction::Pause).await?;
    wait_for_link(&client, "away", |link| link.state() == LinkState::Paused).await?;

    wait_until("the statistics to report the paused link", async || {
        let groups = client.stats(10).await?.into_iter().flat_map(|node| node.groups);
        let reported = groups.flat_map(|group| group.queues).find(|queue| queue.name == "from");
        ensure!(reported.and_then(|queue| queue.health).is_some_and(|health| health.has_paused_link));
        Ok(())
    })
    .await?;

    cluster.finish().await
}

/// `quorate migrate` creates such a link if `--amqp-url` names the destination.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_from_a_queue_to_itself_is_blocked_and_moves_nothing() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;
    application.declare("orders", json!({})).await?;
    application.publish("", "orders", 0..3).await?;

    for (name, uri) in [("local", "amqp://".to_owned()), ("remote", remote(&cluster))] {
        put(&client, name, json!({ "src-uri": uri, "src-queue": "orders", "dest-queue": "orders" })).await?;
        wait_for_block(&client, name, "the destination queue itself").await?;
    }

    assert_eq!(cluster.counters("orders").await?.routed, 3);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_from_a_stream_is_refused_or_blocked_with_that_reason() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;
    let shovel = json!({ "src-queue": "audit", "src-predeclared": true, "dest-queue": "to" });
    put(&client, "early", shovel.clone()).await?;
    application.declare("audit", json!({ "x-queue-type": "stream" })).await?;
    wait_for_block(&client, "early", "is a stream").await?;

    let refusal = put(&client, "late", shovel).await.err().map(|error| error.to_string()).unwrap_or_default();
    ensure!(refusal.contains("a stream cannot be the source"), "{refusal}");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_do_not_flood_the_other_queues_of_an_exchange() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;

    application.declare("from", json!({})).await?;
    application.declare("full", json!({ "x-max-length": 3, "x-overflow": "reject-publish" })).await?;
    application.declare("ring", json!({ "x-max-length": 1 })).await?;
    application.publish("", "from", 0..4).await?;

    put(
        &client,
        "fan-out",
        json!({ "src-queue": "from", "dest-uri": remote(&cluster), "dest-exchange": "amq.fanout" }),
    )
    .await?;
    wait_for_link(&client, "fan-out", |link| link.discarded == 4).await?;

    for queue in ["full", "ring"] {
        application.0.bind_queue(CHANNEL, queue, "amq.fanout", "").await?;
    }
    application.publish("", "from", 0..10).await?;
    wait_for_block(&client, "fan-out", "BACKLOG_FULL").await?;
    assert_eq!(cluster.counters("ring").await?.routed, 3);

    cluster.finish().await
}

/// rabbitmq-server#14636 and lavinmq#734.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_deletes_itself_after_exactly_its_count() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;
    application.declare("from", json!({})).await?;
    application.publish("", "from", 0..3_000).await?;

    for uri in ["amqp://".to_owned(), remote(&cluster)] {
        put(
            &client,
            "part",
            json!({ "src-uri": uri, "src-queue": "from", "dest-queue": "to", "src-delete-after": 1_234 }),
        )
        .await?;
        wait_for_end(&cluster, &["from", "to"]).await?;
        wait_for_requeue(&cluster, "from").await?;

        // The messages return to their source, and the link must still end.
        put(&client, "loop", json!({ "src-uri": uri, "src-queue": "from", "dest-queue": "from", "src-delete-after": "queue-length" })).await?;
        wait_for_end(&cluster, &["from", "to"]).await?;
        wait_for_requeue(&cluster, "from").await?;
    }

    assert_eq!(cluster.counters("to").await?.routed, 2_468);
    assert_eq!(cluster.counters("from").await?.routed, 3_000 + 1_766 + 532);
    application.expect("to", 0..2_468).await?;
    application.expect("from", 2_468..3_000).await?;

    cluster.finish().await
}

/// rabbitmq-server#3260.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_from_an_exchange_runs_once_and_keeps_messages_during_a_pause() -> Result<()> {
    let (mut cluster, mut application) = start().await?;
    let client = cluster.client(0)?;

    let definition = json!({ "src-exchange": "amq.topic", "src-exchange-key": "a.*", "dest-queue": "to", "dest-uri": remote(&cluster) });
    put(&client, "tap", definition).await?;
    wait_for_link(&client, "tap", |link| link.state() == LinkState::Running).await?;

    client.control_link(&key("tap"), LinkAction::Pause).await?;
    wait_for_link(&client, "tap", |link| link.state() == LinkState::Paused).await?;
    application.publish("amq.topic", "a.b", 0..100).await?;
    assert_eq!(cluster.counters("to").await?.routed, 0);

    cluster.nodes[0].kill().await?;
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    for action in [LinkAction::Resume, LinkAction::Restart, LinkAction::Restart] {
        client.control_link(&key("tap"), action).await?;
    }

    wait_for_link(&client, "tap", |link| link.state() == LinkState::Running).await?;
    wait_for_length(&cluster, "to", 100).await?;
    ensure!(client.queues().await?.iter().all(|queue| queue.stats().consumers <= 1));
    client.delete_link(&key("tap")).await?;
    wait_for_end(&cluster, &["to"]).await?;
    assert_eq!(cluster.counters("to").await?.routed, 100);

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_on_demand_waits_for_a_consumer_and_keeps_the_address() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;

    application.declare("from", json!({})).await?;
    application.declare("to", json!({ "x-dead-letter-exchange": "amq.direct" })).await?;
    application.declare("dead", json!({})).await?;
    application.0.bind_queue(CHANNEL, "from", "amq.topic", "#").await?;
    application.0.bind_queue(CHANNEL, "dead", "amq.direct", "order.new").await?;
    application.publish("amq.topic", "order.new", 0..200).await?;

    let definition = json!({
        "src-uri": remote(&cluster), "src-queue": "from", "src-on-demand": true, "src-prefetch-count": 10,
        "dest-queue": "to", "dest-keep-address": true,
    });
    put(&client, "lazy", definition).await?;
    assert_eq!(wait_for_link(&client, "lazy", |link| link.state() == LinkState::Waiting).await?.moved, 0);

    application.0.set_prefetch(CHANNEL, 1).await?;
    application.0.consume(CHANNEL, "to").await?;
    let first = application.next_delivery().await?;
    assert_eq!([first.message.exchange, first.message.routing_key], ["amq.topic", "order.new"]);
    let moved = wait_for_link(&client, "lazy", |link| link.state() == LinkState::Waiting && link.moved > 10)
        .await?
        .moved;
    ensure!(moved <= 21, "{moved}");

    application.0.send(CHANNEL, BasicReject { delivery_tag: first.tag, requeue: false });
    application.0.call(CHANNEL, TxCommit {}).await?;
    drop(application);
    wait_for_requeue(&cluster, "to").await?;

    let mut application = Application::connect(&cluster, ConnectOptions::default()).await?;
    let dead = application.expect("dead", 0..1).await?;
    let headers = Properties::decode(&dead.properties)?.headers.context("no headers")?;
    assert_eq!(headers.get("x-first-death-exchange"), Some(Value::String(b"amq.topic")));
    application.expect("to", 1..200).await?;

    cluster.finish().await
}

/// rabbitmq-server#2709.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_reaches_only_allowed_hosts_and_shows_no_password() -> Result<()> {
    let arguments = [ALLOW_LOOPBACK, "--log-filter=info,quorate_links=debug"];
    let cluster = start_with_auth(1, |_| Ok(arguments.map(str::to_owned).to_vec())).await?;
    let client = cluster.client(0)?;

    let forbidden =
        put(&client, "far", json!({ "src-uri": "amqp://u:open-sesame@192.0.2.1", "src-queue": "a" })).await;
    let refusal = format!("{:?}", forbidden.err().context("the host is allowed")?);
    ensure!(refusal.contains("links.allow") && client.links().await?.links.is_empty(), "{refusal}");

    // A server that never answers must not delay the other link.
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    put(
        &client,
        "silent",
        json!({ "src-uri": format!("amqp://{}", silent.local_addr()?), "src-queue": "a" }),
    )
    .await?;
    let uri = format!("amqp://admin:open-sesame@{}", cluster.nodes[0].amqp_address());
    put(&client, "wrong", json!({ "src-uri": uri, "src-queue": "a" })).await?;
    wait_for_block(&client, "wrong", "ACCESS_REFUSED").await?;

    let log = wait_until("the block to be logged", async || {
        let log = cluster.nodes[0].log();
        ensure!(log.contains("a link is blocked"));
        Ok(log)
    })
    .await?;
    let output = format!("{refusal} {:?} {log}", client.links().await?);
    ensure!(!output.contains("open-sesame"), "{output}");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_acts_with_the_current_permissions_of_its_owner() -> Result<()> {
    let cluster = start_with_auth(1, |_| Ok(Vec::new())).await?;
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[(&["administer", "configure", "publish", "consume"], "#")]).await?;
    let mut application = Application::connect(&cluster, ADMIN).await?;
    application.declare("from", json!({})).await?;

    let mut properties = BytesMut::new();
    Properties { user_id: Some(b"admin"), ..Properties::default() }.encode(&mut properties);
    application.0.publish(
        CHANNEL,
        BasicPublish { routing_key: b"from", ..Default::default() },
        &properties,
        &"0".into(),
    );
    application.0.call(CHANNEL, TxCommit {}).await?;

    put(&clerk, "own", json!({ "src-queue": "from", "dest-queue": "to", "reconnect-delay": 1 })).await?;
    wait_for_link(&admin, "own", |link| link.moved == 1).await?;
    assert_eq!(application.expect("to", 0..1).await?.properties, properties);
    application.0.call(CHANNEL, QueueDelete { queue: b"to", ..Default::default() }).await?;

    admin.put_role("clerk", Vec::new()).await?;
    wait_for_block(&admin, "own", "refused for user 'clerk'").await?;
    application.publish("", "from", 1..5).await?;
    wait_for_length(&cluster, "from", 4).await?;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_user_does_not_inherit_the_links_of_a_deleted_user_with_its_name() -> Result<()> {
    let cluster = start_with_auth(1, |_| Ok(Vec::new())).await?;
    let admin = cluster.client(0)?;
    let grants = [(&["administer", "configure", "publish", "consume"][..], "#")];
    let definition = json!({ "src-queue": "from", "dest-queue": "to" });
    put(&cluster.create_clerk(&grants).await?, "own", definition.clone()).await?;

    admin.delete_user("clerk").await?;
    cluster.create_clerk(&grants).await?;
    let link = wait_for_link(&admin, "own", |link| link.state() == LinkState::Blocked).await?;
    assert_eq!(link.owner, "clerk (deleted)");

    put(&admin, "own", definition).await?;
    wait_for_link(&admin, "own", |link| link.state() == LinkState::Running).await?;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_poses_as_a_link_escapes_no_limit() -> Result<()> {
    let cluster = start_with_auth(1, |_| Ok(Vec::new())).await?;
    cluster.create_clerk(&[(&["publish", "consume"], "#"), (&["configure"], "amq.link.#")]).await?;
    Application::connect(&cluster, ADMIN).await?.declare("jobs", json!({})).await?;

    let mut poser = pose_as_link(&cluster).await?;
    let refusal = poser.0.consume(CHANNEL, "jobs").await.err().context("the consumer was accepted")?;
    ensure!(refusal.to_string().contains("configure access"), "{refusal}");

    let mut poser = pose_as_link(&cluster).await?;
    poser.declare("amq.link.x", json!({ "x-max-length": 1_000 })).await?;
    let refusal = poser.publish("", "amq.link.x", 1..100).await.err().context("the queue has no limit")?;
    ensure!(refusal.to_string().contains("BACKLOG_FULL"), "{refusal}");

    cluster.finish().await
}

async fn pose_as_link(cluster: &Cluster) -> Result<Application> {
    let options = ConnectOptions { user: "clerk", password: CLERK_PASSWORD, ..ADMIN };
    let mut application = Application::connect(cluster, options).await?;

    application.0.call(CHANNEL, LinkSelect { id: &[7; 16], ..Default::default() }).await?;
    Ok(application)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_verifies_the_certificate_of_its_server() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let secrets = cluster.directory()?.join("secrets");
    let authority = Authority::new(cluster.directory()?, "ca")?;
    let identity = authority.issue("node", 2090)?;
    std::fs::create_dir_all(secrets.join("%2F"))?;
    std::fs::copy(&authority.ca, secrets.join("%2F/ca.pem"))?;

    let address = format!("127.0.0.1:{}", free_block(1)?);
    cluster.options = authority.client_options(None)?;
    cluster.nodes[0].arguments = vec![
        ALLOW_LOOPBACK.to_owned(),
        format!("--links-secrets-dir={}", secrets.display()),
        format!("--listen-amqps={address}"),
        format!("--tls-client-cert={}", identity.cert.display()),
        format!("--tls-client-key={}", identity.key.display()),
    ];
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;

    let client = cluster.client(0)?;
    let mut application = Application::connect(&cluster, ConnectOptions::default()).await?;
    application.declare("from", json!({})).await?;
    application.publish("", "from", 0..10).await?;
    let definition = |query: &str| json!({ "src-queue": "from", "dest-uri": format!("amqps://{address}?{query}"), "dest-queue": "to" });

    for (query, reason) in [
        ("verify=verify_none", "UnknownIssuer"),
        ("cacertfile=ca.pem&server_name_indication=other", "not valid for name"),
    ] {
        put(&client, "secure", definition(query)).await?;
        wait_for_block(&client, "secure", reason).await?;
    }

    put(&client, "secure", definition("cacertfile=ca.pem")).await?;
    wait_for_link(&client, "secure", |link| link.moved == 10).await?;
    application.expect("to", 0..10).await?;

    cluster.finish().await
}

/// A restored copy has the ID of its original, so the two compete as a former and a current leader would.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_link_is_paused_and_creates_no_duplicate_while_it_runs_twice() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;
    let uri = remote(&cluster);

    let definition = json!({ "src-uri": uri, "src-queue": "from", "src-prefetch-count": 50, "dest-uri": uri, "dest-queue": "to" });
    put(&client, "twice", definition).await?;
    wait_for_link(&client, "twice", |link| link.state() == LinkState::Running).await?;

    let mut writer = BackupWriter::begin(Vec::new(), "test", 0).await?;
    client.back_up("/", BackupSource::Majority, &mut writer, |_| ()).await?;
    let (_, backup) = writer.end().await?;
    let names = BTreeMap::from([("/".to_owned(), "copy".to_owned())]);
    client.restore(&mut BackupReader::begin(backup.as_slice()).await?, &names, |_| ()).await?;

    let copy = client.vhost("copy");
    wait_for_link(&copy, "twice", |link| link.state() == LinkState::Paused).await?;
    copy.control_link(&key("twice"), LinkAction::Resume).await?;
    wait_for_link(&copy, "twice", |link| link.state() != LinkState::Paused).await?;

    // A restart ends the backoff, so that link takes over while the other one has messages in flight.
    let mut published = 0;
    for client in [&client, &copy].repeat(3) {
        application.publish("", "from", published..published + 500).await?;
        published += 500;

        client.control_link(&key("twice"), LinkAction::Restart).await?;
        wait_for_length(&cluster, "from", 0).await?;
    }

    copy.control_link(&key("twice"), LinkAction::Pause).await?;
    assert_eq!(cluster.counters("to").await?.routed, published);
    application.expect("to", 0..published).await?;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_from_grpc_keeps_its_fields() -> Result<()> {
    let (cluster, mut application) = start().await?;
    let client = cluster.client(0)?;
    application.declare("from", json!({})).await?;
    application.0.bind_queue(CHANNEL, "from", "amq.topic", "#").await?;

    let mut message =
        Message::new("body").routing_key("a.b").key("7").header("CC", "boss").header("region", "eu");
    message.message_id = "id".to_owned();
    client.publisher(PublisherOptions::default()).publish("amq.topic", message.clone()).await?;

    let definition = json!({ "src-uri": remote(&cluster), "src-queue": "from", "dest-queue": "to", "dest-keep-address": true });
    put(&client, "native", definition).await?;
    wait_for_length(&cluster, "to", 1).await?;

    let mut consumer = client.consume("to", ConsumerOptions::default()).await?;
    assert_eq!(consumer.next().await.context("the consumer has ended")??.message, message);
    consumer.close().await;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_that_was_taken_over_cannot_commit() -> Result<()> {
    let (cluster, mut former) = start().await?;
    let mut current = Application::connect(&cluster, ConnectOptions::default()).await?;
    former.declare("from", json!({})).await?;
    former.publish("", "from", 0..1).await?;

    for connection in [&mut former, &mut current] {
        connection.0.call(CHANNEL, LinkSelect { id: &[7; 16], ..Default::default() }).await?;
        connection.0.consume(CHANNEL, "from").await?;
        assert_eq!(connection.next_delivery().await?.position, Some(0));
    }
    let event = timeout(WAIT_TIMEOUT, former.0.next_event()).await??;
    ensure!(matches!(event, Event::Cancelled { .. }), "{event:?}");

    former.0.send(CHANNEL, BasicAck { delivery_tag: 1, multiple: false });
    let refusal = former.publish("", "from", 1..2).await.err().context("the commit has succeeded")?;
    ensure!(refusal.to_string().contains("STALE_LEASE"), "{refusal}");
    assert_eq!(cluster.counters("from").await?.routed, 1);

    cluster.finish().await
}
