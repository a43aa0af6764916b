//! Tests that a node records the version that its data needs, and refuses the data of a newer version without changing it.

use crate::harness::{Cluster, Node, numbered_payloads, publish, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_machine::Machine;
use quorate_storage::{OsDisk, file};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Time allowed for a node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads all files below a directory.
fn read_tree(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();

    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.append(&mut read_tree(&path)?);
        } else {
            files.insert(path.clone(), std::fs::read(path)?);
        }
    }
    Ok(files)
}

async fn read_json(node: &Node, name: &str) -> Result<Value> {
    let staging = tempfile::tempdir()?;
    std::fs::copy(node.directory.join(name), staging.path().join(name))?;
    let content = file::read_checked(&OsDisk::open(staging.path())?, name).await?;

    Ok(serde_json::from_slice(&content.context("the file is missing")?)?)
}

/// Starts a stopped node with `content` in its file `name`, expects a refusal with `text`, and restores the file.
async fn expect_refusal(node: &mut Node, name: &str, content: &Value, text: &str) -> Result<()> {
    let path = node.directory.join(name);
    let original = std::fs::read(&path).ok();

    // An `OsDisk` in the node's own directory could still hold its lock when the node starts.
    let staging = tempfile::tempdir()?;
    file::replace_checked(&OsDisk::open(staging.path())?, name, content.to_string().as_bytes()).await?;
    std::fs::copy(staging.path().join(name), &path)?;
    let before = read_tree(&node.directory)?;

    node.start()?;
    assert_eq!(node.wait(EXIT_TIMEOUT).await?.code(), Some(4));
    ensure!(node.log().contains(text), "the log lacks {text:?}");
    ensure!(read_tree(&node.directory)? == before, "the refusal of {name} has changed a file");

    match original {
        Some(bytes) => Ok(std::fs::write(path, bytes)?),
        None => Ok(std::fs::remove_file(path)?),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_node_has_recorded_its_version_and_refuses_newer_data_unchanged() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    publish(&cluster.client(0)?, "orders", numbered_payloads("order", 3), &Arc::default()).await?;
    wait_until("all groups to be raised", async || {
        ensure!(cluster.status().await?.groups.iter().all(|group| group.machine_version == Machine::VERSION));
        Ok(())
    })
    .await?;

    let node = &mut cluster.nodes[0];
    node.kill().await?;
    let mut identity = read_json(node, "identity").await?;
    // Release 0.1.0 starts only with the format 4.
    assert_eq!(identity["version"], 5);
    assert_eq!(identity["machine_version"], Machine::VERSION);

    identity["machine_version"] = (Machine::VERSION + 1).into();
    expect_refusal(node, "identity", &identity, "the data directory needs version").await?;
    expect_refusal(node, "recovery", &json!({"version": 2, "plan": {}}), "has written `recovery`").await?;

    node.start()?;
    cluster.wait_ready().await?;
    assert_eq!(cluster.counters("orders").await?.ready, 3);
    cluster.finish().await
}
