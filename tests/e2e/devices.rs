//! Tests the operation of a cluster with MQTT devices: topic permissions, many sessions and users, and backups.

use crate::access::{ADMIN_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, WAIT_TIMEOUT, get, run_with_timeout, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{
    CallError, Client, ClientOptions, Credentials, Message, PublisherOptions, ReadOptions, Reason, Settings,
    v1,
};
use quorate_mqtt::client::{ClientError, ConnectOptions, Event};
use quorate_mqtt::codec::{Publish, Qos, ReasonCode, Will};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

type Device = quorate_mqtt::client::Client<TcpStream>;

/// Without optimisation, the restore of 100,000 users takes more than a minute.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

const TOPIC: &str = "amq.topic";
const PASSWORD: &str = "Tq3mZk8wXr5vLp2sNc7yBd4h";

/// Lets a device write below `up/ID`, and read below `down/ID`.
fn restriction(variable: &str) -> v1::TopicPermission {
    v1::TopicPermission {
        vhost: "/".to_owned(),
        topic: TOPIC.to_owned(),
        write: format!(r"^up\.{variable}\."),
        read: format!(r"^down\.{variable}\."),
    }
}

/// Creates users with the role `device`, which has all grants of an application, and waits until the node knows them.
async fn create_devices(cluster: &Cluster, variable: &str, users: &[&str]) -> Result<()> {
    let admin = cluster.client(0)?;
    let permissions = ["publish", "consume", "configure"].map(str::to_owned).into();
    let grant =
        v1::Grant { permissions, vhost: "/".to_owned(), name_filter: "#".to_owned(), name_regex: None };
    let role = v1::UserRole {
        name: "device".to_owned(),
        grants: vec![grant],
        topic_permissions: vec![restriction(variable)],
    };
    admin.put_role_from(role).await?;

    for user in users {
        let request = v1::CreateUserRequest {
            user: (*user).to_owned(),
            roles: vec!["device".to_owned()],
            password: Some(PASSWORD.to_owned()),
            password_is_random: true,
            tags: Vec::new(),
        };
        admin.create_user_from(request).await?;
        wait_until("the node to know the user", async || Ok(grpc_client(cluster, user)?.who_am_i().await?))
            .await?;
    }
    Ok(())
}

fn grpc_client(cluster: &Cluster, user: &str) -> Result<Client> {
    let credentials = Some(Credentials::password(user, PASSWORD)?);

    Ok(Client::new(&cluster.addresses(), ClientOptions { credentials, ..cluster.options.clone() })?)
}

/// Resumes a session that never expires.
async fn connect(
    cluster: &Cluster,
    user: &str,
    client_id: &str,
    will: Option<&str>,
) -> Result<Device, ClientError> {
    let options = ConnectOptions {
        client_id,
        clean_start: false,
        session_expiry_s: u32::MAX,
        user: Some(user),
        password: Some(if user == "admin" { ADMIN_PASSWORD } else { PASSWORD }),
        will: will.map(|topic| Will {
            topic: topic.to_owned(),
            payload: "gone".into(),
            qos: Qos::AtLeastOnce,
            ..Will::default()
        }),
        ..ConnectOptions::default()
    };

    Device::connect(
        TcpStream::connect(cluster.nodes[0].mqtt_address()).await.map_err(ClientError::Io)?,
        options,
    )
    .await
}

/// Publishes the topic name as the payload, and returns whether the broker has accepted the message.
async fn publish(device: &mut Device, topic: &str, retain: bool) -> Result<bool> {
    device.publish(Publish { retain, ..Publish::new(topic, topic.to_owned(), Qos::AtLeastOnce) });

    match timeout(WAIT_TIMEOUT, device.next_event()).await?? {
        Event::Acked { code: ReasonCode::NOT_AUTHORIZED, .. } => Ok(false),
        Event::Acked { code, .. } if !code.is_error() => Ok(true),
        other => bail!("expected PUBACK, got {other:?}"),
    }
}

/// Returns the topic name of the next message.
async fn receive(device: &mut Device) -> Result<String> {
    let Event::Message(message) = timeout(WAIT_TIMEOUT, device.next_event()).await?? else {
        bail!("expected a message")
    };

    device.ack(&message);
    Ok(message.topic)
}

fn is_not_authorized<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Refused(ReasonCode::NOT_AUTHORIZED)))
}

fn is_denied<T>(result: Result<T, CallError>) -> bool {
    result.is_err_and(|error| error.refusal().reason == Reason::PermissionDenied)
}

/// Runs a command as the administrator, and returns its JSON output.
async fn command(cluster: &Cluster, words: &[&str]) -> Result<Value> {
    let nodes = format!("--nodes={}", cluster.addresses().join(","));
    let password = format!("--password-file={}", cluster.directory()?.join("admin.txt").display());

    let output = run_with_timeout(
        COMMAND_TIMEOUT,
        &[words, &[&nodes, "--user=admin", &password, "--output=json"]].concat(),
    )
    .await?;
    ensure!(output.code == Some(0), "quorate {}: {}", words.join(" "), output.stderr);
    Ok(serde_json::from_str(&output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_cannot_reach_the_messages_or_the_session_of_another() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&cluster, "{client_id}", &["ann", "bob"]).await?;

    let mut own = connect(&cluster, "ann", "a", Some("up/a/status")).await?;
    own.subscribe("down/a/#", Qos::AtLeastOnce).await?;
    ensure!(publish(&mut own, "up/a/x", true).await? && !publish(&mut own, "up/b/x", true).await?);
    for filter in ["#", "down/+/x", "down/b/#", "$share/group/down/b/#"] {
        ensure!(is_not_authorized(own.subscribe(filter, Qos::AtLeastOnce).await), "{filter}");
    }

    ensure!(is_not_authorized(connect(&cluster, "bob", "a", None).await), "another user's session");
    ensure!(
        is_not_authorized(connect(&cluster, "bob", "b", Some("up/a/status")).await),
        "another device's will"
    );
    let mut wildcard = connect(&cluster, "bob", "#", None).await?;
    ensure!(is_not_authorized(wildcard.subscribe("down/+/x", Qos::AtLeastOnce).await));

    let bob = grpc_client(&cluster, "bob")?;
    ensure!(bob.mqtt_sessions(v1::ListMqttSessionsRequest::default()).await?.sessions.is_empty());
    ensure!(is_denied(bob.describe_mqtt_session("a").await) && is_denied(bob.delete_mqtt_session("a").await));
    ensure!(is_denied(bob.delete_queue("mqtt-subscription-aqos1").await));
    ensure!(is_denied(bob.retained_messages(v1::ListRetainedMessagesRequest::default()).await));
    ensure!(is_denied(bob.delete_retained_messages("#").await));

    let mut admin = connect(&cluster, "admin", "admin", None).await?;
    publish(&mut admin, "down/a/x", false).await?;
    assert_eq!(receive(&mut own).await?, "down/a/x");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_repetition_frees_its_packet_identifier() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&cluster, "{client_id}", &["ann"]).await?;
    let mut backend = connect(&cluster, "admin", "backend", None).await?;
    backend.subscribe("up/#", Qos::AtLeastOnce).await?;

    // The second message stands for a repetition of the first, after the device has lost its permission.
    let mut device = connect(&cluster, "ann", "a", None).await?;
    for (topic, is_refused) in [("up/a/1", false), ("up/b/1", true), ("up/a/2", false)] {
        device.publish(Publish { packet_id: 1, ..Publish::new(topic, "", Qos::ExactlyOnce) });
        let answer = timeout(WAIT_TIMEOUT, device.next_event()).await??;
        ensure!(
            matches!(answer, Event::Received { code, .. } if code.is_error() == is_refused),
            "{answer:?}"
        );
    }

    ensure!(receive(&mut backend).await? == "up/a/1" && receive(&mut backend).await? == "up/a/2");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_permission_cannot_be_bypassed_over_grpc() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&cluster, "{username}", &["ann"]).await?;
    cluster.client(0)?.create_topic(TOPIC, Settings::new()).await?;
    let ann = grpc_client(&cluster, "ann")?;

    let publisher = ann.publisher(PublisherOptions::default());
    publisher.publish(TOPIC, Message::new("").routing_key("up.ann.x")).await?;
    let refused = publisher.publish(TOPIC, Message::new("").routing_key("up.bob.x")).await;
    ensure!(refused.is_err_and(|error| error.to_string().contains("a topic permission excludes")));

    ann.create_queue("own", Settings::new(), &[(TOPIC, "down.ann.#")]).await?;
    ensure!(is_denied(ann.create_queue("all", Settings::new(), &[(TOPIC, "#")]).await));
    ensure!(is_denied(ann.read(TOPIC, ReadOptions::default()).next().await.context("no answer")?));

    let forging = Settings::new().dead_letter_exchange(TOPIC);
    ensure!(is_denied(ann.create_queue("forging", forging, &[]).await));
    let forging = Settings::new().alternate_exchange(TOPIC);
    ensure!(is_denied(ann.create_topic("forging", forging).await));

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_devices_do_not_bury_the_queues() -> Result<()> {
    const SESSIONS: u64 = 1_100;
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let admin = cluster.client(0)?;

    let sleep = async |number: u64| {
        let mut device = connect(&cluster, "admin", &format!("d{number}"), None).await?;
        device.subscribe("all", Qos::AtLeastOnce).await?;
        device.disconnect().await
    };
    for first in (0..SESSIONS).step_by(100) {
        futures::future::try_join_all((first..first + 100).map(&sleep)).await?;
    }
    admin.create_queue("work", Settings::new(), &[(TOPIC, "work")]).await?;
    admin.publisher(PublisherOptions::default()).publish(TOPIC, Message::new("").routing_key("all")).await?;

    assert_eq!(admin.queues().await?.len(), 1);
    assert_eq!(admin.describe_topic(TOPIC).await?.bindings.len(), 1);
    let sessions = command(&cluster, &["mqtt", "sessions", "--absent"]).await?;
    assert_eq!(
        sessions.as_array().context("no list")?.iter().filter_map(|one| one["waiting"].as_u64()).sum::<u64>(),
        SESSIONS
    );

    let definitions = admin.export_definitions(v1::ExportDefinitionsRequest::default()).await?;
    let (_, metrics) = get(cluster.nodes[0].ports.http, "/metrics").await?;
    for text in [std::str::from_utf8(&definitions)?, &metrics] {
        let mut named = text.lines().filter(|line| line.contains("mqtt-subscription"));
        ensure!(text.contains("work") && named.all(|line| line.starts_with("quorate_largest_backlog")));
    }
    for line in ["quorate_group_queues{group=\"1\"} 1\n", "quorate_mqtt_waiting_messages{group=\"1\"} 1100\n"]
    {
        ensure!(metrics.contains(line), "{line} is missing");
    }

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_has_sessions_retained_messages_wills_and_topic_permissions() -> Result<()> {
    let source = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&source, "{client_id}", &["ann"]).await?;
    source.client(0)?.set_topic_permission("ann", restriction("shared")).await?;

    let mut watcher = connect(&source, "admin", "watcher", None).await?;
    watcher.subscribe("up/#", Qos::AtLeastOnce).await?;
    watcher.disconnect().await?;
    let mut device = connect(&source, "ann", "a", Some("up/a/will")).await?;
    ensure!(publish(&mut device, "up/a/retained", true).await?);

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("backup").display().to_string();
    command(&source, &["backup", "--all", "--file", &file]).await?;
    source.finish().await?;

    let target = start_with_auth(1, no_extra_arguments).await?;
    command(&target, &["restore", "--file", &file]).await?;

    // The device's connection did not move to this cluster, so its will follows its message.
    let mut watcher = connect(&target, "admin", "watcher", None).await?;
    ensure!(watcher.session_present());
    assert_eq!([receive(&mut watcher).await?, receive(&mut watcher).await?], ["up/a/retained", "up/a/will"]);
    assert_eq!(command(&target, &["mqtt", "retained"]).await?[0]["payload"], "up/a/retained");

    let mut device = wait_until("the user", async || Ok(connect(&target, "ann", "a", None).await?)).await?;
    ensure!(device.session_present() && !publish(&mut device, "up/b/x", false).await?);
    ensure!(
        publish(&mut device, "up/a/x", false).await? && publish(&mut device, "up/shared/x", false).await?
    );

    target.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn cluster_imports_lists_backs_up_and_restores_100_000_users() -> Result<()> {
    const USERS: usize = 100_000;
    let source = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&source, "{username}", &["model"]).await?;
    let admin = source.client(0)?;

    let exported: Value =
        serde_json::from_slice(&admin.export_definitions(v1::ExportDefinitionsRequest::default()).await?)?;
    let hash = &exported["users"][1]["password_hash"];
    let names = || (0..USERS).map(|number| format!("device-{number}"));
    let file = json!({
        "users": names().map(|name| json!({ "name": name, "password_hash": hash, "roles": ["device"] })).collect::<Value>(),
        "permissions": names().map(|user| json!({ "user": user, "vhost": "/", "configure": "", "write": ".*", "read": ".*" })).collect::<Value>(),
    });
    admin
        .import_definitions(v1::ImportDefinitionsRequest {
            file: file.to_string().into(),
            ..Default::default()
        })
        .await?;
    assert_eq!(admin.users().await?.len(), USERS + 2);

    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup").display().to_string();
    command(&source, &["backup", "--all", "--file", &backup]).await?;
    source.finish().await?;

    let target = start_with_auth(1, no_extra_arguments).await?;
    command(&target, &["restore", "--file", &backup]).await?;
    assert_eq!(target.client(0)?.users_page(v1::ListUsersRequest::default()).await?.total, USERS as u64 + 2);

    let mut device =
        wait_until("the user", async || Ok(connect(&target, "device-99999", "d", None).await?)).await?;
    ensure!(publish(&mut device, "up/device-99999/x", false).await?);
    target.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expression_that_spells_out_a_filter_allows_its_names() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&cluster, "{client_id}", &["ann"]).await?;
    let permission = v1::TopicPermission { read: r"^door\.#$".to_owned(), ..restriction("a") };
    cluster.client(0)?.set_topic_permission("ann", permission).await?;

    let mut device = connect(&cluster, "ann", "a", None).await?;
    device.subscribe("door/#", Qos::AtLeastOnce).await?;
    ensure!(publish(&mut connect(&cluster, "admin", "app", None).await?, "door/open", false).await?);
    ensure!(receive(&mut device).await? == "door/open");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_newer_queues_and_asks_about_different_users() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    create_devices(&cluster, "{client_id}", &["ann"]).await?;
    let file = cluster.directory()?.join("backup").display().to_string();
    command(&cluster, &["backup", "--all", "--file", &file]).await?;

    cluster.client(0)?.set_topic_permission("ann", restriction("shared")).await?;
    cluster.create_subscribed_topic("newer").await?;
    command(&cluster, &["policy", "set", "cap", "^newer$", "max-length=9"]).await?;
    ensure!(command(&cluster, &["restore", "--file", &file]).await.is_err());

    command(&cluster, &["restore", "--keep-users", "--file", &file]).await?;
    command(&cluster, &["publish", "newer", "text"]).await?;
    ensure!(cluster.counters("newer").await?.ready == 1);
    ensure!(command(&cluster, &["policy", "list"]).await?.to_string().contains("cap"));
    cluster.finish().await
}
