//! Starts the asynchronous runtime of a command.

use crate::output::failure::Failure;
use futures::future::LocalBoxFuture;
use std::num::NonZeroUsize;
use tokio::runtime::Builder;

/// The future of a command. It is boxed, because an `async fn` would be compiled in the unoptimised crate that awaits it.
pub(crate) type Work<'a> = LocalBoxFuture<'a, Result<(), Failure>>;

/// Runs `work` on a new runtime with `threads` worker threads, by default one per core.
pub(crate) fn block_on(threads: Option<NonZeroUsize>, work: Work<'_>) -> Result<(), Failure> {
    // With one worker, the scheduler for several threads only adds synchronization.
    let mut builder = if threads == Some(NonZeroUsize::MIN) {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    };
    if let Some(threads) = threads {
        builder.worker_threads(threads.get());
    }
    let runtime = builder.enable_all().build().map_err(|source| Failure::Runtime { source })?;
    let result = runtime.block_on(work);
    // Do not wait for blocking tasks: a pending read of standard input would delay the exit.
    runtime.shutdown_background();
    result
}
