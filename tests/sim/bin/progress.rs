//! The progress bar and the final summary of a run of many seeds.

use indicatif::{ProgressBar, ProgressStyle};
use quorate_sim::{OPERATOR_PROBES, PROBES, Report, missing_probes};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Totals over the seeds that have finished, with the progress bar that shows them.
pub(crate) struct Progress {
    bar: ProgressBar,
    started: Instant,
    seeds: u64,
    failed: u64,
    simulated: Duration,
    confirmed: u64,
    faults: u64,
    /// Total number of hits of each probe.
    probe_hits: BTreeMap<String, u64>,
    /// Number of seeds that reached each probe.
    seeds_with_hit: BTreeMap<String, u64>,
}

impl Progress {
    /// Creates the progress bar. `seeds` is the number of seeds to run, or `None` if the run is limited by time.
    pub(crate) fn new(seeds: Option<u64>) -> Self {
        let bar = match seeds {
            Some(seeds) => ProgressBar::new(seeds),
            None => ProgressBar::new_spinner(),
        };
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} {elapsed} {msg}") {
            bar.set_style(style);
        }
        Self {
            bar,
            started: Instant::now(),
            seeds: 0,
            failed: 0,
            simulated: Duration::ZERO,
            confirmed: 0,
            faults: 0,
            probe_hits: BTreeMap::new(),
            seeds_with_hit: BTreeMap::new(),
        }
    }

    /// Adds the report of one seed to the totals. Prints a failure immediately.
    pub(crate) fn add(&mut self, report: &Report, bug: Option<&str>) {
        self.seeds += 1;
        self.simulated += report.simulated;
        self.confirmed += report.confirmed as u64;
        self.faults += report.faults;
        for (probe, count) in &report.probe_hits {
            *self.probe_hits.entry(probe.clone()).or_default() += count;
            *self.seeds_with_hit.entry(probe.clone()).or_default() += 1;
        }
        if report.violation.is_some() {
            self.failed += 1;
            self.bar.suspend(|| println!("{}", report.explain(bug)));
        }
        self.bar.set_message(self.rates());
        self.bar.inc(1);
    }

    fn rates(&self) -> String {
        let seconds = self.started.elapsed().as_secs_f64().max(0.001);
        #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
        let seeds = self.seeds as f64 / seconds * 3_600.0;
        let simulated = self.simulated.as_secs_f64() / seconds;
        format!("{} failed, {seeds:.0} seeds/h, {simulated:.0} simulated s/s", self.failed)
    }

    /// Removes the progress bar and prints the totals.
    pub(crate) fn print_totals(&self) {
        self.bar.finish_and_clear();
        println!(
            "{} seeds in {:.0?}: {}; {} messages confirmed under {} faults",
            self.seeds,
            self.started.elapsed(),
            self.rates(),
            self.confirmed,
            self.faults
        );
    }

    /// Prints how often each probe was reached.
    pub(crate) fn print_probes(&self, has_operator: bool) {
        println!("probes (total hits, seeds with a hit):");
        for probe in if has_operator { OPERATOR_PROBES } else { PROBES } {
            let count = |counts: &BTreeMap<String, u64>| counts.get(*probe).copied().unwrap_or_default();
            println!("{:>9} {:>6}  {probe}", count(&self.probe_hits), count(&self.seeds_with_hit));
        }
        let missing = missing_probes(&self.probe_hits);
        if !has_operator && !missing.is_empty() {
            println!("never reached: {}", missing.join(", "));
        }
    }
}
