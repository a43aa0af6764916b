//! Tests that on SIGTERM a node transfers leadership, finishes the requests that it accepted, and exits with status 0.

use crate::harness::{Cluster, Node, consume, get, numbered_payloads, publish, quorate, wait_until};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// The recommended time for an orchestrator to wait between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminated_leader_finishes_accepted_requests_and_exits_0_within_10_seconds() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let client = cluster.client(leader)?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let publishing = publish(&client, "orders", numbered_payloads("p", 5_000), &confirmed);
    let stopping = async {
        wait_until("a thousand messages to be confirmed", async || {
            let count = confirmed.load(Ordering::Relaxed);
            ensure!(count >= 1_000, "{count} are confirmed");
            Ok(())
        })
        .await?;
        cluster.nodes[leader].terminate(GRACE_PERIOD).await
    };
    let (published, status) = tokio::join!(publishing, stopping);
    assert_eq!(status?.code(), Some(0), "see the node's log");
    let consumed = consume(&cluster.client((leader + 1) % 3)?, "orders", 5_000).await?;
    consumed.check(&[published?])?;
    cluster.finish().await
}

/// Returns the `unshare` arguments that create a PID namespace, either as root or through a user namespace. Returns
/// `None` if neither is permitted.
fn pid_vhost_arguments() -> Option<Vec<&'static str>> {
    let candidates: [&[&str]; 2] = [
        &["--fork", "--pid", "--kill-child"],
        &["--user", "--map-root-user", "--fork", "--pid", "--kill-child"],
    ];
    let works = |arguments: &&[&str]| {
        let tried =
            std::process::Command::new("unshare").args(*arguments).arg("true").stderr(Stdio::null()).status();
        tried.is_ok_and(|status| status.success())
    };
    candidates.into_iter().find(works).map(<[&str]>::to_vec)
}

/// Starts the node as PID 1 of a new PID namespace, as a container runtime would.
fn start_as_pid_1(arguments: &[&str], node: &Node) -> Result<Child> {
    let inherited_env =
        std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("QUORATE_"));
    let child = Command::new("unshare")
        .args(arguments)
        .arg(quorate())
        .args(["serve", &format!("--node={}", node.id), &format!("--data-dir={}", node.directory.display())])
        .arg(format!("--listen-client=127.0.0.1:{}", node.ports.client))
        .arg(format!("--listen-peer=127.0.0.1:{}", node.ports.peer))
        .arg(format!("--listen-http=127.0.0.1:{}", node.ports.http))
        .arg(format!("--listen-dashboard=127.0.0.1:{}", node.ports.dashboard))
        .arg(format!("--peers={}", node.peers))
        .env_clear()
        .envs(inherited_env)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    child.context("starting unshare")
}

/// Sends SIGTERM to PID 1 of the virtual host and returns its exit code.
async fn terminate_pid_1(mut unshare: Child) -> Result<Option<i32>> {
    let outer = unshare.id().context("unshare is not running")?;
    let inner = std::fs::read_to_string(format!("/proc/{outer}/task/{outer}/children"))?;
    let inner = Pid::from_raw(inner.trim().parse()?).context("the process ID is 0")?;
    kill_process(inner, Signal::TERM)?;
    Ok(timeout(GRACE_PERIOD, unshare.wait()).await.context("PID 1 ignored SIGTERM")??.code())
}

/// The kernel drops signals for which PID 1 has no handler. A node without a handler would be killed after the grace
/// period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn pid_1_handles_sigterm_while_waiting_and_while_serving() -> Result<()> {
    let Some(arguments) = pid_vhost_arguments() else {
        // The test harness would hide the output of `eprintln!`.
        writeln!(
            std::io::stderr(),
            "SKIPPED: PID namespaces are unavailable, so running as PID 1 was not tested"
        )?;
        return Ok(());
    };
    let waiting = Cluster::new(3)?;
    let process = start_as_pid_1(&arguments, &waiting.nodes[0])?;
    let port = waiting.nodes[0].ports.http;
    wait_until("the HTTP port to answer", async || get(port, "/healthz").await).await?;
    assert_eq!(terminate_pid_1(process).await?, Some(0), "while the node waits for its peers");
    waiting.finish().await?;

    let serving = Cluster::new(1)?;
    let process = start_as_pid_1(&arguments, &serving.nodes[0])?;
    let port = serving.nodes[0].ports.http;
    wait_until("the node to be ready", async || {
        let (status, body) = get(port, "/readyz").await?;
        ensure!(status == 200, "{body}");
        Ok(())
    })
    .await?;
    assert_eq!(terminate_pid_1(process).await?, Some(0), "while the node is serving");
    serving.finish().await
}
