//! Tests authentication (passwords, tokens, certificates) and authorisation (roles).
//!
//! `admin` is the initial user, with all permissions. `clerk` is a user whose permissions each test chooses.

use crate::harness::{Authority, Cluster, Node, get, run, wait_until};
use anyhow::{Context, Result, bail, ensure};
use futures::stream;
use quorate_client::v1::admin_client::AdminClient;
use quorate_client::v1::publish_response::Outcome as Published;
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::{
    CallError, Client, ClientOptions, ConsumeError, ConsumerOptions, Credentials, Message, PublishError,
    PublisherOptions, ReadOptions, Reason, Refusal, Settings, v1,
};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;

pub const ADMIN_PASSWORD: &str = "a-password-of-the-admin";
pub const CLERK_PASSWORD: &str = "a-password-of-the-clerk";

/// Starts a cluster that requires authentication. The clients that it creates log in as `admin`.
pub async fn start_with_auth(
    nodes: usize,
    extra_arguments: impl Fn(&Path) -> Result<Vec<String>>,
) -> Result<Cluster> {
    start_nodes_with_auth(Cluster::new(nodes)?, extra_arguments).await
}

/// Like [`start_with_auth`], for a cluster that the caller has created.
pub async fn start_nodes_with_auth(
    mut cluster: Cluster,
    extra_arguments: impl Fn(&Path) -> Result<Vec<String>>,
) -> Result<Cluster> {
    let file = cluster.directory()?.join("admin.txt");
    std::fs::write(&file, format!("{ADMIN_PASSWORD}\n"))?;
    let mut arguments = vec!["--auth".to_owned(), format!("--auth-admin-password-file={}", file.display())];
    arguments.extend(peer_tls(cluster.directory()?)?);
    arguments.extend(extra_arguments(cluster.directory()?)?);
    cluster.options.credentials = Some(Credentials::password("admin", ADMIN_PASSWORD)?);
    for node in &mut cluster.nodes {
        node.arguments.clone_from(&arguments);
        node.start()?;
    }
    cluster.wait_ready().await?;
    cluster.client(0)?.who_am_i().await.context("a ready node must know the first user")?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_not_ready_until_its_first_user_exists() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let file = cluster.directory()?.join("admin.txt");
    cluster.options.credentials = Some(Credentials::password("admin", ADMIN_PASSWORD)?);
    cluster.nodes[0].arguments = peer_tls(cluster.directory()?)?;
    cluster.nodes[0]
        .arguments
        .extend(["--auth".to_owned(), format!("--auth-admin-password-file={}", file.display())]);
    cluster.nodes[0].start()?;

    let options = ClientOptions { call_timeout: Duration::ZERO, ..cluster.options.clone() };
    let impatient = Client::new(&cluster.addresses(), options)?;
    wait_until("the node to lack only its first user", async || {
        let (status, text) = get(cluster.nodes[0].ports.http, "/readyz").await?;
        ensure!(status == 503 && text.contains("first user"), "{text}");
        ensure!(impatient.who_am_i().await.is_err_and(|error| error.refusal().reason == Reason::NotReady));
        Ok(())
    })
    .await?;

    std::fs::write(&file, ADMIN_PASSWORD)?;
    cluster.finish().await
}

/// The arguments for mutual TLS between nodes, which `--auth` requires.
fn peer_tls(directory: &Path) -> Result<Vec<String>> {
    let authority = Authority::new(directory, "peers-ca")?;
    let own = authority.issue("peer", 2090)?;
    let files = [("cert", own.cert), ("key", own.key), ("ca", authority.ca)];
    Ok(files.iter().map(|(what, path)| format!("--tls-peer-{what}={}", path.display())).collect())
}

pub fn no_extra_arguments(_: &Path) -> Result<Vec<String>> {
    Ok(Vec::new())
}

impl Cluster {
    fn client_as(&self, credentials: Option<Credentials>) -> Result<Client> {
        let addresses: Vec<String> = self.nodes.iter().map(|node| node.address()).collect();
        Ok(Client::new(&addresses, ClientOptions { credentials, ..self.options.clone() })?)
    }

    /// Creates the user `clerk` with a role that has these grants, and waits until all nodes know the user. Returns a
    /// client that logs in as `clerk`.
    pub async fn create_clerk(&self, grants: &[(&[&str], &str)]) -> Result<Client> {
        let admin = self.client(0)?;
        admin.put_role("clerk", grants.iter().map(grant).collect()).await?;
        admin.create_user("clerk", Some(CLERK_PASSWORD), &["clerk".to_owned()]).await?;
        let clerk = Credentials::password("clerk", CLERK_PASSWORD)?;
        for node in 0..self.nodes.len() {
            let options = ClientOptions { credentials: Some(clerk.clone()), ..self.options.clone() };
            let client = Client::new(&[self.nodes[node].address()], options)?;
            wait_until("the node to know the clerk", async || {
                let me = client.who_am_i().await?;
                ensure!(me.roles == ["clerk"], "{me:?}");
                Ok(())
            })
            .await?;
        }
        self.client_as(Some(clerk))
    }
}

fn grant((permissions, names): &(&[&str], &str)) -> v1::Grant {
    let permissions = permissions.iter().map(|&p| p.to_owned()).collect();
    v1::Grant { permissions, vhost: "/".to_owned(), name_filter: (*names).to_owned(), name_regex: None }
}

pub trait IntoRefusal {
    fn into_refusal(self) -> Result<Refusal>;
}

impl<T> IntoRefusal for Result<T, CallError> {
    fn into_refusal(self) -> Result<Refusal> {
        match self.err().context("the operation succeeded")? {
            CallError::Refused(refusal) => Ok(refusal),
            error => Err(error.into()),
        }
    }
}

impl<T> IntoRefusal for Result<T, PublishError> {
    fn into_refusal(self) -> Result<Refusal> {
        match self.err().context("the operation succeeded")? {
            PublishError::Refused(refusal) => Ok(refusal),
            error => Err(error.into()),
        }
    }
}

impl<T> IntoRefusal for Result<T, ConsumeError> {
    fn into_refusal(self) -> Result<Refusal> {
        match self.err().context("the operation succeeded")? {
            ConsumeError::Refused(refusal) => Ok(refusal),
            error => Err(error.into()),
        }
    }
}

pub fn expect_refusal(reason: Reason, outcome: impl IntoRefusal) -> Result<()> {
    let refusal = outcome.into_refusal().with_context(|| format!("expected {reason}"))?;
    ensure!(refusal.reason == reason, "expected {reason}, got {refusal}");
    Ok(())
}

async fn publish_one(client: &Client, topic: &str) -> Result<(), PublishError> {
    let publisher = client.publisher(PublisherOptions::default());
    publisher.send(topic, Message::new("x")).await?.await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_clients_are_refused() -> Result<()> {
    let mut cluster = start_with_auth(3, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    let invalid_credentials = [
        None,
        Some(Credentials::password("admin", "a-wrong-password")?),
        Some(Credentials::password("nobody", ADMIN_PASSWORD)?),
        Some(Credentials::token("a.b.c")?),
    ];
    for credentials in invalid_credentials {
        let client = cluster.client_as(credentials)?;
        let reason = Reason::Unauthenticated;
        expect_refusal(reason, client.status().await)?;
        expect_refusal(reason, client.who_am_i().await)?;
        expect_refusal(reason, client.create_topic("bills", Settings::new()).await)?;
        expect_refusal(reason, client.users().await)?;
        expect_refusal(reason, publish_one(&client, "orders").await)?;
        expect_refusal(reason, client.consume("orders", ConsumerOptions::default()).await)?;
        expect_refusal(
            reason,
            client.read("orders", ReadOptions::default()).next().await.context("no response")?,
        )?;
    }
    // Health checks need no credentials.
    for node in &cluster.nodes {
        let channel = cluster.options.connect.channel(&node.address(), &cluster.options.channel)?;
        quorate_wire::ping(channel).await?;
    }
    // Users are stored durably, so they survive a restart of every node.
    for node in &mut cluster.nodes {
        node.kill().await?;
        node.start()?;
    }
    cluster.wait_ready().await?;
    let me = cluster.client(1)?.who_am_i().await?;
    ensure!((me.user.as_str(), me.roles.as_slice()) == ("admin", &["admin".to_owned()][..]), "{me:?}");
    cluster.finish().await
}

/// Builds a raw request, bypassing the client library. `credentials` is the value of the `authorization` header.
fn request_as<T>(credentials: &'static str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", MetadataValue::from_static(credentials));
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn unauthorised_user_cannot_use_up_sequence_numbers_of_a_session() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.client(0)?.create_vhost("shop").await?;
    cluster.create_clerk(&[(&["publish"], "#")]).await?;
    let admin = "Basic YWRtaW46YS1wYXNzd29yZC1vZi10aGUtYWRtaW4=";
    let clerk = "Basic Y2xlcms6YS1wYXNzd29yZC1vZi10aGUtY2xlcms=";
    let mut publisher = PublisherClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let vhost = "shop".to_owned();
    let open = v1::OpenSessionRequest { vhost: vhost.clone(), ..Default::default() };
    let session = publisher.open_session(request_as(admin, open)).await?.into_inner().session;
    let topic =
        v1::CreateTopicRequest { vhost: vhost.clone(), topic: "orders".to_owned(), ..Default::default() };
    let mut administrator = AdminClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    administrator.create_topic(request_as(admin, topic)).await?;
    let mut publish = async |credentials| {
        let request = v1::PublishRequest {
            vhost: vhost.clone(),
            session,
            sequence: 1,
            topic: "orders".to_owned(),
            messages: vec![Default::default()],
            ..Default::default()
        };
        let responses = publisher.publish_stream(request_as(credentials, stream::iter([request]))).await?;
        responses.into_inner().message().await?.and_then(|response| response.outcome).context("no response")
    };
    let denied = publish(clerk).await?;
    ensure!(matches!(&denied, Published::Error(e) if e.reason == "SESSION_NOT_FOUND"), "{denied:?}");
    let stored = publish(admin).await?;
    ensure!(matches!(&stored, Published::Receipt(receipt) if !receipt.duplicate), "{stored:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn proxied_call_keeps_the_permissions_and_address_of_its_client() -> Result<()> {
    let mut cluster = start_with_auth(3, no_extra_arguments).await?;
    cluster.create_clerk(&[(&["configure"], "orders")]).await?;
    let arguments = cluster.nodes[0].arguments.clone();
    let proxy = cluster.add_node()?;
    proxy.arguments.extend(arguments);
    proxy.start()?;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", proxy.address()))?;
    cluster.wait_ready().await?;

    let client = AdminClient::new(endpoint.local_address(Some([127, 0, 0, 2].into())).connect().await?);
    let create = async |topic: &str| {
        let request = v1::CreateTopicRequest { topic: topic.to_owned(), ..Default::default() };
        client
            .clone()
            .create_topic(request_as("Basic Y2xlcms6YS1wYXNzd29yZC1vZi10aGUtY2xlcms=", request))
            .await
    };
    wait_until("the permitted topic to be created", async || Ok(create("orders").await?)).await?;
    let refused = create("bills").await;
    ensure!(matches!(&refused, Err(status) if status.code() == tonic::Code::PermissionDenied), "{refused:?}");
    let admin = cluster.client(0)?;
    admin.create_queue("orders", Settings::new(), &[]).await?;
    let pause = v1::PauseQueueRequest { queue: "orders".to_owned(), ..Default::default() };
    client.clone().pause_queue(request_as("Basic Y2xlcms6YS1wYXNzd29yZC1vZi10aGUtY2xlcms=", pause)).await?;
    let pause = admin.describe_queue("orders").await?.stats.and_then(|s| s.pause);
    assert_eq!(pause.context("the queue is not paused")?.user, "clerk");
    let logs: String = cluster.nodes[..3].iter().map(|node| node.log()).collect();
    ensure!(logs.lines().any(|line| line.contains("create_topic") && line.contains("127.0.0.2")), "{logs}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regular_expression_in_a_grant_selects_names() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    for topic in ["eu.orders", "salaries"] {
        cluster.create_subscribed_topic(topic).await?;
    }
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[]).await?;
    let grants =
        |regex: &str| vec![v1::Grant { name_regex: Some(regex.to_owned()), ..grant(&(&["publish"], "")) }];

    expect_refusal(Reason::InvalidArgument, admin.put_role("clerk", grants("(orders")).await)?;
    admin.put_role("clerk", grants("^(?!sal|amq)")).await?;

    wait_until("the new grant to apply", async || Ok(publish_one(&clerk, "eu.orders").await?)).await?;
    expect_refusal(Reason::PermissionDenied, publish_one(&clerk, "salaries").await)?;
    assert_eq!(clerk.list_topics(v1::ListTopicsRequest::default()).await?.total, 1);
    assert_eq!(clerk.who_am_i().await?.grants, grants("^(?!sal|amq)"));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn amqp_properties_are_checked_and_kept_and_their_headers_are_visible() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[(&["publish", "consume", "configure"], "#")]).await?;
    let send = async |client: &Client, message: Message| {
        client.publisher(PublisherOptions::default()).send("orders", message).await?.await.map(drop)
    };
    // The header `n` with the integer 7, and a `user_id` of five bytes.
    let from_user = |user: &str| Message {
        amqp_properties: [b"\x20\x10\x00\x00\x00\x04\x01nb\x07\x05", user.as_bytes()].concat().into(),
        ..Message::new("x")
    };

    expect_refusal(Reason::PermissionDenied, send(&clerk, from_user("admin")).await)?;
    expect_refusal(Reason::InvalidArgument, send(&clerk, from_user("truncated")).await)?;
    send(&clerk, from_user("clerk")).await?;

    let expected = from_user("clerk").header("n", "7");
    let mut consumer = clerk.consume("orders", ConsumerOptions::default()).await?;
    let delivery = consumer.next().await.context("no delivery")??;
    assert_eq!(delivery.message, expected);

    // An administrator may publish the message again, as `quorate move` does.
    send(&admin, delivery.message.clone()).await?;
    assert_eq!(consumer.next().await.context("no delivery")??.message, expected);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_can_do_only_what_its_role_permits() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    for topic in ["orders.eu", "bills"] {
        cluster.create_subscribed_topic(topic).await?;
    }
    let clerk = cluster.create_clerk(&[(&["publish"], "orders.#"), (&["consume"], "bills")]).await?;
    cluster.create_subscribed_topic("salaries").await?;
    let topics = clerk.list_topics(v1::ListTopicsRequest::default()).await?;
    let queues: Vec<String> = clerk.queues().await?.iter().map(|s| s.name().to_owned()).collect();
    ensure!(topics.total == 2 && queues == ["bills", "orders.eu"], "{topics:?} {queues:?}");
    let grants = clerk.who_am_i().await?.grants;
    ensure!(grants.iter().map(|grant| &grant.name_filter).eq(["orders.#", "bills"]), "{grants:?}");
    publish_one(&clerk, "orders.eu").await?;
    let denied = Reason::PermissionDenied;
    expect_refusal(denied, publish_one(&clerk, "bills").await)?;
    expect_refusal(denied, clerk.consume("orders.eu", ConsumerOptions::default()).await)?;
    expect_refusal(
        denied,
        clerk.read("orders.eu", ReadOptions::default()).next().await.context("no response")?,
    )?;
    expect_refusal(denied, clerk.create_topic("orders.us", Settings::new()).await)?;
    expect_refusal(denied, clerk.delete_topic("orders.eu").await)?;
    expect_refusal(denied, clerk.purge_queue("bills").await)?;
    expect_refusal(denied, clerk.pause_queue("bills").await)?;
    expect_refusal(denied, clerk.resume_queue("bills").await)?;
    expect_refusal(denied, clerk.discard_queued("bills", &[]).await)?;
    expect_refusal(denied, clerk.create_vhost("shop").await)?;
    expect_refusal(denied, clerk.users().await)?;
    expect_refusal(denied, clerk.create_user("me", Some(CLERK_PASSWORD), &["admin".to_owned()]).await)?;
    expect_refusal(denied, clerk.set_roles("clerk", &["admin".to_owned()]).await)?;
    expect_refusal(denied, clerk.change_password("admin", Some(CLERK_PASSWORD)).await)?;
    clerk.consume("bills", ConsumerOptions::default()).await?.close().await;
    clerk.describe_topic("orders.eu").await?;
    // The client may batch messages for both topics into one request. Each message is authorised separately.
    let publisher = clerk.publisher(PublisherOptions::default());
    let mut sent = Vec::new();
    for number in 0..20 {
        let topic = if number % 2 == 0 { "orders.eu" } else { "bills" };
        sent.push((topic, publisher.send(topic, Message::new("x")).await?));
    }
    for (topic, confirmation) in sent {
        match (topic, confirmation.await) {
            ("orders.eu", outcome) => drop(outcome?),
            (_, outcome) => expect_refusal(denied, outcome)?,
        }
    }
    // Users may change their own password.
    clerk.change_password("clerk", Some("another-password")).await?;
    wait_until("the old password to be rejected", async || {
        expect_refusal(Reason::Unauthenticated, clerk.who_am_i().await)
    })
    .await?;
    let log = cluster.nodes[0].log();
    for part in ["create_user", "update_user", "delete_topic", "PERMISSION_DENIED", "audit"] {
        ensure!(log.contains(part), "{part} is not in the log");
    }
    for secret in [ADMIN_PASSWORD, CLERK_PASSWORD, "another-password", "argon2id"] {
        ensure!(!log.contains(secret), "the log contains {secret}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_administrator_can_be_demoted_and_cannot_promote_itself() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    let admin = cluster.client(0)?;
    let vhosts = ["/".to_owned()];
    let denied = Reason::PermissionDenied;

    let definitions = serde_json::json!({
        "users": [{ "name": "clerk", "password": CLERK_PASSWORD, "tags": ["administrator"] }],
        "permissions": [{ "user": "clerk", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*" }],
    });
    let request = v1::ImportDefinitionsRequest { file: definitions.to_string().into(), ..Default::default() };
    admin.import_definitions(request).await?;
    let clerk = cluster.client_as(Some(Credentials::password("clerk", CLERK_PASSWORD)?))?;
    wait_until("the clerk to be an administrator", async || {
        clerk.users().await?;
        Ok(())
    })
    .await?;

    expect_refusal(Reason::InvalidArgument, admin.set_tags("clerk", &["a,b".to_owned()]).await)?;
    admin.set_tags("clerk", &["impersonator".to_owned()]).await?;
    wait_until("the clerk to be demoted", async || expect_refusal(denied, clerk.users().await)).await?;

    // A user may change only the password of its own account.
    expect_refusal(denied, clerk.set_tags("clerk", &["administrator".to_owned()]).await)?;
    expect_refusal(denied, clerk.set_tags("clerk", &[]).await)?;
    expect_refusal(denied, clerk.revoke_grants("clerk", &vhosts).await)?;

    publish_one(&clerk, "orders").await?;
    admin.revoke_grants("clerk", &vhosts).await?;
    wait_until("the clerk to lose its grants", async || {
        expect_refusal(denied, publish_one(&clerk, "orders").await)
    })
    .await?;

    let stored = admin.users().await?.into_iter().find(|user| user.name == "clerk").context("no clerk")?;
    ensure!(stored.tags == ["impersonator"] && stored.grants.is_empty(), "{stored:?}");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn revoked_permissions_apply_to_open_streams() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    let clerk = cluster.create_clerk(&[(&["publish", "consume"], "orders")]).await?;
    let admin = cluster.client(0)?;
    let publisher = clerk.publisher(PublisherOptions::default());
    publisher.send("orders", Message::new("x")).await?.await?;
    let mut consumer = clerk.consume("orders", ConsumerOptions::default()).await?;
    consumer.next().await.context("the consumer ended")??.ack().await?;
    admin.put_role("clerk", vec![grant(&(&["consume"], "orders"))]).await?;
    wait_until("publishing to be denied", async || {
        expect_refusal(Reason::PermissionDenied, publisher.send("orders", Message::new("x")).await?.await)
    })
    .await?;
    admin.delete_user("clerk").await?;
    let end = timeout(Duration::from_secs(30), async {
        loop {
            match consumer.next().await {
                Some(Ok(_)) => {}
                other => return other,
            }
        }
    });
    match end.await.context("the consumer is still open")? {
        Some(Err(ConsumeError::Refused(refusal))) => {
            ensure!(refusal.reason == Reason::Unauthenticated, "{refusal}");
        }
        other => bail!("{other:?}"),
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn publisher_and_consumer_continue_with_replaced_credentials() -> Result<()> {
    const NEW_PASSWORD: &str = "another-password";
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.create_clerk(&[(&["publish", "consume"], "orders")]).await?;
    let credentials = Credentials::password("clerk", CLERK_PASSWORD)?;
    let client = cluster.client_as(Some(credentials.clone()))?;
    let publisher = client.publisher(PublisherOptions::default());
    let mut consumer = client.consume("orders", ConsumerOptions::default()).await?;
    publisher.publish("orders", Message::new("before")).await?;
    consumer.next().await.context("before")??.ack().await?;

    let request = v1::UpdateUserRequest {
        user: "clerk".to_owned(),
        password: Some(NEW_PASSWORD.to_owned()),
        close_connections: true,
        ..Default::default()
    };
    client.update_user(request).await?;
    credentials.replace(&Credentials::password("clerk", NEW_PASSWORD)?);
    let old_client = cluster.client_as(Some(Credentials::password("clerk", CLERK_PASSWORD)?))?;
    wait_until("the old password to be rejected", async || {
        expect_refusal(Reason::Unauthenticated, old_client.who_am_i().await)
    })
    .await?;
    publisher.publish("orders", Message::new("after")).await?;
    consumer.next().await.context("after")??.ack().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn token_is_checked_for_signature_audience_and_expiry() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (key, foreign, jwks) = (path("key.pem"), path("foreign.pem"), path("jwks.json"));
    for (key, jwks) in [(&key, &jwks), (&foreign, &path("foreign.json"))] {
        let output = run(&["token", "keys", "--key-file", key, "--jwks-file", jwks]).await?;
        ensure!(output.code == Some(0), "{output:?}");
    }
    let flags = [
        format!("--auth-jwks-file={jwks}"),
        "--auth-jwt-issuer=ops".to_owned(),
        "--auth-jwt-audience=quorate".to_owned(),
    ];
    let cluster = start_with_auth(1, |_| Ok(flags.to_vec())).await?;
    let token = async |key: &str, audience: &str, valid: &str, role: &str| {
        let output = run(&[
            "token",
            "create",
            "--key-file",
            key,
            "--issuer",
            "ops",
            "--audience",
            audience,
            "--subject",
            "ann@example.com",
            "--role",
            role,
            "--valid",
            valid,
        ])
        .await?;
        ensure!(output.code == Some(0), "{output:?}");
        anyhow::Ok(Credentials::token(&output.stdout)?)
    };
    let ann = cluster.client_as(Some(token(&key, "quorate", "1h", "admin").await?))?;
    let me = ann.who_am_i().await?;
    ensure!(
        (me.user.as_str(), me.roles.as_slice()) == ("ann@example.com", &["admin".to_owned()][..]),
        "{me:?}"
    );
    ann.create_topic("orders", Settings::new()).await?;
    // A token with fewer permissions than its user must not gain the rest by setting the user's password.
    ann.create_user("ann@example.com", None, &["admin".to_owned()]).await?;
    let viewer = cluster.client_as(Some(token(&key, "quorate", "1h", "viewer").await?))?;
    expect_refusal(
        Reason::PermissionDenied,
        viewer.change_password("ann@example.com", Some(CLERK_PASSWORD)).await,
    )?;
    for bad in [
        token(&foreign, "quorate", "1h", "admin").await?,
        token(&key, "shop", "1h", "admin").await?,
        token(&key, "quorate", "0s", "admin").await?,
    ] {
        expect_refusal(Reason::Unauthenticated, cluster.client_as(Some(bad))?.who_am_i().await)?;
    }
    let short = cluster.client_as(Some(token(&key, "quorate", "5s", "admin").await?))?;
    short.who_am_i().await?;
    wait_until("the token to expire", async || {
        expect_refusal(Reason::Unauthenticated, short.who_am_i().await)
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn client_certificate_identifies_the_user() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let authority = Authority::new(cluster.directory()?, "clients-ca")?;
    let own = authority.issue("node", 2090)?;
    let file = cluster.directory()?.join("admin.txt");
    std::fs::write(&file, ADMIN_PASSWORD)?;
    let peer_tls = peer_tls(cluster.directory()?)?;
    let node = &mut cluster.nodes[0];
    node.arguments = vec![
        "--auth".to_owned(),
        format!("--auth-admin-password-file={}", file.display()),
        format!("--tls-client-cert={}", own.cert.display()),
        format!("--tls-client-key={}", own.key.display()),
        format!("--tls-client-ca={}", authority.ca.display()),
    ];
    node.arguments.extend(peer_tls);
    node.start()?;
    cluster.options = authority.client_options(None)?;
    cluster.options.credentials = Some(Credentials::password("admin", ADMIN_PASSWORD)?);
    cluster.wait_ready().await?;
    let admin = cluster.client(0)?;
    wait_until("the admin user to exist", async || Ok(admin.who_am_i().await?)).await?;
    let address = [cluster.nodes[0].address()];
    let as_robot = || {
        anyhow::Ok(Client::new(&address, authority.client_options(Some(authority.issue("robot", 2090)?))?)?)
    };
    expect_refusal(Reason::Unauthenticated, as_robot()?.who_am_i().await)?;
    expect_refusal(
        Reason::Unauthenticated,
        Client::new(&address, authority.client_options(None)?)?.who_am_i().await,
    )?;
    admin.create_user("robot", None, &[]).await?;
    let robot = as_robot()?;
    let me = wait_until("the node to know the robot", async || Ok(robot.who_am_i().await?)).await?;
    ensure!(me.user == "robot", "{me:?}");
    expect_refusal(Reason::PermissionDenied, robot.create_topic("orders", Settings::new()).await)?;
    expect_refusal(Reason::PermissionDenied, robot.change_password("robot", Some(CLERK_PASSWORD)).await)?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn unauthenticated_connections_use_little_memory() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let port = cluster.nodes[0].ports.client;
    let before = cluster.nodes[0].resident_bytes()?;
    let mut held = Vec::new();
    for _ in 0..64 {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        // The HTTP/2 preface, then the header of a frame of 16 MiB minus one byte.
        stream
            .write_all(
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\xff\xff\xff\x00\x00\x00\x00\x00\x01",
            )
            .await?;
        // The node may close the connection at any byte.
        let _ = stream.write_all(&vec![0; 1 << 20]).await;
        let mut response = Vec::new();
        let ended = timeout(Duration::from_secs(10), stream.read_to_end(&mut response)).await;
        ensure!(ended.is_ok(), "the node waits for the rest of an oversized frame");
        held.push(stream);
    }
    let grown = cluster.nodes[0].resident_bytes()?.saturating_sub(before);
    ensure!(grown < 64 << 20, "64 unauthenticated connections used {grown} bytes");
    cluster.client(0)?.status().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn cli_manages_users_and_roles_without_secrets_in_arguments() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let directory = cluster.directory()?.to_owned();
    let (admin, clerk) = (directory.join("admin.txt"), directory.join("clerk.txt"));
    std::fs::write(&clerk, CLERK_PASSWORD)?;
    let (admin, clerk) = (admin.display().to_string(), clerk.display().to_string());
    let nodes = cluster.nodes[0].address();
    let quorate = async |user: &str, file: &str, arguments: &[&str]| {
        let access = ["--nodes", &nodes, "--user", user, "--password-file", file];
        run(&[arguments, &access].concat()).await
    };
    let commands: [&[&str]; 5] = [
        &["role", "put", "clerk", "publish,configure@/:orders"],
        &["user", "add", "clerk", "--role", "clerk", "--new-password-file", &clerk],
        &["role", "show", "clerk"],
        &["user", "list"],
        &["role", "list"],
    ];
    for arguments in commands {
        let output = quorate("admin", &admin, arguments).await?;
        ensure!(output.code == Some(0), "{arguments:?}: {output:?}");
    }

    let mistyped = quorate("admin", &admin, &["user", "revoke", "clerk", "/"]).await?;
    ensure!(mistyped.code != Some(0) && mistyped.stderr.contains("no personal grants"), "{mistyped:?}");

    let created = wait_until("the node to know the clerk", async || {
        let output = quorate("clerk", &clerk, &["topic", "create", "orders"]).await?;
        ensure!(output.code == Some(0), "{output:?}");
        Ok(output)
    });
    created.await?;
    let denied = quorate("clerk", &clerk, &["topic", "create", "bills"]).await?;
    ensure!(denied.code == Some(1) && denied.stderr.contains("PERMISSION_DENIED"), "{denied:?}");
    let wrong = quorate("clerk", &admin, &["topic", "list"]).await?;
    ensure!(wrong.code == Some(1) && wrong.stderr.contains("UNAUTHENTICATED"), "{wrong:?}");
    let in_use = quorate("admin", &admin, &["role", "delete", "clerk"]).await?;
    ensure!(in_use.stderr.contains("ROLE_IN_USE"), "{in_use:?}");
    for arguments in [&["user", "delete", "clerk"], &["role", "delete", "clerk"]] {
        let output = quorate("admin", &admin, arguments).await?;
        ensure!(output.code == Some(0), "{output:?}");
    }
    for secret in [ADMIN_PASSWORD, CLERK_PASSWORD] {
        ensure!(!cluster.nodes[0].command_line()?.contains(secret), "the command line contains {secret}");
        ensure!(!cluster.nodes[0].log().contains(secret), "the log contains {secret}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_node_makes_no_change_for_a_deleted_user() -> Result<()> {
    let mut cluster = start_with_auth(3, no_extra_arguments).await?;
    let admin = cluster.client_of(0)?;
    admin.create_user("old", Some(CLERK_PASSWORD), &["admin".to_owned()]).await?;
    let credentials = Some(Credentials::password("old", CLERK_PASSWORD)?);
    let old =
        Client::new(&[cluster.nodes[2].address()], ClientOptions { credentials, ..cluster.options.clone() })?;
    wait_until("the user", async || Ok(old.who_am_i().await?)).await?;
    cluster.nodes[2].terminate(Duration::from_secs(30)).await?;
    admin.delete_user("old").await?;

    for node in &cluster.nodes[..2] {
        node.pause().await?;
    }
    cluster.nodes[2].start()?;
    wait_until("the old users", async || Ok(old.status().await?)).await?;

    // The second call follows the first on the same connection.
    let (created, resumed) = tokio::join!(old.create_user("back", None, &[]), async {
        old.status().await?;
        cluster.nodes[..2].iter().try_for_each(Node::resume)
    });
    resumed?;
    ensure!(created.is_err());
    cluster.finish().await
}
