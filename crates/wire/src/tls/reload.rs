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
    /// Why the current files cannot replace this configuration.
    pub(super) reload_error: Option<String>,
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

/// `in_use` is the source of the current configuration. Refused files are tried again, because a certificate can become valid.
async fn watch_files<T>(
    paths: Vec<PathBuf>,
    mut in_use: Contents,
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

        let reloaded = contents.and_then(|contents| {
            if contents != in_use {
                let loaded = build(&contents)?;
                tracing::info!(?paths, expiry = loaded.expiry, "reloaded the certificates");
                sender.send_replace(loaded);
                in_use = contents;
            }
            Ok(())
        });

        let error = reloaded.err().map(|error| error.to_string());
        if error.is_some() && error != sender.borrow().reload_error {
            tracing::warn!(error, "the new certificates cannot be used; keeping the previous ones");
        }
        sender.send_modify(|loaded| loaded.reload_error = error);
    }
}
