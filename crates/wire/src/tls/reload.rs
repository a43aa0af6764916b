//! Builds a TLS configuration from files, and rebuilds it when the files change.

use super::TlsError;
use super::files::{Contents, read};
use parking_lot::{Mutex, RwLock};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the files are checked for changes. They are small, and a certificate is replaced long before it expires.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

type BuildFn<T> = Box<dyn Fn(&Contents) -> Result<Loaded<T>, TlsError> + Send + Sync>;

/// A configuration and the expiry time of its certificate.
pub(super) struct Loaded<T> {
    pub(super) value: Arc<T>,
    /// In seconds since the Unix epoch.
    pub(super) expiry: Option<i64>,
}

/// Holds the newest valid configuration. Files that are partly written or do not match each other are ignored.
pub(super) struct Reloader<T> {
    paths: Vec<PathBuf>,
    build: BuildFn<T>,
    loaded: RwLock<Loaded<T>>,
    /// The contents that were last read, valid or not, so that invalid files are logged only once.
    last_contents: Mutex<Contents>,
}

impl<T: Send + Sync + 'static> Reloader<T> {
    /// Reads the files and builds the first configuration. Spawns a task that checks the files periodically, until the
    /// last reference to the reloader is dropped.
    pub(super) fn start(
        paths: Vec<PathBuf>,
        build: impl Fn(&Contents) -> Result<Loaded<T>, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let contents = read(&paths)?;
        let loaded = RwLock::new(build(&contents)?);
        let last_contents = Mutex::new(contents);
        let reloader = Arc::new(Self { paths, build: Box::new(build), loaded, last_contents });
        tokio::spawn(watch_files(Arc::downgrade(&reloader)));
        Ok(reloader)
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.loaded.read().value)
    }

    pub(super) fn expiry(&self) -> Option<i64> {
        self.loaded.read().expiry
    }

    /// Reads the files, and rebuilds the configuration if they have changed.
    fn reload_if_changed(&self) {
        let contents = match read(&self.paths) {
            Ok(contents) => contents,
            // The file is often just being replaced. If not, the old certificate stays in use until it expires.
            Err(error) => return tracing::warn!(%error, "cannot check the certificate files for changes"),
        };
        let mut last_contents = self.last_contents.lock();
        if *last_contents == contents {
            return;
        }
        let loaded = (self.build)(&contents);
        *last_contents = contents;
        match loaded {
            Ok(loaded) => {
                tracing::info!(paths = ?self.paths, expiry = loaded.expiry, "reloaded the certificates");
                *self.loaded.write() = loaded;
            }
            Err(error) => {
                tracing::warn!(%error, "the new certificates cannot be used; keeping the previous ones");
            }
        }
    }
}

async fn watch_files<T: Send + Sync + 'static>(weak: Weak<Reloader<T>>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(reloader) = weak.upgrade() else { return };
        // A network file system can hang, so do not read on a thread that serves connections.
        if tokio::task::spawn_blocking(move || reloader.reload_if_changed()).await.is_err() {
            return;
        }
    }
}
