//! Lets `quorate backup` and `quorate import` write a file under a temporary name and then rename it, so that its final
//! name never refers to an incomplete file.

use std::path::{Path, PathBuf};
use tokio::fs::File;
use tokio::io::{AsyncWriteExt, BufWriter};

/// Returns the temporary name that `file` has until it is complete.
pub(crate) fn partial_path(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

/// The permissions of backups and exports, which contain messages or password hashes.
pub(crate) const PRIVATE_MODE: u32 = 0o600;

/// Creates the file at [`partial_path`], which only its owner can read. A leftover file is replaced, because it would keep its mode.
pub(crate) async fn create_partial(path: &Path) -> std::io::Result<File> {
    let partial = partial_path(path);
    tokio::fs::remove_file(&partial).await.ok();

    File::options().write(true).create_new(true).mode(PRIVATE_MODE).open(partial).await
}

/// Renames the file at [`partial_path`] to `path`. The content and the new name are durable when this returns.
pub(crate) async fn sync_and_rename(mut file: BufWriter<File>, path: &Path) -> std::io::Result<()> {
    file.flush().await?;
    file.get_ref().sync_all().await?;
    tokio::fs::rename(partial_path(path), path).await?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new("."))).await?.sync_all().await
}
