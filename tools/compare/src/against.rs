//! `--against PATH`: checks whether one Quorate binary is slower than another.
//!
//! The *candidate* (`--quorate`) and the *baseline* (`--against`) each run a cluster, at the same time. Each workload
//! runs on one cluster and then on the other. The order alternates between rounds, so that a machine that slows down
//! affects both binaries equally.
//!
//! A workload passes if its [`Ratios`] are within [`SPEED_RATIO_MIN`] and [`CPU_RATIO_MAX`]. A failure can be noise, so
//! the workload is then measured in a second set of rounds. It counts as slower only if it fails in both sets.

use crate::brokers::{Broker, Paths};
use crate::measure;
use crate::report::thousands;
use crate::results::{Measurement, Results};
use crate::workloads::Workload;
use anyhow::{Result, ensure};
use std::fmt;

/// The lowest speed that passes, relative to the baseline. Smaller differences are usually noise of the disk.
const SPEED_RATIO_MIN: f64 = 0.9;

/// The highest CPU time per message that passes, relative to the baseline. It reveals a slower candidate even if the
/// disk limits the speed of both binaries.
const CPU_RATIO_MAX: f64 = 1.1;

/// With fewer rounds the medians vary too much for a verdict.
const ROUNDS_MIN: u32 = 5;

/// The default of `--workloads`. Covers publishing, delivery and latency. Each workload takes about a minute in total.
pub(crate) const WORKLOADS: &str =
    "w1,w64,w4096,16k,e2e,fan5,fan50,topics,open1k,open5k,connections,connections1,prefetch300";
/// The workloads that run over AMQP. They resemble typical AMQP applications.
pub(crate) const AMQP_WORKLOADS: [&str; 5] =
    ["connections1", "prefetch300", "prefetch1", "fan1000", "fan1000-10"];

/// The results of both binaries under all workloads.
#[derive(Debug)]
pub(crate) struct Comparison {
    rows: Vec<Row>,
    /// Every measurement of both sets of rounds.
    pub(crate) results: Results,
    measurements_expected: usize,
}

/// Compares the candidate with the baseline, and repeats the workloads that may be slower.
pub(crate) async fn compare(rounds: u32, paths: &Paths, workloads: &[Workload]) -> Result<Comparison> {
    let mut results = measure_set(rounds, paths, workloads).await?;
    let mut rows = compute_verdicts(workloads, &results, rounds, Set::First);
    let suspects: Vec<Workload> = workloads_judged(&rows, Verdict::Suspect).cloned().collect();
    if !suspects.is_empty() {
        eprintln!("{} of {} workloads may be slower: measuring them again", suspects.len(), workloads.len());
        let repeated = measure_set(rounds, paths, &suspects).await?;
        rows.extend(compute_verdicts(&suspects, &repeated, rounds, Set::Repeat));
        results.measurements.extend(repeated.measurements);
    }
    let measurements_expected = (workloads.len() + suspects.len()) * 2 * rounds as usize;
    Ok(Comparison { rows, results, measurements_expected })
}

impl Comparison {
    /// Fails if a workload is slower, or if a measurement is missing. [`Verdict::TooFewRounds`] is not a failure.
    pub(crate) fn check(&self) -> Result<()> {
        let expected = self.measurements_expected;
        let failed = expected.saturating_sub(self.results.measurements.len());
        ensure!(failed == 0, "{failed} of {expected} measurements failed: see the lines with FAILED");
        let slower: Vec<&str> = workloads_judged(&self.rows, Verdict::Slower).map(|w| w.name).collect();
        ensure!(slower.is_empty(), "slower than the baseline: {}", slower.join(", "));
        Ok(())
    }
}

/// Measures all rounds of some workloads.
async fn measure_set(rounds: u32, paths: &Paths, workloads: &[Workload]) -> Result<Results> {
    let mut results = Results::default();
    for round in 1..=rounds {
        let label = format!("{round}/{rounds}");
        measure::run_round(&label, &order(round), paths, workloads, &mut results).await?;
    }
    Ok(results)
}

/// The order in which the two binaries are measured in a round.
fn order(round: u32) -> [Broker; 2] {
    if round.is_multiple_of(2) {
        [Broker::Quorate, Broker::QuorateBaseline]
    } else {
        [Broker::QuorateBaseline, Broker::Quorate]
    }
}

/// The metric by which a workload's speed is judged.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Metric {
    /// Messages per second: delivered ones if the workload has consumers, else confirmed ones.
    Throughput,
    /// Median latency in milliseconds at a fixed rate: until the delivery if the workload has consumers, else until the
    /// confirm. Higher percentiles vary too much between rounds.
    Latency,
}

impl Metric {
    fn of(workload: &Workload) -> Self {
        if workload.is_saturated() { Self::Throughput } else { Self::Latency }
    }

    fn read(self, measurement: &Measurement) -> f64 {
        let report = &measurement.report;
        let stage = report.deliver.as_ref().unwrap_or(&report.publish);
        match self {
            Self::Throughput => stage.messages_per_second,
            Self::Latency => stage.latency_ms.p50,
        }
    }

    /// The speed of the candidate relative to the baseline: below 1 the candidate is slower.
    fn ratio(self, baseline: f64, candidate: f64) -> f64 {
        match self {
            Self::Throughput => candidate / baseline,
            Self::Latency => baseline / candidate,
        }
    }

    fn format(self, median: f64) -> String {
        match self {
            Self::Throughput => thousands(&format!("{median:.0}")) + "/s",
            Self::Latency => format!("{median:.2} ms"),
        }
    }
}

/// The candidate's medians relative to the baseline's.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Ratios {
    /// Below 1 the candidate is slower.
    speed: f64,
    /// The CPU time of all nodes per message. Above 1 the candidate needs more.
    cpu: f64,
}

/// The rounds that a ratio comes from.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Set {
    First,
    /// The second set of rounds, only for workloads that the first set made [`Verdict::Suspect`].
    Repeat,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    NotSlower,
    /// Outside the limits in the first set of rounds: has to be measured again.
    Suspect,
    /// Outside the limits in both sets.
    Slower,
    TooFewRounds,
}

impl Verdict {
    fn of(ratios: Ratios, rounds: u32, set: Set) -> Self {
        match set {
            _ if rounds < ROUNDS_MIN => Self::TooFewRounds,
            _ if ratios.speed >= SPEED_RATIO_MIN && ratios.cpu <= CPU_RATIO_MAX => Self::NotSlower,
            Set::First => Self::Suspect,
            Set::Repeat => Self::Slower,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::NotSlower => "not slower",
            Self::Suspect => "measured again, see below",
            Self::Slower => "slower",
            Self::TooFewRounds => "none: fewer than 5 rounds",
        }
    }
}

/// One workload in one set of rounds.
#[derive(Debug)]
struct Row {
    workload: Workload,
    metric: Metric,
    /// Medians over the rounds.
    baseline: f64,
    candidate: f64,
    ratios: Ratios,
    verdict: Verdict,
}

impl Row {
    /// Returns `None` if a binary never completed the workload.
    fn of(workload: &Workload, results: &Results, rounds: u32, set: Set) -> Option<Self> {
        let metric = Metric::of(workload);
        let speed = |m: &Measurement| Some(metric.read(m));
        let baseline = results.spread(Broker::QuorateBaseline, workload.name, speed)?.median;
        let candidate = results.spread(Broker::Quorate, workload.name, speed)?.median;

        let cpu = |m: &Measurement| Some(m.costs.node_cpu_us);
        let baseline_cpu = results.spread(Broker::QuorateBaseline, workload.name, cpu)?.median;
        let candidate_cpu = results.spread(Broker::Quorate, workload.name, cpu)?.median;

        let ratios = Ratios { speed: metric.ratio(baseline, candidate), cpu: candidate_cpu / baseline_cpu };
        let verdict = Verdict::of(ratios, rounds, set);
        Some(Self { workload: workload.clone(), metric, baseline, candidate, ratios, verdict })
    }
}

/// Returns one row for each workload that both binaries completed at least once.
fn compute_verdicts(workloads: &[Workload], results: &Results, rounds: u32, set: Set) -> Vec<Row> {
    workloads.iter().filter_map(|workload| Row::of(workload, results, rounds, set)).collect()
}

/// The workloads that have received this verdict.
fn workloads_judged(rows: &[Row], verdict: Verdict) -> impl Iterator<Item = &Workload> {
    rows.iter().filter(move |row| row.verdict == verdict).map(|row| &row.workload)
}

/// Formats the comparison as a table for the terminal.
impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |[workload, title, baseline, candidate, speed, cpu, verdict]: [&str; 7]| {
            writeln!(
                f,
                "{workload:<12} {title:<33} {baseline:>11} {candidate:>11} {speed:>6} {cpu:>6}  {verdict}"
            )
        };
        line(["workload", "", "baseline", "candidate", "speed", "CPU", "verdict"])?;
        for row in &self.rows {
            let [baseline, candidate] = [row.baseline, row.candidate].map(|median| row.metric.format(median));
            let speed = format!("{:.3}", row.ratios.speed);
            let cpu = format!("{:.3}", row.ratios.cpu);
            line([
                row.workload.name,
                row.workload.title,
                &baseline,
                &candidate,
                &speed,
                &cpu,
                row.verdict.text(),
            ])?;
        }
        write!(
            f,
            "\nValues are medians over the rounds. Speed and CPU time per message are relative to the baseline."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_below_one_means_slower_for_throughput_and_latency() {
        let near = |ratio: f64, expected: f64| assert!((ratio - expected).abs() < 1e-9, "{ratio}");
        near(Metric::Throughput.ratio(1_000.0, 900.0), 0.9);
        near(Metric::Throughput.ratio(1_000.0, 1_100.0), 1.1);
        near(Metric::Latency.ratio(0.9, 1.0), 0.9);
        near(Metric::Latency.ratio(1.1, 1.0), 1.1);
    }

    #[test]
    fn each_binary_is_first_in_every_other_round() {
        let first: Vec<Broker> = (1..=4).map(|round| order(round)[0]).collect();
        let (baseline, candidate) = (Broker::QuorateBaseline, Broker::Quorate);
        assert_eq!(first, [baseline, candidate, baseline, candidate]);
        assert!((1..=4).all(|round| order(round)[0] != order(round)[1]));
    }

    #[test]
    fn workload_is_slower_only_if_both_sets_are_outside_the_limits() {
        let at_limits = Ratios { speed: 0.9, cpu: 1.1 };
        assert_eq!(Verdict::of(at_limits, 5, Set::First), Verdict::NotSlower);
        assert_eq!(Verdict::of(at_limits, 5, Set::Repeat), Verdict::NotSlower);

        for ratios in [Ratios { speed: 0.899, cpu: 0.5 }, Ratios { speed: 2.0, cpu: 1.101 }] {
            assert_eq!(Verdict::of(ratios, 5, Set::First), Verdict::Suspect);
            assert_eq!(Verdict::of(ratios, 5, Set::Repeat), Verdict::Slower);
        }
    }

    #[test]
    fn fewer_than_five_rounds_give_no_verdict() {
        assert_eq!(Verdict::of(Ratios { speed: 0.5, cpu: 1.0 }, 4, Set::First), Verdict::TooFewRounds);
        assert_eq!(Verdict::of(Ratios { speed: 1.5, cpu: 1.0 }, 4, Set::First), Verdict::TooFewRounds);
    }
}
