//! The results of all benchmarks, as stored in `benchmarks.json`, and their medians. The field names are part of that
//! file's format.

use crate::amqp::AmqpResult;
use crate::backlog::BacklogResult;
use crate::brokers::Broker;
use crate::everyday::EverydayResult;
use crate::failover::FailoverResult;
use crate::memory::MemoryResult;
use crate::mqtt::MqttResult;
use crate::ordinary::OrdinaryResult;
use crate::perf_test::PerfTestResult;
use anyhow::{Context, Result};
use quorate_bench::Report;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// The result of one workload against one broker in one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// The command-line arguments of the run that produced this result.
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) workload: String,
    pub(crate) report: Report,
    pub(crate) costs: Costs,
}

/// The resources that a workload used.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Costs {
    /// CPU time of all nodes per published message, in microseconds.
    pub(crate) node_cpu_us: f64,
    /// CPU time of the load generator per published message, in microseconds.
    pub(crate) client_cpu_us: f64,
    /// Bytes that the nodes wrote to storage per published message, according to the kernel's per-process counters.
    pub(crate) written_bytes: f64,
    /// Bytes written to the block device per published message, including writes of other processes. `None` if the
    /// device has no statistics.
    pub(crate) disk_bytes: Option<f64>,
    /// Bytes that the leader wrote to files and sockets per published message. Set only for workloads that place
    /// consumers relative to the leader.
    pub(crate) leader_bytes: Option<f64>,
    /// Resident memory of all nodes at the end of the workload.
    pub(crate) memory_megabytes: f64,
}

impl Measurement {
    /// Formats the result as one line for the terminal.
    pub(crate) fn summary_line(&self) -> String {
        let publish = &self.report.publish;
        let mut line = format!(
            "{}, {}: {:.0}/s, {:.1} MB/s, p50 {:.2} ms, p99 {:.2} ms",
            self.broker.title(),
            self.workload,
            publish.messages_per_second,
            publish.megabytes_per_second,
            publish.latency_ms.p50,
            publish.latency_ms.p99
        );
        if let Some(deliver) = &self.report.deliver {
            line += &format!(
                "; delivered {:.0}/s, p50 {:.2} ms, p99 {:.2} ms",
                deliver.messages_per_second, deliver.latency_ms.p50, deliver.latency_ms.p99
            );
        }
        line + &format!("; {:.1} µs of node CPU per message", self.costs.node_cpu_us)
    }
}

/// The median and range of a set of values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// Returns `None` if there are no values.
    pub(crate) fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let (min, max) = (*values.first()?, *values.last()?);
        let upper = *values.get(values.len() / 2)?;
        let lower = *values.get(values.len().saturating_sub(1) / 2)?;
        Some(Self { median: f64::midpoint(lower, upper), min, max })
    }
}

/// Returns the distinct values in ascending order.
pub(crate) fn distinct<T: Ord>(values: impl Iterator<Item = T>) -> Vec<T> {
    values.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The name of the results file in the output directory.
pub(crate) const RESULTS_FILE: &str = "benchmarks.json";

/// The results of one or more runs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Results {
    /// The commit from which the measured Quorate was built.
    pub(crate) commit: String,
    /// Descriptions of the machines, and the versions of the third-party brokers.
    pub(crate) about: Vec<String>,
    pub(crate) measurements: Vec<Measurement>,
    pub(crate) backlogs: Vec<BacklogResult>,
    pub(crate) memory: Vec<MemoryResult>,
    pub(crate) failovers: Vec<FailoverResult>,
    pub(crate) amqp: Vec<AmqpResult>,
    pub(crate) everyday: Vec<EverydayResult>,
    pub(crate) ordinary: Vec<OrdinaryResult>,
    pub(crate) perf_test: Vec<PerfTestResult>,
    pub(crate) mqtt: Vec<MqttResult>,
}

impl Results {
    /// Loads the results of earlier runs from a directory. Returns empty results if the file does not exist.
    pub(crate) fn load(directory: &Path) -> Result<Self> {
        let path = directory.join(RESULTS_FILE);
        let reading = || format!("reading {}", path.display());
        match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes.with_context(reading)?).with_context(reading),
        }
    }

    /// Formats the results with one measurement per line, so that a diff shows which ones were repeated.
    pub(crate) fn to_json(&self) -> Result<String> {
        let Self {
            commit,
            about,
            measurements,
            backlogs,
            memory,
            failovers,
            amqp,
            everyday,
            ordinary,
            perf_test,
            mqtt,
        } = self;
        let fields = [
            format!("  \"commit\": {}", serde_json::to_string(commit)?),
            json_list("about", about)?,
            json_list("measurements", measurements)?,
            json_list("backlogs", backlogs)?,
            json_list("memory", memory)?,
            json_list("failovers", failovers)?,
            json_list("amqp", amqp)?,
            json_list("everyday", everyday)?,
            json_list("ordinary", ordinary)?,
            json_list("perf_test", perf_test)?,
            json_list("mqtt", mqtt)?,
        ];
        Ok(format!("{{\n{}\n}}\n", fields.join(",\n")))
    }

    /// Merges in the results of a later run. A workload or backlog size that was measured again replaces the old
    /// results of all brokers, because only numbers from the same run are comparable. Failover and memory results are replaced per
    /// broker. Results of another commit replace all old ones.
    pub(crate) fn merge(mut self, mut later: Self) -> Self {
        if self.commit != later.commit {
            return later;
        }

        self.measurements.retain(|old| later.measurements.iter().all(|new| new.workload != old.workload));
        self.backlogs.retain(|old| later.backlogs.iter().all(|new| new.size() != old.size()));
        self.ordinary.retain(|old| later.ordinary.iter().all(|new| new.workload != old.workload));
        self.failovers.retain(|old| later.failovers.iter().all(|new| new.broker != old.broker));
        self.memory
            .retain(|old| later.memory.iter().all(|new| (new.broker, new.kind) != (old.broker, old.kind)));
        later.about.retain(|new| !self.about.contains(new));
        self.about.extend(later.about);
        self.measurements.extend(later.measurements);
        self.backlogs.extend(later.backlogs);
        self.ordinary.extend(later.ordinary);
        self.memory.extend(later.memory);
        self.failovers.extend(later.failovers);
        if !later.amqp.is_empty() {
            self.amqp = later.amqp;
        }
        if !later.everyday.is_empty() {
            self.everyday = later.everyday;
        }
        if !later.perf_test.is_empty() {
            self.perf_test = later.perf_test;
        }
        if !later.mqtt.is_empty() {
            self.mqtt = later.mqtt;
        }
        self
    }

    /// Returns the median and range of a metric over all rounds.
    pub(crate) fn spread(
        &self,
        broker: Broker,
        workload: &str,
        metric: impl Fn(&Measurement) -> Option<f64>,
    ) -> Option<Spread> {
        let matching = self.measurements.iter().filter(|m| m.broker == broker && m.workload == workload);
        Spread::of(matching.filter_map(metric).collect())
    }

    /// Returns the median and range of the rates that PerfTest has measured.
    pub(crate) fn perf_test_spread(&self, broker: Broker) -> Option<Spread> {
        let matching = self.perf_test.iter().filter(|result| result.broker == broker);
        Spread::of(matching.map(|result| result.received_per_second).collect())
    }

    /// Returns the brokers that have workload measurements.
    pub(crate) fn brokers(&self) -> Vec<Broker> {
        distinct(self.measurements.iter().map(|m| m.broker))
    }
}

/// Formats a field of a JSON object whose value is a list, with one item per line.
fn json_list(name: &str, items: &[impl Serialize]) -> Result<String> {
    let mut lines = Vec::new();
    for item in items {
        lines.push(format!("\n    {}", serde_json::to_string(item)?));
    }
    Ok(format!("  \"{name}\": [{}\n  ]", lines.join(",")))
}

#[cfg(test)]
mod tests {
    use super::{Results, Spread};

    #[test]
    fn results_are_written_with_one_item_per_line() {
        let results = Results { about: vec!["a".to_owned(), "b".to_owned()], ..Results::default() };

        let text = results.to_json().unwrap();

        assert!(text.contains("\n    \"a\",\n    \"b\"\n"), "{text}");
        assert_eq!(serde_json::from_str::<Results>(&text).unwrap().about, results.about);
    }

    #[test]
    fn results_of_another_commit_replace_the_old_ones() {
        let results = |commit: &str, about: &str| Results {
            commit: commit.to_owned(),
            about: vec![about.to_owned()],
            ..Results::default()
        };

        assert_eq!(results("a1", "old").merge(results("a1", "new")).about, ["old", "new"]);
        assert_eq!(results("a1", "old").merge(results("b2", "new")).about, ["new"]);
    }

    #[test]
    fn median_of_even_count_is_the_mean_of_the_middle_values() {
        let median = |values: &[f64]| Spread::of(values.to_vec()).map(|s| s.median);
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0]), Some(3.0));
        assert_eq!(median(&[9.0, 1.0, 4.0]), Some(4.0));
        assert_eq!(median(&[4.0, 1.0, 9.0, 2.0]), Some(3.0));
        let spread = Spread::of(vec![2.0, 8.0, 5.0]);
        assert_eq!(spread, Some(Spread { median: 5.0, min: 2.0, max: 8.0 }));
    }
}
