//! Replays the logs that each release has frozen in `tests/frozen`, and checks that this tree computes the same results.
//!
//! A replica of a release and a replica of this tree can be in the same group, and a node replays its old log after an upgrade. So at
//! the version of a release, every reply, effect, row and step of work must stay as it was.

mod log;
mod recorder;

pub(crate) use recorder::Recorder;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use log::{Log, Logs};
use prost::Message;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

/// The file in the folder of a release.
const FILE: &str = "logs.gz";

/// `cargo test` replays only the logs of this test.
const SCENARIOS: &str = "machine::scenarios::scenarios_produce_their_expected_output";

#[test]
fn frozen_scenarios_replay_to_the_results_of_their_release() {
    check_replay(|log| log.test == SCENARIOS);
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn frozen_logs_replay_to_the_results_of_their_release() {
    check_replay(|log| log.test != SCENARIOS);
}

fn check_replay(is_selected: fn(&Log) -> bool) {
    let mut differences = Vec::new();

    for release in quorate_fuzz::frozen_releases() {
        let mut logs = read(&release.join(FILE));
        logs.retain(is_selected);
        assert!(logs.len() > 100, "{} has only {} logs", release.display(), logs.len());

        let name = release.file_name().unwrap().display();
        differences
            .extend(logs.iter().filter_map(Log::first_difference).map(|text| format!("{name}: {text}")));
    }

    assert!(
        differences.is_empty(),
        "{} logs have other results than in their release:\n{}\n\nA cluster would diverge during an upgrade. Follow the recipes \
         under \"Keep upgrades working\" in CONTRIBUTING.md.",
        differences.len(),
        differences[..differences.len().min(5)].join("\n")
    );
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn replay_notices_a_changed_entry_and_changed_limits() {
    let logs = read(&quorate_fuzz::frozen_releases()[0].join(FILE));
    let log = logs.iter().find(|log| log.rows.is_empty() && log.entries.len() > 2).unwrap();

    let mut later = log.clone();
    later.entries[2].timestamp_ms += 1;
    assert!(later.first_difference().unwrap().contains("entry 2"));

    let other_rows = logs.iter().find(|other| other.group == log.group && !other.rows.is_empty()).unwrap();
    let mut limited = log.clone();
    limited.rows = other_rows.rows.clone();
    assert!(limited.first_difference().unwrap().contains("entry 0"));
}

/// Runs all other tests of this program, and freezes the logs that they apply.
#[test]
#[ignore = "`cargo xtask freeze` runs it"]
fn freeze_logs() {
    let Some(release) = quorate_fuzz::folder_to_freeze() else { return };
    let folder = tempfile::tempdir().unwrap();
    recorder::record_all_tests(folder.path());

    let files = fs::read_dir(folder.path()).unwrap().map(|file| fs::read(file.unwrap().path()).unwrap());

    // A log begins with the name of its test, and similar logs compress better next to each other.
    let sorted = BTreeSet::from_iter(files);
    let mut logs = Vec::from_iter(sorted.iter().map(|bytes| Log::decode(bytes.as_slice()).unwrap()));
    logs.iter_mut().for_each(Log::record_results);

    let mut file = GzEncoder::new(File::create_new(release.join(FILE)).unwrap(), Compression::best());
    file.write_all(&Logs { logs }.encode_to_vec()).unwrap();
    file.finish().unwrap();
}

fn read(path: &Path) -> Vec<Log> {
    let mut bytes = Vec::new();
    GzDecoder::new(File::open(path).unwrap()).read_to_end(&mut bytes).unwrap();

    Logs::decode(bytes.as_slice()).unwrap().logs
}
