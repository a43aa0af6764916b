//! Tests that hostile clients, with or without credentials, gain no access, use bounded memory and do not lock out
//! other clients.

use crate::access::{expect_refusal, no_extra_arguments, start_with_auth};
use crate::harness::{Authority, Cluster, DEFAULT_GROUP, WAIT_TIMEOUT, get, run, wait_until};
use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use futures::future::try_join_all;
use quorate_client::v1::admin_client::AdminClient;
use quorate_client::v1::cluster_client::ClusterClient;
use quorate_client::v1::publish_response::Outcome;
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::v1::reader_client::ReaderClient;
use quorate_client::v1::{self, backup_client::BackupClient};
use quorate_client::{ConsumerOptions, Message, PublisherOptions, Reason, Settings, Start};
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{interval, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

/// Builds an HTTP/2 frame whose header claims `length` bytes, regardless of the size of the payload.
fn frame(kind: u8, flags: u8, stream: u32, length: usize, payload: &[u8]) -> Vec<u8> {
    [&length.to_be_bytes()[size_of::<usize>() - 3..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the bytes of an unauthenticated connection that opens many health checks and sends the start of a large
/// message on each.
fn unfinished_health_checks() -> Vec<u8> {
    let path = "/grpc.health.v1.Health/Check";
    // HPACK for `:method: POST`, `:scheme: http` and a `:path` of 28 bytes.
    let headers = [b"\x83\x86\x04\x1c", path.as_bytes()].concat();
    let message = [&b"\0\0\x40\0\0"[..], &[0; 16_000]].concat();
    let mut bytes = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, 0, &[])].concat();
    for stream in (1..100).step_by(2) {
        bytes.extend(frame(1, 4, stream, headers.len(), &headers));
        bytes.extend(frame(0, 0, stream, message.len(), &message));
    }
    bytes
}

/// Sends [`unfinished_health_checks`] and waits until the node closes the connection.
async fn attack(port: u16) -> Result<()> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).await?;
    // The node may close the connection at any byte.
    drop(socket.write_all(&unfinished_health_checks()).await);
    drop(socket.read_to_end(&mut Vec::new()).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_without_credentials_holds_at_most_64_kib() -> Result<()> {
    const CONNECTIONS: u64 = 200;
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let node = &cluster.nodes[0];
    let before = node.resident_bytes()?;
    let port = node.ports.client;
    let attackers = (0..CONNECTIONS).map(move |_| attack(port));
    let mut all_closed = pin!(timeout(WAIT_TIMEOUT, try_join_all(attackers)));
    let mut samples = interval(Duration::from_millis(20));
    loop {
        let grown = node.resident_bytes()?.saturating_sub(before);
        ensure!(grown < CONNECTIONS * (64 << 10), "{CONNECTIONS} connections used {grown} bytes");
        tokio::select! {
            closed = &mut all_closed => {
                closed.context("the node did not close the connections")??;
                break;
            }
            _ = samples.tick() => {}
        }
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_do_not_lock_clients_out() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let authority = Authority::new(cluster.directory()?, "ca")?;
    let certificate = authority.issue("node", 2090)?;
    cluster.options = authority.client_options(None)?;
    let node = &mut cluster.nodes[0];
    // Each port then has room for 64 connections.
    node.files_max = Some(256);
    node.arguments.push(format!("--tls-client-cert={}", certificate.cert.display()));
    node.arguments.push(format!("--tls-client-key={}", certificate.key.display()));
    node.start()?;
    cluster.wait_ready().await?;
    let ports = cluster.nodes[0].ports;
    let mut silent = Vec::new();
    for port in [ports.client, ports.http].repeat(100) {
        silent.push(TcpStream::connect(("127.0.0.1", port)).await?);
    }
    // These calls are not retried, so they must succeed before the silent connections time out.
    ClusterClient::new(channel(&cluster)?).status(v1::StatusRequest::default()).await?;
    quorate_wire::ping(channel(&cluster)?).await?;
    ensure!(get(ports.http, "/readyz").await?.0 == 200);
    drop(silent);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_auth_does_not_open_its_peer_port_without_certificates() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().display().to_string();
    let output =
        run(&["serve", "--auth", "--insecure", "--listen-peer=0.0.0.0:0", "--data-dir", &data]).await?;
    ensure!(output.code == Some(2) && output.stderr.contains("tls.peer_cert"), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administering_some_names_does_not_permit_vhost_operations() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let clerk = cluster.create_clerk(&[(&["administer"], "orders.#")]).await?;
    expect_refusal(Reason::PermissionDenied, clerk.delete_vhost("/").await)?;
    expect_refusal(Reason::PermissionDenied, clerk.create_vhost("/").await)?;
    let restore = as_clerk(v1::BeginRestoreRequest::default());
    let refused = BackupClient::new(channel(&cluster)?).begin_restore(restore).await;
    ensure!(matches!(&refused, Err(status) if status.code() == Code::PermissionDenied), "{refused:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_backup_and_reply_streams_end_when_their_user_loses_access() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    let clerk = cluster.create_clerk(&[(&["publish"], "orders")]).await?;
    let admin = cluster.client(0)?;
    let everything = |permissions: &[&str]| {
        let permissions = permissions.iter().map(ToString::to_string).collect();
        vec![v1::Grant { permissions, vhost: "*".to_owned(), name_filter: "#".to_owned(), name_regex: None }]
    };
    admin.put_role("clerk", everything(&["consume", "administer"])).await?;
    // More than the flow-control window of a stream, so that the node still has messages to send when the role changes.
    let publisher = admin.publisher(PublisherOptions::default());
    for _ in 0..24 {
        publisher.publish("orders", Message::new(vec![0; 900_000])).await?;
    }
    let read = as_clerk(v1::ReadRequest { topic: "orders".to_owned(), ..Default::default() });
    let read = ReaderClient::new(channel(&cluster)?).read(read).await?.into_inner();
    let mut backup = BackupClient::new(channel(&cluster)?).max_decoding_message_size(usize::MAX);
    let export = backup.export_vhost(as_clerk(v1::ExportVhostRequest::default())).await?.into_inner();
    let mut replies = clerk.consume(quorate_types::DIRECT_REPLY_TO, ConsumerOptions::default()).await?;

    admin.put_role("clerk", everything(&["publish"])).await?;
    wait_until("the role to change", async || {
        expect_refusal(Reason::PermissionDenied, clerk.consume("nothing", ConsumerOptions::default()).await)
    })
    .await?;
    ensure!(final_code(read).await? == Code::PermissionDenied);
    ensure!(final_code(export).await? == Code::PermissionDenied);

    let lock_out = v1::UpdateUserRequest {
        user: "clerk".to_owned(),
        remove_password: true,
        close_connections: true,
        ..Default::default()
    };
    admin.update_user(lock_out).await?;
    let end = timeout(Duration::from_secs(60), replies.next()).await?;
    expect_refusal(Reason::Unauthenticated, end.transpose())?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_name_is_not_echoed_to_the_client_or_the_log() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_clerk(&[(&["publish"], "orders")]).await?;
    let request = as_clerk(v1::DescribeTopicRequest { topic: "x".repeat(1 << 20), ..Default::default() });
    let refused = AdminClient::new(channel(&cluster)?).describe_topic(request).await;
    ensure!(matches!(&refused, Err(status) if status.code() == Code::PermissionDenied), "{refused:?}");
    ensure!(cluster.nodes[0].log().len() < 1 << 20);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_still_forward_cluster_commands_with_auth() -> Result<()> {
    let cluster = start_with_auth(3, no_extra_arguments).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.followers().await?[0]);
    let through_follower = cluster.client_of(follower)?;
    wait_until("the leader to hand over", async || {
        through_follower.transfer_leader(DEFAULT_GROUP, None).await?;
        ensure!(cluster.leader().await? != leader);
        Ok(())
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_cannot_use_the_session_or_the_producer_of_another_user() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.create_clerk(&[(&["publish", "configure"], "#")]).await?;
    let mut publisher = PublisherClient::new(channel(&cluster)?);
    let session =
        publisher.open_session(as_admin(v1::OpenSessionRequest::default())).await?.into_inner().session;

    let publish = futures::stream::iter([v1::PublishRequest {
        session,
        sequence: 1,
        topic: "orders".to_owned(),
        messages: vec![Default::default()],
        ..Default::default()
    }]);
    let response = publisher.publish_stream(as_clerk(publish.clone())).await?.into_inner().message().await?;
    let outcome = response.and_then(|response| response.outcome);
    ensure!(
        matches!(&outcome, Some(Outcome::Error(error)) if error.reason == "SESSION_NOT_FOUND"),
        "{outcome:?}"
    );

    let request_id = Some(v1::RequestId { session, sequence: 1 });
    let create =
        as_clerk(v1::CreateTopicRequest { topic: "bills".to_owned(), request_id, ..Default::default() });
    let created = AdminClient::new(channel(&cluster)?).create_topic(create).await;
    ensure!(created.is_err_and(|status| status.code() == Code::NotFound));

    let close = as_clerk(v1::CloseSessionRequest { session, ..Default::default() });
    ensure!(publisher.close_session(close).await.is_err_and(|status| status.code() == Code::NotFound));

    let response = publisher.publish_stream(as_admin(publish)).await?.into_inner().message().await?;
    let outcome = response.and_then(|response| response.outcome);
    ensure!(matches!(&outcome, Some(Outcome::Receipt(receipt)) if !receipt.duplicate), "{outcome:?}");

    let open = v1::OpenProducerRequest { producer: "billing".to_owned(), ..Default::default() };
    publisher.open_producer(as_admin(open.clone())).await?;
    ensure!(
        publisher
            .open_producer(as_clerk(open))
            .await
            .is_err_and(|status| status.code() == Code::PermissionDenied)
    );

    let delete = as_clerk(v1::DeleteProducerRequest { producer: "billing".to_owned(), ..Default::default() });
    let deleted = AdminClient::new(channel(&cluster)?).delete_producer(delete).await;
    ensure!(deleted.is_err_and(|status| status.code() == Code::PermissionDenied));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_cannot_take_over_the_consumer_of_another_user() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.create_clerk(&[(&["consume"], "#")]).await?;
    let mut consumer = v1::consumer_client::ConsumerClient::new(channel(&cluster)?);
    let attach = |epoch| {
        let attach = v1::Attach {
            queue: "orders".to_owned(),
            credit: 1,
            identity: vec![7; 16].into(),
            epoch,
            ..Default::default()
        };
        let request = v1::ConsumeRequest { request: Some(v1::consume_request::Request::Attach(attach)) };
        futures::stream::iter([request]).chain(futures::stream::pending())
    };

    let mut first = consumer.consume(as_admin(attach(1))).await?.into_inner();
    first.message().await?.context("the first consumer was not attached")?;
    let mut second = consumer.consume(as_clerk(attach(2))).await?.into_inner();
    second.message().await?.context("the second consumer was not attached")?;

    ensure!(
        timeout(Duration::from_millis(500), first.message()).await.is_err(),
        "the first consumer was closed"
    );
    drop((first, second));
    cluster.finish().await
}

fn as_admin<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let credentials = MetadataValue::from_static("Basic YWRtaW46YS1wYXNzd29yZC1vZi10aGUtYWRtaW4=");
    request.metadata_mut().insert("authorization", credentials);
    request
}

/// Opens a new connection to the first node.
fn channel(cluster: &Cluster) -> Result<Channel> {
    Ok(cluster.options.connect.channel(&cluster.nodes[0].address(), &cluster.options.channel)?)
}

fn as_clerk<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    // The user and the password of the clerk, in base64.
    let credentials = MetadataValue::from_static("Basic Y2xlcms6YS1wYXNzd29yZC1vZi10aGUtY2xlcms=");
    request.metadata_mut().insert("authorization", credentials);
    request
}

/// Reads a stream to its end, and returns its status code.
async fn final_code<T>(mut stream: Streaming<T>) -> Result<Code> {
    loop {
        match timeout(WAIT_TIMEOUT, stream.message()).await.context("the stream is still open")? {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(Code::Ok),
            Err(status) => return Ok(status.code()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seek_reads_no_forbidden_topic() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let clerk = cluster.create_clerk(&[(&["configure", "consume"], "inbox")]).await?;
    cluster.client(0)?.create_topic("pay", Settings::new()).await?;
    cluster.client(0)?.create_queue("inbox", Settings::new(), &[("pay", "#")]).await?;

    expect_refusal(Reason::PermissionDenied, clerk.seek_queue("inbox", Start::Earliest).await)?;
    clerk.seek_queue("inbox", Start::Latest).await?;
    cluster.finish().await
}
