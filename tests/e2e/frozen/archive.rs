//! Packs and unpacks the files that a release has written.

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::fs::File;
use std::path::Path;
use tar::{Archive, Builder, HeaderMode};

const FILE: &str = "cluster.tar.gz";

/// The data directories, under the names that the harness gives them.
pub const DIRECTORIES: [&str; 3] = ["node-1", "node-2", "node-3"];
pub const BACKUP: &str = "all.backup";
pub const DEFINITIONS: &str = "definitions.json";
pub const MESSAGES: &str = "messages.jsonl";

/// Writes the archive of a release from the directory of a cluster.
pub fn pack(directory: &Path, release: &Path) -> Result<()> {
    let mut archive = Builder::new(GzEncoder::new(File::create(release.join(FILE))?, Compression::best()));
    // Leaves out the owners and times of the files.
    archive.mode(HeaderMode::Deterministic);

    for name in DIRECTORIES {
        archive.append_dir_all(name, directory.join(name))?;
    }
    for name in [BACKUP, DEFINITIONS, MESSAGES] {
        archive.append_path_with_name(directory.join(name), name)?;
    }

    archive.into_inner()?.finish()?;
    Ok(())
}

pub fn unpack(release: &Path, directory: &Path) -> Result<()> {
    let file = File::open(release.join(FILE)).context(FILE)?;

    Ok(Archive::new(GzDecoder::new(file)).unpack(directory)?)
}
