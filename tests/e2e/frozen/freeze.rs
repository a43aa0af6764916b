//! Writes the archive and the record of a release, with the binary under test.

use super::archive::{self, BACKUP, DEFINITIONS, MESSAGES};
use super::contents::{self, SAMPLES, SHOP, lifetime, questions};
use super::record::{Answer, Expectations, Record, now};
use super::source::{Source, run_with_file};
use crate::access::ADMIN_PASSWORD;
use crate::flows::{Endpoint, Flow, Ledger, Protocol};
use crate::harness::Cluster;
use anyhow::Result;
use futures::future::try_join_all;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::path::Path;

/// With its pauses, a flow needs longer for this many messages than the nodes for their next checkpoint.
const CONFIRMS_PER_FLOW: u64 = 15;

/// The keys of answers whose values depend on the run or on the release.
const CHANGING_KEYS: &[&str] =
    &["lease", "since_ms", "node", "password_hash", "product_version", "rabbit_version", "rabbitmq_version"];

/// An import also gives each message a new time.
const KEYS_OF_THE_ORIGINAL: &[&str] = &["stored_ms", "timestamp_ms"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask freeze`"]
async fn freeze_cluster() -> Result<()> {
    let Some(release) = quorate_fuzz::folder_to_freeze() else { return Ok(()) };
    let release = release.as_path();

    let flows = write_archive(release).await?;
    let record = Record {
        directories: Expectations { flows, ..record_answers(release, Source::Directories).await? },
        backup: record_answers(release, Source::Backup).await?,
        exports: record_answers(release, Source::Exports).await?,
    };
    record.write(release)?;

    // The release itself must pass the tests of its files.
    for source in [Source::Directories, Source::DirectoriesWithoutStore, Source::Backup, Source::Exports] {
        let cluster = source.open(release).await?;
        record.expectations(source).check(&cluster).await?;
        cluster.finish().await?;
    }
    Ok(())
}

/// Fills a cluster, kills it under load, and packs its files. Returns the outcomes of that load.
async fn write_archive(release: &Path) -> Result<BTreeMap<String, Ledger>> {
    let mut cluster = contents::start_cluster().await?;
    let clients = contents::create(&cluster).await?;

    run_with_file(&cluster, &["backup", "--all", "--file"], BACKUP).await?;
    run_with_file(&cluster, &["definitions", "export", "--file"], DEFINITIONS).await?;
    run_with_file(&cluster, &["export", SAMPLES, "--vhost", SHOP, "--file"], MESSAGES).await?;

    let restore = contents::operate(&mut cluster).await?;
    let flows = start_flows(&cluster).await?;
    try_join_all(flows.iter().map(|flow| flow.wait_for_confirms(CONFIRMS_PER_FLOW))).await?;

    contents::add_log_tail(&cluster).await?;
    try_join_all(cluster.nodes.iter_mut().map(|node| node.kill())).await?;
    drop(clients);
    restore.abort();
    archive::pack(cluster.directory()?, release)?;

    let mut ledgers = BTreeMap::new();
    for flow in flows {
        ledgers.insert(flow.name.clone(), flow.stop().await?);
    }
    cluster.finish().await?;
    Ok(ledgers)
}

async fn start_flows(cluster: &Cluster) -> Result<Vec<Flow>> {
    let mut flows = Vec::new();

    // The third node is drained.
    for node in &cluster.nodes[..2] {
        for protocol in Protocol::ALL {
            let endpoint = Endpoint::new(protocol, node, "admin", ADMIN_PASSWORD);
            Flow::declare(cluster, &endpoint).await?;
            flows.push(Flow::start(endpoint));
        }
    }
    Ok(flows)
}

async fn record_answers(release: &Path, source: Source) -> Result<Expectations> {
    let cluster = source.open(release).await?;
    let mut answers = Vec::new();

    for question in questions(source) {
        let mut answer = question.ask(&cluster, 0).await?;
        remove_keys(&mut answer, CHANGING_KEYS);
        if source == Source::Exports {
            remove_keys(&mut answer, KEYS_OF_THE_ORIGINAL);
        }

        let now = now()?;
        let expires_s = lifetime(&question).map(|lifetime| (now + lifetime).as_secs());
        answers.push(Answer { question, answer, expires_s });
    }

    cluster.finish().await?;
    Ok(Expectations { answers, ..Default::default() })
}

fn remove_keys(value: &mut Json, keys: &[&str]) {
    match value {
        Json::Object(object) => {
            object.retain(|key, _| !keys.contains(&key.as_str()));
            object.values_mut().for_each(|value| remove_keys(value, keys));
        }
        Json::Array(items) => items.iter_mut().for_each(|item| remove_keys(item, keys)),
        _ => {}
    }
}
