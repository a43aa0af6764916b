//! Tests that everything a past release has stored opens in this one.
//!
//! Each folder of `tests/frozen` has an archive with the files that its release wrote, and a record of the answers that this release
//! gave to clients after it had opened them. The binary under test must give the same answers. [`freeze`] writes both files.

mod archive;
mod contents;
mod deliveries;
mod freeze;
mod question;
mod record;
mod source;

use anyhow::{Context, Result};
use quorate_machine::Machine;
use record::Record;
use source::Source;
use std::path::Path;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_of_killed_nodes_open_whole() -> Result<()> {
    check_each_release(Source::Directories).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_without_their_row_store_open_whole() -> Result<()> {
    check_each_release(Source::DirectoriesWithoutStore).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_restored_whole() -> Result<()> {
    check_each_release(Source::Backup).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn definitions_and_exported_messages_are_imported_whole() -> Result<()> {
    check_each_release(Source::Exports).await
}

async fn check_each_release(source: Source) -> Result<()> {
    for release in quorate_fuzz::frozen_releases() {
        check_release(&release, source).await.with_context(|| release.display().to_string())?;
    }
    Ok(())
}

async fn check_release(release: &Path, source: Source) -> Result<()> {
    let record = Record::read(release)?;
    let cluster = source.open(release).await?;

    cluster.wait_for_machine_version(Machine::VERSION).await?;
    record.expectations(source).check(&cluster).await?;
    cluster.finish().await
}
