//! Tests `quorate prove` and the example configuration.

use crate::harness::{TestLock, run, run_with_timeout};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;

/// `quorate prove` publishes for up to 15 s, then waits until all messages are delivered, and reads them back through each node.
const PROVE_TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn prove_passes_while_killing_nodes() -> Result<()> {
    let _lock = TestLock::shared()?;
    let output = run_with_timeout(PROVE_TIMEOUT, &["prove", "--duration", "10s", "--seed", "1"]).await?;
    ensure!(output.code == Some(0), "quorate prove failed:\n{}\n{}", output.stdout, output.stderr);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn commits_move_messages_exactly_once_under_load_despite_crashes() -> Result<()> {
    let _lock = TestLock::exclusive()?;
    let arguments =
        ["prove", "--exactly-once", "--duration", "15s", "--seed", "2", "--rate", "4000", "--output", "json"];
    let output = run_with_timeout(PROVE_TIMEOUT, &arguments).await?;
    ensure!(output.code == Some(0), "quorate prove failed:\n{}\n{}", output.stdout, output.stderr);
    let report: serde_json::Value = serde_json::from_str(&output.stdout)?;
    let count = |name: &str| report[name].as_u64().with_context(|| format!("no {name} in {report}"));
    ensure!(count("moved")? >= count("confirmed")? && count("confirmed")? > 10_000, "{report}");
    ensure!(count("worker_kills")? >= 10 && count("kills")? >= 3, "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn amqp_transactions_move_messages_exactly_once_despite_crashes() -> Result<()> {
    let _lock = TestLock::exclusive()?;
    let arguments =
        ["prove", "--protocol=amqp", "--exactly-once", "--duration=15s", "--seed=2", "--output=json"];

    let output = run_with_timeout(PROVE_TIMEOUT, &arguments).await?;
    ensure!(output.code == Some(0), "quorate prove failed:\n{}\n{}", output.stdout, output.stderr);

    let report: serde_json::Value = serde_json::from_str(&output.stdout)?;
    let count = |name: &str| report[name].as_u64().with_context(|| format!("no {name} in {report}"));
    ensure!(count("moved")? >= count("confirmed")? && count("confirmed")? > 2_000, "{report}");
    ensure!(count("worker_kills")? >= 5 && count("kills")? >= 3, "{report}");
    Ok(())
}

#[tokio::test]
async fn example_configuration_is_accepted() -> Result<()> {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/quorate.toml");
    let printed = run(&["serve", "--config", &example.to_string_lossy(), "--print-config"]).await?;
    ensure!(printed.code == Some(0), "{}", printed.stderr);
    Ok(())
}

#[tokio::test]
#[ignore = "kills and pauses nodes for 15 s"]
async fn mqtt_sessions_and_wills_survive_crashes() -> Result<()> {
    let _lock = TestLock::exclusive()?;
    let arguments = ["prove", "--protocol=mqtt", "--duration=15s", "--rate=500", "--seed=2", "--output=json"];

    let output = run_with_timeout(PROVE_TIMEOUT, &arguments).await?;
    ensure!(output.code == Some(0), "quorate prove failed:\n{}\n{}", output.stdout, output.stderr);

    let report: serde_json::Value = serde_json::from_str(&output.stdout)?;
    ensure!(report["confirmed"].as_u64() > Some(500) && report["wills"].as_u64() > Some(5), "{report}");
    Ok(())
}
