//! Tests commands as they run in a Kubernetes pod: the `preStop` hook, and an audit on a read-only file system.

use crate::access::{no_extra_arguments, start_with_auth};
use crate::harness::{Authority, Cluster, quorate, run, run_with_timeout, wait_until};
use anyhow::{Result, ensure};
use futures::future::join_all;
use std::time::Duration;

/// The timeout for commands that must not wait. Far below the hook's own timeout of 10 minutes.
const SHORT_TIMEOUT: Duration = Duration::from_secs(30);
const HOOK: [&str; 4] = ["cluster", "drain", "--local", "--unless-all-stop"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn hooks_do_not_wait_for_each_other_when_all_nodes_stop() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let stops = cluster.nodes.iter_mut().map(|node| async move {
        let address = node.address();
        let output =
            run_with_timeout(SHORT_TIMEOUT, &[&HOOK[..], &["--timeout=10m", "--nodes", &address]].concat())
                .await?;
        ensure!(output.code == Some(0), "the hook of node {} failed: {}", node.id, output.stderr);
        ensure!(node.terminate(SHORT_TIMEOUT).await?.success(), "node {} did not stop cleanly", node.id);
        anyhow::Ok(())
    });
    join_all(stops).await.into_iter().collect::<Result<()>>()?;
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.wait_ready().await?;
    cluster.client(0)?.describe_topic("orders").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn hook_protects_the_majority_while_another_node_stays() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let down = cluster.followers().await?[0];
    cluster.nodes[down].kill().await?;
    let address = cluster.nodes[(down + 1) % 3].address();
    let output = run(&[&HOOK[..], &["--timeout=10s", "--nodes", &address]].concat()).await?;
    ensure!(output.stderr.contains("QUORUM_AT_RISK"), "{}{}", output.stdout, output.stderr);
    cluster.nodes[down].start()?;
    cluster.wait_ready().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_fails_immediately_on_a_certificate_error() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let authority = Authority::new(cluster.directory()?, "ca")?;
    let other_authority = Authority::new(cluster.directory()?, "other-ca")?;
    let files = authority.issue("node", 2090)?;
    cluster.options = authority.client_options(None)?;
    cluster.nodes[0].arguments = vec![
        format!("--tls-client-cert={}", files.cert.display()),
        format!("--tls-client-key={}", files.key.display()),
    ];
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    let (address, ca) = (cluster.nodes[0].address(), format!("--ca={}", other_authority.ca.display()));
    let output =
        run_with_timeout(SHORT_TIMEOUT, &[&HOOK[..], &["--timeout=10m", "--nodes", &address, &ca]].concat())
            .await?;
    ensure!(
        output.code == Some(6) && output.stderr.contains("a certificate was rejected"),
        "{}",
        output.stderr
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn audit_needs_no_temporary_directory() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut audit = tokio::process::Command::new(quorate());
    audit.args([
        "prove",
        "--exactly-once",
        "--duration=2s",
        "--rate=200",
        "--nodes",
        &cluster.nodes[0].address(),
    ]);
    audit.env_clear().env("TMPDIR", cluster.directory()?.join("missing")).kill_on_drop(true);
    let output = tokio::time::timeout(4 * SHORT_TIMEOUT, audit.output()).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn drain_stops_waiting_when_its_caller_disconnects() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.nodes[2].kill().await?;
    let client = cluster.client_of(0)?;
    let is_waiting = async |expected| {
        let nodes = client.status().await?.nodes;
        let waits =
            nodes.iter().any(|node| node.not_ready_reason.starts_with(quorate_node::WAITING_TO_DRAIN));
        ensure!(waits == expected, "{nodes:?}");
        Ok(())
    };
    let ten_minutes = Duration::from_secs(600);
    tokio::select! {
        drained = client.drain(1, ten_minutes, ten_minutes) => anyhow::bail!("the drain did not wait: {drained:?}"),
        waiting = wait_until("the drain to wait", async || is_waiting(true).await) => waiting?,
    }
    wait_until("the drain to end", async || is_waiting(false).await).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hook_needs_the_key_of_its_node_and_no_password() -> Result<()> {
    let cluster = start_with_auth(3, no_extra_arguments).await?;
    let node = &cluster.nodes[0];
    let file = cluster.directory()?.join("node.toml");
    let as_node = format!("--as-node={}", file.display());

    let mut settings = format!(
        "node = 1\npeers = [{:?}]\n[listen]\npeer = \"0.0.0.0:{}\"\n[tls]\n",
        node.as_peer(),
        node.ports.peer
    );
    std::fs::write(&file, &settings)?;
    let without_key = run(&["cluster", "drain", &as_node, "--timeout=1s"]).await?;
    ensure!(without_key.code != Some(0), "{}", without_key.stdout);

    for (name, path) in
        node.arguments.iter().filter_map(|flag| flag.strip_prefix("--tls-peer-")?.split_once('='))
    {
        settings += &format!("peer_{name} = {path:?}\n");
    }
    std::fs::write(&file, &settings)?;
    let with_key = run(&["cluster", "drain", &as_node, "--unless-all-stop"]).await?;
    ensure!(with_key.stdout.contains("drained node 1"), "{}", with_key.stderr);

    cluster.client_of(0)?.undrain(1).await?;
    cluster.finish().await
}
