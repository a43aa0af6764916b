//! Opens the input of a command: a file, or standard input.

use crate::output::failure::Failure;
use bytes::Bytes;
use futures::stream;
use quorate_node::text_file;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::pin::Pin;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, BufReader, stdin};
use tokio::task::spawn_blocking;
use tokio_util::io::StreamReader;

/// The capacity of a pipe, so that one read can empty it.
const CHUNK_BYTES: usize = 64 << 10;

/// The output of [`text_file::reader`]. It is not checked to be UTF-8.
pub(crate) type Text = Pin<Box<dyn AsyncBufRead + Send>>;

/// Opens a binary file; `-` is standard input.
///
/// # Errors
/// [`Failure::Input`] if the file cannot be opened.
pub(crate) async fn open(path: &Path) -> Result<BufReader<Box<dyn AsyncRead + Send + Unpin>>, Failure> {
    if is_stdin(path) {
        return Ok(BufReader::new(Box::new(stdin())));
    }
    Ok(BufReader::new(Box::new(File::open(path).await.map_err(Failure::cannot_read(path))?)))
}

/// Like [`open`], for a text file.
pub(crate) async fn open_text(path: &Path) -> Result<Text, Failure> {
    if is_stdin(path) && io::stdin().is_terminal() {
        return Ok(Box::pin(BufReader::new(stdin())));
    }
    if is_stdin(path) {
        return Ok(stream_text(io::stdin()));
    }

    let file = File::open(path).await.map_err(Failure::cannot_read(path))?;
    Ok(stream_text(file.into_std().await))
}

/// Reads a whole text file; `-` is standard input.
///
/// # Errors
/// [`Failure::Input`] if the file cannot be read, or is not valid UTF-8.
pub(crate) async fn read_text(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    open_text(path).await?.read_to_end(&mut bytes).await.map_err(Failure::cannot_read(path))?;

    text_file::into_string(bytes).map_err(Failure::cannot_read(path))
}

/// The decoder blocks, so each read runs outside the runtime's threads.
fn stream_text(source: impl Read + Send + 'static) -> Text {
    let chunks = stream::try_unfold(text_file::reader(source), |reader| async move {
        spawn_blocking(move || read_chunk(reader)).await?
    });

    Box::pin(StreamReader::new(chunks))
}

/// Returns `None` at the end of the input.
fn read_chunk<R: Read>(mut reader: R) -> io::Result<Option<(Bytes, R)>> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let length = reader.read(&mut chunk)?;
    chunk.truncate(length);

    Ok((length > 0).then(|| (chunk.into(), reader)))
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
