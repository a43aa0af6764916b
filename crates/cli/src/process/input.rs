//! Opens the input of `quorate import` and `quorate restore`: a file, or standard input.

use crate::output::failure::Failure;
use std::path::Path;
use tokio::fs::File;
use tokio::io::{AsyncRead, BufReader, stdin};

/// Opens a file; `-` is standard input.
///
/// # Errors
/// [`Failure::Input`] if the file cannot be opened.
pub(crate) async fn open(path: &Path) -> Result<BufReader<Box<dyn AsyncRead + Send + Unpin>>, Failure> {
    if is_stdin(path) {
        return Ok(BufReader::new(Box::new(stdin())));
    }
    Ok(BufReader::new(Box::new(File::open(path).await.map_err(Failure::cannot_read(path))?)))
}

/// Returns true if `path` is `-`, which stands for standard input.
pub(crate) fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Whether each [`open`] of `path` reads from the start. That is not so for a pipe, or for `/dev/stdin` on macOS.
pub(crate) async fn can_read_twice(path: &Path) -> bool {
    let is_descriptor = is_stdin(path) || path == Path::new("/dev/stdin") || path.starts_with("/dev/fd");

    !is_descriptor && tokio::fs::metadata(path).await.is_ok_and(|file| file.is_file())
}
