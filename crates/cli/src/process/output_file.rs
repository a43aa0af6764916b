//! Opens the output of `quorate backup` and `quorate definitions export`.
//!
//! A regular file is written under a temporary name and then renamed, so that its final name never refers to an incomplete
//! file. A rename would replace a link, a pipe or a device, so links are followed, and the others are written directly.

use crate::output::failure::Failure;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use tokio::fs::File;
use tokio::io::{AsyncWriteExt, BufWriter};

/// The permissions of backups and exports, which contain messages or password hashes.
pub(crate) const PRIVATE_MODE: u32 = 0o600;

/// The longest chain of symbolic links that is followed, as in Linux.
const LINKS_MAX: usize = 40;

/// The destination that `--file` names.
pub(crate) enum OutputFile {
    /// `-`, or another name of standard output, such as `/dev/stdout`. The command must print nothing else there.
    Stdout,
    /// A pipe or a device.
    Stream(File),
    /// A regular file, which appears under its name when it is complete.
    Regular(PartialFile),
}

impl OutputFile {
    /// Opens `path` for writing. A file with content and a disk are refused unless `overwrite` is set.
    pub(crate) async fn open(path: &Path, overwrite: bool) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Ok(Self::Stdout);
        }

        let cannot_use = Failure::cannot_use(path);
        match tokio::fs::metadata(path).await {
            Ok(existing) if is_stdout(&existing) => Ok(Self::Stdout),
            Ok(existing) if holds_data(&existing) && !overwrite => Err(Failure::Usage(format!(
                "{} already exists: choose another name, or add --overwrite to replace it",
                path.display()
            ))),
            Ok(existing) if !existing.is_file() => {
                File::options().write(true).open(path).await.map(Self::Stream).map_err(cannot_use)
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot_use(error)),
            Ok(_) | Err(_) => {
                PartialFile::create(follow_links(path).await).await.map(Self::Regular).map_err(cannot_use)
            }
        }
    }
}

/// A file under its temporary name, which only its owner can read. It is deleted if it is dropped before [`Self::finish`].
pub(crate) struct PartialFile {
    /// Writes to the temporary file.
    pub(crate) writer: BufWriter<File>,
    temporary_path: PathBuf,
    final_path: PathBuf,
}

impl PartialFile {
    async fn create(final_path: PathBuf) -> io::Result<Self> {
        let mut temporary_path = final_path.clone();
        temporary_path.as_mut_os_string().push(".partial");

        // A leftover file would keep its mode.
        tokio::fs::remove_file(&temporary_path).await.ok();
        let file =
            File::options().write(true).create_new(true).mode(PRIVATE_MODE).open(&temporary_path).await?;

        Ok(Self { writer: BufWriter::new(file), temporary_path, final_path })
    }

    /// The name of the file until it is complete.
    pub(crate) fn temporary_path(&self) -> &Path {
        &self.temporary_path
    }

    /// Gives the file its final name. The content and the name are durable when this returns.
    pub(crate) async fn finish(mut self) -> io::Result<()> {
        self.writer.flush().await?;
        self.writer.get_ref().sync_all().await?;
        tokio::fs::rename(&self.temporary_path, &self.final_path).await?;

        let directory = self.final_path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new("."))).await?.sync_all().await
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After `finish`, the name no longer exists. Before it, the command's own error matters more.
        std::fs::remove_file(&self.temporary_path).ok();
    }
}

fn holds_data(file: &Metadata) -> bool {
    (file.is_file() && file.len() > 0) || file.file_type().is_block_device()
}

fn is_stdout(file: &Metadata) -> bool {
    let stdout = io::stdout().as_fd().try_clone_to_owned().and_then(|fd| std::fs::File::from(fd).metadata());

    stdout.is_ok_and(|stdout| stdout.dev() == file.dev() && stdout.ino() == file.ino())
}

/// Unlike `canonicalize`, this also follows a link to a file that does not exist yet.
async fn follow_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();

    for _ in 0..LINKS_MAX {
        let Ok(target) = tokio::fs::read_link(&path).await else { break };
        path.pop();
        path.push(target);
    }
    path
}
