//! Builds a TLS configuration from files, and rebuilds it when the files change.

use super::TlsError;
use super::files::{Contents, read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the files are checked for changes. They are small, and a certificate is replaced long before it expires.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A configuration and the expiry time of its certificate.
pub(super) struct Loaded<T> {
    pub(super) value: Arc<T>,
    /// In seconds since the Unix epoch.
    pub(super) expiry: Option<i64>,
}

/// Reads the files and builds a configuration from them. The returned receiver always has the newest valid one: a task
/// checks the files until all clones of the receiver are dropped. It ignores files that are partly written or do not
/// match each other.
pub(super) fn load_and_watch<T: Send + Sync + 'static>(
    paths: Vec<PathBuf>,
    build: impl Fn(&Contents) -> Result<Loaded<T>, TlsError> + Send + 'static,
) -> Result<watch::Receiver<Loaded<T>>, TlsError> {
    let contents = read(&paths)?;
    let (sender, receiver) = watch::channel(build(&contents)?);
    tokio::spawn(watch_files(paths, contents, sender, build));
    Ok(receiver)
}

/// `last_contents` is what was last read, valid or not, so that invalid files are logged only once.
async fn watch_files<T>(
    paths: Vec<PathBuf>,
    mut last_contents: Contents,
    sender: watch::Sender<Loaded<T>>,
    build: impl Fn(&Contents) -> Result<Loaded<T>, TlsError>,
) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if sender.is_closed() {
            return;
        }
        // A network file system can hang, so do not read on a thread that serves connections.
        let files = paths.clone();
        let Ok(contents) = tokio::task::spawn_blocking(move || read(&files)).await else { return };
        match contents {
            // The file is often just being replaced. If not, the old certificate stays in use until it expires.
            Err(error) => tracing::warn!(%error, "cannot check the certificate files for changes"),
            Ok(contents) if contents == last_contents => {}
            Ok(contents) => {
                match build(&contents) {
                    Ok(loaded) => {
                        tracing::info!(?paths, expiry = loaded.expiry, "reloaded the certificates");
                        sender.send_replace(loaded);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "the new certificates cannot be used; keeping the previous ones");
                    }
                }
                last_contents = contents;
            }
        }
    }
}
