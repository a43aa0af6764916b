//! Checks that every name which a release has offered to programs still exists: its commands, options, settings,
//! metrics, routes and so on.
//!
//! The names of a release are in `tests/frozen/VERSION/names.txt`, and nothing rewrites that file. A name may disappear
//! only if the changelog gives its [upgrade step](changelog).
//!
//! Names come from the generated reference pages where possible, because other tests compare those pages with the code.
//! The other names come from the code itself.

mod changelog;
mod commands;
mod exit_statuses;
mod json_keys;
mod name;
mod protobuf;
mod routes;
mod schemas;
mod serde_types;
mod tables;
mod words;

use crate::source::Violation;
use crate::workspace::Workspace;
use anyhow::{Context, Result, ensure};
use cargo_metadata::semver::Version;
use name::Name;
use quorate_types::Reason;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const FROZEN_FOLDER: &str = "tests/frozen";
const LIST_FILE: &str = "names.txt";
const CHANGELOG: &str = "CHANGELOG.md";

type Extractor = fn(&Workspace) -> Result<Vec<Name>>;

const EXTRACTORS: &[(&str, Extractor)] = &[
    ("commands and options", commands::in_reference),
    ("aliases of commands", commands::aliases),
    ("exit statuses", exit_statuses::extract),
    ("reasons", reasons),
    ("settings of nodes", tables::node_settings),
    ("settings of queues and topics", tables::object_settings),
    ("metrics", tables::metrics),
    ("keys of JSON output", json_keys::extract),
    ("routes of the management API", routes::management),
    ("routes for health and metrics", routes::monitoring),
    ("names of the HTTP API", schemas::http_api),
    ("values of the chart", schemas::chart_values),
    ("protobuf definitions", protobuf::extract),
];

/// The list of one release.
struct Release {
    version: Version,
    names: Vec<Name>,
}

/// Writes the list of the present tree into `folder`.
pub fn freeze(workspace: &Workspace, folder: &Path) -> Result<()> {
    let mut names = extract(workspace)?;
    names.extend(words::public(workspace)?);

    let lines: BTreeSet<String> = names.iter().map(|name| format!("{name}\n")).collect();
    Ok(std::fs::write(folder.join(LIST_FILE), String::from_iter(lines))?)
}

/// Reports the names of all releases that have disappeared without an upgrade step.
pub fn check(workspace: &Workspace) -> Result<Vec<Violation>> {
    let changelog = read(workspace, CHANGELOG)?;
    let objects = json_keys::Objects::load(workspace)?;
    let mut present = extract(workspace)?;
    present.extend(words::all(workspace));

    let mut violations = Vec::new();
    for release in releases(workspace)? {
        let excused = changelog::removed_after(&changelog, &release.version);
        let moved = objects.moved_keys(&release.names);
        let is_missing = |name: &&Name| [&present, &moved, &excused].iter().all(|set| !set.contains(name));

        violations.extend(release.names.iter().filter(is_missing).map(|name| Violation {
            path: PathBuf::from(CHANGELOG),
            line: 1,
            message: changelog::advice(name, &release.version),
        }));
    }
    Ok(violations)
}

fn extract(workspace: &Workspace) -> Result<BTreeSet<Name>> {
    let mut all = BTreeSet::new();

    for (subject, extractor) in EXTRACTORS {
        let names = extractor(workspace).with_context(|| format!("cannot extract the {subject}"))?;
        ensure!(!names.is_empty(), "found no {subject}: adapt their extractor in tests/tidy/names");
        all.extend(names);
    }
    Ok(all)
}

/// The kind belongs to the name, because it tells a program whether to retry.
fn reasons(_: &Workspace) -> Result<Vec<Name>> {
    let name = |reason: &Reason| {
        let kind = format!("{:?}", reason.kind()).to_lowercase();
        Name::new("reason", format!("{} ({kind})", reason.code()))
    };

    Ok(Reason::ALL.iter().map(name).collect())
}

fn releases(workspace: &Workspace) -> Result<Vec<Release>> {
    let mut releases = Vec::new();

    for folder in quorate_fuzz::frozen_releases() {
        let version = Version::parse(&folder.file_name().unwrap_or_default().to_string_lossy())?;
        let list = read(workspace, &format!("{FROZEN_FOLDER}/{version}/{LIST_FILE}"))?;
        let names: Vec<Name> = list.lines().map(str::parse).collect::<Result<_>>()?;
        ensure!(!names.is_empty(), "the list of {version} is empty");

        releases.push(Release { version, names });
    }
    Ok(releases)
}

fn read(workspace: &Workspace, path: &str) -> Result<String> {
    std::fs::read_to_string(workspace.root.join(path)).with_context(|| format!("cannot read {path}"))
}
