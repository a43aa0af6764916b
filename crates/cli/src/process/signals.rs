//! Handles SIGINT and SIGTERM for the commands that call [`Signals::catch`] in order to stop cleanly. The first signal
//! asks the command to stop, and the second exits immediately. A node also ignores SIGHUP.

use crate::output::failure::Failure;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

/// Exit status when either signal ends the process immediately: 128 + SIGINT, by shell convention.
const EXIT_INTERRUPTED: i32 = 130;
/// Signals within this time of the first one count as the same signal. The `timeout` program sends its signal twice:
/// to the process, and then to the process group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(50);

/// Reports the first SIGINT or SIGTERM to a command.
///
/// A separate task receives the signals, so a second signal works even while the command is blocked in a write. After
/// this value is dropped, the first signal exits the process too.
pub(crate) struct Signals(watch::Receiver<Option<&'static str>>);

impl Signals {
    /// Installs the signal handlers.
    pub(crate) fn catch() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(|source| Failure::Runtime { source });
        let mut signals = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        let (first, receiver) = watch::channel(None);
        tokio::spawn(async move {
            if first.send(Some(next_signal(&mut signals).await)).is_ok() {
                let _ = timeout(DUPLICATE_WINDOW, ignore_all(&mut signals)).await;
                next_signal(&mut signals).await;
            }
            std::process::exit(EXIT_INTERRUPTED);
        });
        Ok(Self(receiver))
    }

    /// Whether a signal has arrived. Call this in a loop that may never yield, because [`Self::cancel_on_signal`]
    /// cannot interrupt such a loop.
    pub(crate) fn received(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Waits for the first signal and returns its name. Cancel safe.
    pub(crate) async fn wait(&self) -> &'static str {
        let mut first = self.0.clone();
        first.wait_for(Option::is_some).await.ok().and_then(|name| *name).unwrap_or_default()
    }

    /// Runs `work` to its end, or drops it and returns `None` when a signal arrives.
    pub(crate) async fn cancel_on_signal<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.wait() => None,
            result = work => Some(result),
        }
    }

    /// Makes the next signal exit the process immediately, even if it is the first one.
    pub(crate) fn exit_on_next(self) {
        drop(self.0);
    }
}

/// Keeps SIGHUP from ending the process. Tools send it to make a service reload its files, and systemd would not restart the node.
pub(crate) fn ignore_hangup() -> Result<(), Failure> {
    let mut hangups = signal(SignalKind::hangup()).map_err(|source| Failure::Runtime { source })?;

    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("ignoring SIGHUP: certificates reload by themselves, and settings need a restart");
        }
    });
    Ok(())
}

async fn next_signal((interrupt, terminate): &mut (Signal, Signal)) -> &'static str {
    tokio::select! {
        biased;
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
    }
}

async fn ignore_all(signals: &mut (Signal, Signal)) {
    loop {
        next_signal(signals).await;
    }
}
