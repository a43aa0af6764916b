//! Tests metrics, `quorate top` and the overload benchmark.

use crate::harness::{Cluster, TestLock, consume, get, numbered_payloads, publish, run, wait_until};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};
use quorate_client::v1::{
    self, access_client::AccessClient, cluster_client::ClusterClient, reader_client::ReaderClient,
};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tonic::transport::Endpoint;

/// Runs a `quorate` command that must succeed, and parses its output as JSON.
async fn run_json(arguments: &[&str]) -> Result<Value> {
    let output = run(arguments).await?;
    ensure!(output.code == Some(0), "quorate {}: {}", arguments.join(" "), output.stderr);
    Ok(serde_json::from_str(&output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_and_metrics_show_cluster_traffic() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client(0)?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&client, "orders", numbered_payloads("p", 100), &confirmed).await?;
    consume(&client, "orders", 100).await?.check(&[published])?;

    let report = wait_until("`quorate top` to show all messages", async || {
        let arguments = ["top", "--once", "--interval", "200ms", "--output", "json", "--nodes"];
        let address = cluster.nodes[1].address();
        let report = run_json(&[&arguments[..], &[address.as_str()]].concat()).await?;
        let topic = &report["topics"][0];
        ensure!(topic["name"] == "orders" && topic["published"] == 100, "{report}");
        ensure!(report["queues"][0]["counters"]["ready"] == 0, "{report}");
        let nodes = report["nodes"].as_array().context("nodes")?;
        ensure!(nodes.iter().all(|node| node["reachable"] == true), "{report}");
        Ok(report)
    })
    .await?;
    let count = |list: &str| report[list].as_array().map(Vec::len);
    ensure!((count("nodes"), count("groups")) == (Some(3), Some(2)), "{report}");
    for node in report["nodes"].as_array().context("nodes")? {
        ensure!(node["memory_used_bytes"].as_u64() > Some(1 << 20), "{node}");
    }
    ensure!(
        report["groups"][1]["leader"].as_u64() > Some(0) && report["groups"][1]["unsettled"] == 0,
        "{report}"
    );

    // Every node reports the same values, whether it leads or not, once its replica has caught up.
    for node in &cluster.nodes {
        wait_until("the node's metrics to show all messages", async || {
            let (_, page) = get(node.ports.http, "/metrics").await?;
            let has_line = |line: &str| page.lines().any(|l| l.starts_with(line));
            let labels = r#"{group="1",vhost="/","#;
            let published = format!(r#"quorate_topic_published_total{labels}topic="orders"}} 100"#);
            let acked = format!(r#"quorate_queue_messages{labels}queue="orders",state="acked"}} 100"#);
            ensure!(has_line(&published) && has_line(&acked), "{page}");
            ensure!(has_line("quorate_fsync_seconds_bucket") && page.ends_with("# EOF\n"), "{page}");
            Ok(())
        })
        .await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn refusals_of_access_cluster_and_reader_are_counted() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let node = &cluster.nodes[0];
    let channel = Endpoint::from_shared(format!("http://{}", node.address()))?.connect().await?;
    let no_user = v1::DeleteUserRequest::default();
    let unknown_group = v1::TransferLeaderRequest { group: 99, node: 0 };
    ensure!(AccessClient::new(channel.clone()).delete_user(no_user).await.is_err());
    ensure!(ClusterClient::new(channel.clone()).transfer_leader(unknown_group).await.is_err());
    ensure!(ReaderClient::new(channel).read(v1::ReadRequest::default()).await.is_err());

    let (_, page) = get(node.ports.http, "/metrics").await?;
    let expected = r#"quorate_requests_refused_total{reason="INVALID_ARGUMENT"} 3"#;
    ensure!(page.lines().any(|line| line == expected), "{page}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn bench_measures_a_short_overload() -> Result<()> {
    let arguments =
        ["bench", "--overload", "2s", "--message-bytes", "1024", "--window", "512", "--output", "json"];
    let _lock = TestLock::exclusive()?;
    let report = run_json(&arguments).await?;
    let number = |name: &str| report[name].as_f64().with_context(|| format!("no {name} in {report}"));
    ensure!(number("peak_messages_per_second")? > 0.0, "{report}");
    let offered = number("offered_messages_per_second")? / number("peak_messages_per_second")?;
    ensure!((9.5..10.5).contains(&offered), "the offered load must be ten times the peak: {report}");
    // Throughput depends on the host, so only check that some messages get through and that none fails.
    ensure!(number("goodput_to_peak")? > 0.1, "{report}");
    ensure!(report["flood"]["failed"] == 0, "{report}");
    ensure!(report["nodes"].as_array().map(Vec::len) == Some(3), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn proxied_consumer_is_listed_with_its_own_address() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.add_node()?.start()?;
    cluster.wait_ready().await?;

    let proxy = Endpoint::from_shared(format!("http://{}", cluster.nodes[3].address()))?;
    let channel = proxy.local_address(Some([127, 0, 0, 2].into())).connect().await?;
    let attach = v1::Attach { queue: "orders".to_owned(), ..Default::default() };
    let attach = v1::ConsumeRequest { request: Some(v1::consume_request::Request::Attach(attach)) };
    let mut request = tonic::Request::new(stream::iter([attach]).chain(stream::pending()));
    request.metadata_mut().insert("quorate-client-address", "192.0.2.1:1".parse()?);
    let mut responses =
        v1::consumer_client::ConsumerClient::new(channel).consume(request).await?.into_inner();
    responses.message().await?.context("the consumer was not attached")?;

    let admin = cluster.client(0)?;
    let address = wait_until("the consumer to be listed", async || {
        let list = admin.list_connections(v1::ListConnectionsRequest::default()).await?;
        let mut consumers = list.connections.into_iter().flat_map(|connection| connection.consumers);
        Ok(consumers.next().context("no consumer")?.address)
    })
    .await?;

    ensure!(address.starts_with("127.0.0.2:"), "{address}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_the_configured_memory_limit() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.nodes[0].arguments.push("--memory-bytes-max=900MB".to_owned());
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;

    let status = cluster.client(0)?.status().await?;
    assert_eq!(status.nodes[0].memory_limit_bytes, 900_000_000);
    cluster.finish().await
}
