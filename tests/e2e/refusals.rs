//! Tests that invalid requests change nothing, and fail with a stable reason code and a message that names the
//! offending value.

use crate::harness::{Cluster, run, wait_until};
use anyhow::{Context, Result, bail, ensure};
use futures::stream;
use quorate_client::v1::consume_request::Request;
use quorate_client::v1::consume_response::Response;
use quorate_client::v1::consumer_client::ConsumerClient;
use quorate_client::v1::publish_response::Outcome;
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::v1::{
    Attach, ConsumeRequest, OpenSessionRequest, PublishRequest, SettleResult, Settlement, Verdict,
};
use quorate_client::{
    CallError, Commit, ConsumeError, ConsumerOptions, Message, PublishError, PublisherOptions, ReadFrom,
    ReadOptions, Reason, Refusal,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// One byte more than the default size limit of a message, which includes its headers.
const TOO_LARGE: usize = (17 << 20) + 1;

/// Number of low bits in a session ID that number the session within its group. The higher bits identify the group.
const SESSION_BITS: u32 = 40;

/// Extracts the refusal from the result of an operation.
trait IntoRefusal {
    fn into_refusal(self) -> Result<Refusal>;
}

impl<T> IntoRefusal for Result<T, CallError> {
    fn into_refusal(self) -> Result<Refusal> {
        match self.err().context("the operation succeeded")? {
            CallError::Refused(refusal) => Ok(refusal),
            error @ CallError::TimedOut { .. } => Err(error.into()),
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

/// Checks that the operation was refused with `reason`, and that the message contains `fragment`.
fn expect_refusal(reason: Reason, fragment: &str, outcome: impl IntoRefusal) -> Result<()> {
    let refusal = outcome.into_refusal().with_context(|| format!("expected {reason} for {fragment}"))?;
    ensure!(refusal.reason == reason, "expected {reason}, got {refusal}");
    ensure!(refusal.message.contains(fragment), "the text of {refusal} does not name {fragment}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_have_a_reason_code_and_name_the_offending_value() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client(0)?;
    let publisher = client.publisher(PublisherOptions::default());
    let small = || Message::new("small");

    expect_refusal(Reason::TopicNotFound, "nowhere", publisher.publish("nowhere", small()).await)?;
    expect_refusal(Reason::TopicNotFound, "nowhere", client.describe_topic("nowhere").await)?;
    expect_refusal(Reason::TopicNotFound, "nowhere", client.bind("nowhere", "orders", "#").await)?;
    expect_refusal(Reason::QueueNotFound, "nobody", client.describe_queue("nobody").await)?;
    expect_refusal(
        Reason::QueueNotFound,
        "nobody",
        client.consume("nobody", ConsumerOptions::default()).await,
    )?;
    expect_refusal(
        Reason::BindingNotFound,
        "orders.paid",
        client.unbind("orders", "orders", "orders.paid").await,
    )?;
    let elsewhere = client.vhost("elsewhere");
    expect_refusal(
        Reason::VhostNotFound,
        "elsewhere",
        elsewhere.create_topic("orders", Default::default()).await,
    )?;
    expect_refusal(Reason::VhostNotEmpty, "default", client.delete_vhost("/").await)?;
    let many = [("orders", "#"); 10_001];
    expect_refusal(
        Reason::LimitReached,
        "10000",
        client.create_queue("bound", Default::default(), &many).await,
    )?;

    expect_refusal(
        Reason::InvalidArgument,
        "control character",
        client.create_topic("a\tb", Default::default()).await,
    )?;
    expect_refusal(Reason::InvalidArgument, "topic", client.create_topic("", Default::default()).await)?;
    expect_refusal(Reason::InvalidArgument, "paid*", client.bind("orders", "orders", "paid*").await)?;
    expect_refusal(
        Reason::InvalidArgument,
        "routing key",
        publisher.publish("orders", small().routing_key("x".repeat(256))).await,
    )?;
    let large = Message::new(vec![b'x'; TOO_LARGE]);
    expect_refusal(Reason::MessageTooLarge, "17825792", publisher.publish("orders", large).await)?;

    let mut raw = PublisherClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let topics = PublishRequest { extra_topics: vec![Default::default(); 50_000], ..Default::default() };
    let status = raw.publish(topics).await.err().context("the operation succeeded")?;
    ensure!(status.message().contains("the limit is 10000"), "{status}");
    let commit = (0..50_000).fold(Commit::new(), |commit, _| commit.publish("orders", small()));
    expect_refusal(Reason::LimitReached, "the limit is 10000", publisher.commit(commit).await)?;

    // A refused message only uses up its sequence number, so the publisher can continue.
    let receipt = publisher.publish("orders", small()).await?;
    assert_eq!(receipt.offset, 0, "refused messages must not be stored");
    let mut beyond =
        client.read("orders", ReadOptions { from: ReadFrom::Offset(7), ..ReadOptions::default() });
    expect_refusal(Reason::OffsetOutOfRange, "7", beyond.next().await.context("no response")?)?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settling_unleased_messages_is_stale_and_changes_nothing() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.client(0)?.publisher(PublisherOptions::default()).publish("orders", Message::new("one")).await?;

    let settlement = |first, last, attempt| Settlement {
        first,
        last,
        attempt,
        verdict: Verdict::Ack.into(),
        delay_ms: None,
        failure: String::new(),
    };
    let settle = quorate_client::v1::Settle {
        id: 1,
        // A position that does not exist yet, the wrong attempt, and all future positions.
        settlements: vec![settlement(5, 5, 1), settlement(0, 0, 2), settlement(1, u64::MAX, 1)],
    };
    let attach = Attach { queue: "orders".to_owned(), credit: 1, ..Attach::default() };
    let requests = [Request::Attach(attach), Request::Settle(settle)];
    let requests = stream::iter(requests.map(|request| ConsumeRequest { request: Some(request) }));
    let mut consumer = ConsumerClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let mut responses = consumer.consume(requests).await?.into_inner();
    let mut settled = None;
    while let Some(response) = responses.message().await? {
        if let Some(Response::Settled(answer)) = response.response {
            settled = Some(answer);
        }
    }
    let settled = settled.context("the settle got no response")?;
    ensure!(settled.error.is_none(), "a stale lease must not be an error: {settled:?}");
    let all_stale = |result: &SettleResult| result.settled == 0 && result.stale > 0;
    ensure!(settled.results.len() == 3 && settled.results.iter().all(all_stale), "{:?}", settled.results);
    // Closing the stream detaches the consumer, which requeues its leased message.
    wait_until("the message to be requeued", async || {
        let counters = cluster.counters("orders").await?;
        ensure!((counters.acked, counters.ready) == (0, 1), "{counters:?}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_8_client_cannot_use_the_session_of_a_node() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let mut publisher = PublisherClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    // The first session of a group belongs to the node, so a client must not be able to use its ID.
    let opened = publisher.open_session(OpenSessionRequest::default()).await?.into_inner().session;
    let session = opened >> SESSION_BITS << SESSION_BITS | 1;
    ensure!(session != opened, "the first session must belong to the node");
    let request = move |sequence| PublishRequest {
        session,
        sequence,
        topic: "orders".to_owned(),
        messages: vec![Default::default()],
        ..Default::default()
    };
    let mut answers = publisher.publish_stream(stream::iter((1..=20).map(request))).await?.into_inner();
    while let Some(answer) = answers.message().await? {
        let Some(Outcome::Error(error)) = answer.outcome else {
            bail!("a publish in the node's session was accepted: {answer:?}")
        };
        ensure!(error.reason == "SESSION_NOT_FOUND", "{error:?}");
    }
    // The node's own session still works.
    let mut publish = async || {
        let request = PublishRequest { session: 0, sequence: 0, ..request(0) };
        anyhow::Ok(publisher.publish(request).await?.into_inner())
    };
    for offset in 0..3 {
        let Some(Outcome::Receipt(receipt)) = publish().await?.outcome else { bail!("no receipt") };
        assert_eq!(receipt.first_offset, offset);
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_8_client_cannot_claim_the_next_session_of_a_node() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let mut publisher = PublisherClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let session = publisher.open_session(OpenSessionRequest::default()).await?.into_inner().session + 1;
    let request = |session, sequence| PublishRequest {
        session,
        sequence,
        topic: "orders".to_owned(),
        messages: vec![Default::default()],
        ..Default::default()
    };
    let (requests, queue) = mpsc::channel(1);
    let mut answers = publisher.publish_stream(ReceiverStream::new(queue)).await?.into_inner();
    let mut expect_not_found = async || {
        requests.send(request(session, 1)).await?;
        let answer = answers.message().await?.context("no response")?;
        let Some(Outcome::Error(error)) = answer.outcome else {
            bail!("the publish was accepted: {answer:?}")
        };
        ensure!(error.reason == "SESSION_NOT_FOUND", "{error:?}");
        Ok(())
    };
    expect_not_found().await?;
    cluster.nodes[2].kill().await?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;
    expect_not_found().await?;
    // Publishes that use the restarted node's own session are stored.
    let mut restarted = PublisherClient::connect(format!("http://{}", cluster.nodes[2].address())).await?;
    for offset in 0..3 {
        let answer = restarted.publish(request(0, 0)).await?.into_inner();
        let Some(Outcome::Receipt(receipt)) = answer.outcome else { bail!("no receipt") };
        assert_eq!(receipt.first_offset, offset);
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_8_session_is_invalid_in_a_recreated_vhost() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut publisher = PublisherClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let client = cluster.client(0)?;
    let mut open = async || {
        client.create_vhost("shop").await?;
        let request = OpenSessionRequest { vhost: "shop".to_owned(), ..Default::default() };
        anyhow::Ok(publisher.open_session(request).await?.into_inner().session)
    };
    let mut old_sessions = Vec::new();
    for _ in 0..2 {
        old_sessions.push(open().await?);
        client.delete_vhost("shop").await?;
    }
    let other = open().await?;
    let within_its_group = |session: u64| session & ((1 << SESSION_BITS) - 1);
    for session in old_sessions {
        ensure!(
            within_its_group(session) == within_its_group(other),
            "the test needs sessions with the same number within their groups"
        );
        let request = PublishRequest { vhost: "shop".to_owned(), session, sequence: 1, ..Default::default() };
        let mut answers = publisher.publish_stream(stream::iter([request])).await?.into_inner();
        let answer = answers.message().await?.context("no response")?;
        let Some(Outcome::Error(error)) = answer.outcome else {
            bail!("a session of the deleted virtual host was accepted: {answer:?}")
        };
        ensure!(error.reason == "SESSION_NOT_FOUND", "{error:?}");
    }
    cluster.finish().await
}

/// Exit statuses, as `quorate options` lists them.
const REFUSED: Option<i32> = Some(1);
const USAGE: Option<i32> = Some(2);
const RETRYABLE: Option<i32> = Some(3);

/// An invalid command line, with its expected exit status and the texts expected on standard error.
struct BadCommand<'a> {
    arguments: &'a [&'a str],
    exit: Option<i32>,
    stderr_contains: &'a [&'a str],
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_prints_the_error_and_exits_with_the_matching_status() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let address = cluster.nodes[0].address();
    let nodes = ["--nodes", address.as_str()];
    let typo = cluster.nodes[0].directory.with_file_name("typo.toml");
    std::fs::write(&typo, "nodee = 1\n")?;
    let typo = typo.to_string_lossy();

    let publish = ["publish", "nowhere", "x", nodes[0], nodes[1]];
    let create = ["topic", "create", "a\tb", nodes[0], nodes[1]];
    let bind = ["queue", "bind", "orders", "orders", "paid*", nodes[0], nodes[1]];
    let consume = ["consume", "nobody", nodes[0], nodes[1]];
    let silent = ["topic", "list", "--nodes", "127.0.0.1:1", "--timeout", "1s"];
    let commands = [
        BadCommand { arguments: &publish, exit: REFUSED, stderr_contains: &["TOPIC_NOT_FOUND", "nowhere"] },
        BadCommand {
            arguments: &create,
            exit: REFUSED,
            stderr_contains: &["INVALID_ARGUMENT", "control character"],
        },
        BadCommand { arguments: &bind, exit: REFUSED, stderr_contains: &["INVALID_ARGUMENT", "paid*"] },
        BadCommand { arguments: &consume, exit: REFUSED, stderr_contains: &["QUEUE_NOT_FOUND", "nobody"] },
        BadCommand { arguments: &["no-such-command"], exit: USAGE, stderr_contains: &["no-such-command"] },
        BadCommand { arguments: &["serve", "--config", &typo], exit: USAGE, stderr_contains: &["nodee"] },
        BadCommand { arguments: &["serve", "--node", "0"], exit: USAGE, stderr_contains: &["0"] },
        // No process listens on port 1.
        BadCommand { arguments: &silent, exit: RETRYABLE, stderr_contains: &["127.0.0.1:1"] },
    ];
    for command in &commands {
        let output = run(command.arguments).await?;
        ensure!(output.code == command.exit, "{:?}: {output:?}", command.arguments);
        for text in command.stderr_contains {
            ensure!(output.stderr.contains(text), "{:?} did not print {text}: {output:?}", command.arguments);
        }
        ensure!(output.stdout.is_empty(), "{:?} printed an error to standard output", command.arguments);
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_error_contains_the_reason_code() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let address = cluster.nodes[0].address();
    let output = run(&["publish", "nowhere", "x", "--nodes", &address, "--output", "json"]).await?;
    let document: serde_json::Value = serde_json::from_str(&output.stderr).context(output.stderr)?;
    assert_eq!(document["error"]["code"], "TOPIC_NOT_FOUND");
    assert_eq!(document["error"]["exit"], 1);
    cluster.finish().await
}
