//! Tests that each message is processed exactly once while nodes and workers are killed.

use crate::harness::{Run, TestLock, repeat_if_too_slow, run_with_timeout};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

/// After its faults, `quorate prove` waits until all messages are delivered, and reads them back through each node.
const PROVE_TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test]
async fn rule_7_commits_move_messages_exactly_once_despite_crashes() -> Result<()> {
    let _lock = TestLock::shared()?;

    repeat_if_too_slow(prove_exactly_once).await
}

async fn prove_exactly_once() -> Result<Run> {
    let arguments = ["prove", "--exactly-once", "--duration=10s", "--seed=2", "--rate=200", "--output=json"];
    let output = run_with_timeout(PROVE_TIMEOUT, &arguments).await?;
    ensure!(output.code == Some(0), "quorate prove failed:\n{}\n{}", output.stdout, output.stderr);

    let report: serde_json::Value = serde_json::from_str(&output.stdout)?;
    let count = |name: &str| report[name].as_u64().with_context(|| format!("no {name} in {report}"));
    ensure!(count("moved")? >= count("confirmed")?, "{report}");

    let has_enough_work = count("confirmed")? >= 200 && count("kills")? >= 1 && count("worker_kills")? >= 3;
    Ok(if has_enough_work { Run::Checked } else { Run::TooSlow })
}
