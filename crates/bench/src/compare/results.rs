//! The results of all benchmarks, as stored in `benchmarks.json`, and their medians. The field names are part of that
//! file's format.

use crate::backlog::BacklogResult;
use crate::brokers::Broker;
use crate::failover::FailoverResult;
use anyhow::{Context, Result};
use quorate_bench::Report;
use quorate_processes::Usage;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The result of one workload against one broker in one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// The command-line arguments of the run that produced this result.
    #[serde(default)]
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
    /// Bytes written to the block device per published message, including writes of other processes.
    #[serde(default)]
    pub(crate) disk_bytes: Option<f64>,
    /// Bytes that the leader wrote to files and sockets per published message. Set only for workloads that place
    /// consumers relative to the leader.
    #[serde(default)]
    pub(crate) leader_bytes: Option<f64>,
    /// Resident memory of all nodes at the end of the workload.
    pub(crate) memory_megabytes: f64,
}

impl Costs {
    #[expect(clippy::cast_precision_loss, reason = "shown with two digits")]
    pub(crate) fn new(report: &Report, nodes: Usage, client_cpu_seconds: f64) -> Self {
        let per_message = 1.0 / (report.publish.messages.max(1) as f64);
        Self {
            node_cpu_us: nodes.cpu_seconds * 1e6 * per_message,
            client_cpu_us: client_cpu_seconds * 1e6 * per_message,
            written_bytes: nodes.written_bytes * per_message,
            disk_bytes: None,
            leader_bytes: None,
            memory_megabytes: nodes.memory_bytes / 1e6,
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "shown without a fraction")]
    pub(crate) fn set_disk_bytes(&mut self, report: &Report, bytes: Option<u64>) -> &mut Self {
        self.disk_bytes = bytes.map(|bytes| bytes as f64 / report.publish.messages.max(1) as f64);
        self
    }

    #[expect(clippy::cast_precision_loss, reason = "shown without a fraction")]
    pub(crate) fn set_leader_bytes(&mut self, report: &Report, bytes: Option<f64>) -> &mut Self {
        self.leader_bytes = bytes.map(|bytes| bytes / report.publish.messages.max(1) as f64);
        self
    }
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
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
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
        let middle = values.len() / 2;
        let upper = *values.get(middle)?;
        let lower = *values.get(values.len().saturating_sub(1) / 2)?;
        Some(Self { median: f64::midpoint(lower, upper), min, max })
    }
}

/// The name of the results file in the output directory.
pub(crate) const RESULTS_FILE: &str = "benchmarks.json";

/// The results of one or more runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    /// Descriptions of the machines, and the versions of the third-party brokers.
    #[serde(default)]
    pub(crate) about: Vec<String>,
    #[serde(default)]
    pub(crate) measurements: Vec<Measurement>,
    #[serde(default)]
    pub(crate) backlogs: Vec<BacklogResult>,
    #[serde(default)]
    pub(crate) failovers: Vec<FailoverResult>,
}

impl Results {
    pub(crate) fn add(&mut self, measurement: Measurement) {
        self.measurements.push(measurement);
    }

    /// Loads the results of earlier runs from a directory. Returns empty results if the file does not exist.
    pub(crate) fn load(directory: &Path) -> Result<Self> {
        let path = directory.join(RESULTS_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).with_context(|| format!("reading {}", path.display()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("reading {}", path.display())),
        }
    }

    /// Merges in the results of a later run. A workload or backlog size that was measured again replaces the old
    /// results of all brokers, because only numbers from the same run are comparable. Failover results are replaced per
    /// broker.
    pub(crate) fn merge(mut self, later: Self) -> Self {
        self.measurements.retain(|old| later.measurements.iter().all(|new| new.workload != old.workload));
        self.backlogs.retain(|old| later.backlogs.iter().all(|new| new.size() != old.size()));
        self.failovers.retain(|old| later.failovers.iter().all(|new| new.broker != old.broker));
        let new = later.about.into_iter().filter(|new| !self.about.contains(new));
        let new: Vec<_> = new.collect();
        self.about.extend(new);
        self.measurements.extend(later.measurements);
        self.backlogs.extend(later.backlogs);
        self.failovers.extend(later.failovers);
        self
    }

    /// Returns the distinct command lines that produced these results.
    pub(crate) fn commands(&self) -> Vec<&str> {
        let mut commands = Vec::new();
        let all = self.measurements.iter().map(|m| &m.command);
        let all = all.chain(self.backlogs.iter().map(|b| &b.command));
        for command in all.chain(self.failovers.iter().map(|f| &f.command)) {
            if !commands.contains(&command.as_str()) {
                commands.push(command);
            }
        }
        commands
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

    /// Returns the brokers that have workload measurements, in the order of [`Broker::ALL`].
    pub(crate) fn brokers(&self) -> Vec<Broker> {
        let was_measured = |broker: &Broker| self.measurements.iter().any(|m| m.broker == *broker);
        Broker::ALL.into_iter().filter(was_measured).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Spread;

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
