//! The record of what clients must find in the files of a release.

use super::question::Question;
use super::source::Source;
use crate::flows::{Ledger, stored_numbers};
use crate::harness::Cluster;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

const FILE: &str = "cluster.json";

/// Past records never change, so these types may only gain optional fields.
#[derive(Serialize, Deserialize)]
pub struct Record {
    pub directories: Expectations,
    pub backup: Expectations,
    pub exports: Expectations,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Expectations {
    /// The outcomes of the publishes until the nodes were killed, by the name of their flow.
    pub flows: BTreeMap<String, Ledger>,
    /// In the order in which they are asked, because some questions change the cluster.
    pub answers: Vec<Answer>,
}

#[derive(Serialize, Deserialize)]
pub struct Answer {
    pub question: Question,
    pub answer: Json,
    /// The answer holds only until this time, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_s: Option<u64>,
}

impl Record {
    pub fn read(release: &Path) -> Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(release.join(FILE)).context(FILE)?)?)
    }

    pub fn write(&self, release: &Path) -> Result<()> {
        Ok(std::fs::write(release.join(FILE), serde_json::to_string_pretty(self)? + "\n")?)
    }

    pub fn expectations(&self, source: Source) -> &Expectations {
        match source {
            Source::Directories | Source::DirectoriesWithoutStore => &self.directories,
            Source::Backup => &self.backup,
            Source::Exports => &self.exports,
        }
    }
}

impl Expectations {
    pub async fn check(&self, cluster: &Cluster) -> Result<()> {
        for node in 0..cluster.nodes.len() {
            let client = cluster.client_of(node)?;

            for (name, ledger) in &self.flows {
                let stored = stored_numbers(&client, name).await?;
                ledger.check(&stored).with_context(|| format!("the flow {name} on node {}", node + 1))?;
            }
        }

        let now_s = now()?.as_secs();
        let valid = self.answers.iter().filter(|answer| answer.expires_s.is_none_or(|end| now_s < end));

        // Each node reads the payloads from its own log, so the nodes take turns.
        for (Answer { question, answer, .. }, node) in valid.zip((0..cluster.nodes.len()).cycle()) {
            let found = question.ask(cluster, node).await;
            found.and_then(|found| compare(answer, &found)).with_context(|| format!("{question:?}"))?;
        }
        Ok(())
    }
}

/// The time since 1970.
#[expect(clippy::disallowed_methods, reason = "real nodes use the same clock")]
pub fn now() -> Result<Duration> {
    Ok(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?)
}

/// Checks that two values are equal, except that the objects in `found` may have further keys.
fn compare(recorded: &Json, found: &Json) -> Result<()> {
    match (recorded, found) {
        (Json::Object(recorded), Json::Object(found)) => recorded.iter().try_for_each(|(key, value)| {
            let other = found.get(key).with_context(|| format!("the key {key} is missing"))?;
            compare(value, other).with_context(|| format!("in {key}"))
        }),
        (Json::Array(recorded), Json::Array(found)) if recorded.len() == found.len() => {
            recorded.iter().zip(found).enumerate().try_for_each(|(index, (value, other))| {
                compare(value, other).with_context(|| format!("in item {index}"))
            })
        }
        _ => {
            ensure!(recorded == found, "the record has {recorded}, but the cluster has {found}");
            Ok(())
        }
    }
}

#[test]
fn answer_may_only_gain_keys() {
    use serde_json::json;
    let recorded = json!({ "messages": [{ "payload": "a" }] });

    assert!(compare(&recorded, &json!({ "messages": [{ "payload": "a", "new": 1 }], "new": 1 })).is_ok());
    for messages in [json!([]), json!([{}]), json!([{ "payload": "b" }]), json!([{ "payload": "a" }, {}])] {
        assert!(compare(&recorded, &json!({ "messages": messages })).is_err(), "{messages}");
    }
}
