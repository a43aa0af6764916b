//! Samples the cluster: every ten seconds for the history, and every second while a page is open.
//!
//! All viewers share the samples, so more viewers cause no more sampling. A sample is taken with all
//! permissions. The pages leave out the virtual hosts and names that their viewer may not see.

use quorate_client::Client;
use quorate_client::stats::{ClusterSample, History};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Time between two updates of an open page.
pub(crate) const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// A new page may show a sample of this age. It is longer than [`UPDATE_INTERVAL`], so that a new page needs no extra
/// sample while another page is open.
const SAMPLE_AGE_MAX: Duration = Duration::from_millis(1_200);
/// Minimum time between two samples. Each successful action asks for a new sample.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A handle to the task that takes the samples. The task ends when the handle is dropped.
pub(crate) struct Monitor {
    latest: watch::Receiver<Option<Arc<ClusterSample>>>,
    /// The earliest time at which a viewer wants the next sample.
    wanted_at: Arc<watch::Sender<Option<Instant>>>,
    task: tokio::task::AbortHandle,
}

impl Monitor {
    /// Starts sampling through `client`, which must have all permissions.
    pub(crate) fn start(client: Client) -> Self {
        Self::start_with(move |history| take_sample(client.clone(), history))
    }

    fn start_with<F>(take: impl Fn(History) -> F + Send + 'static) -> Self
    where
        F: Future<Output = ClusterSample> + Send + 'static,
    {
        let (samples, latest) = watch::channel(None);
        let wanted_at = Arc::new(watch::Sender::new(None));
        let task = tokio::spawn(take_samples(take, samples, Arc::clone(&wanted_at))).abort_handle();
        Self { latest, wanted_at, task }
    }

    /// Returns a sample that is about a second old at most.
    pub(crate) async fn recent(&self) -> Arc<ClusterSample> {
        let now = Instant::now();
        self.taken_after(now.checked_sub(SAMPLE_AGE_MAX).unwrap_or(now)).await
    }

    /// Waits for a sample that was started at or after `time`.
    pub(crate) async fn taken_after(&self, time: Instant) -> Arc<ClusterSample> {
        let mut latest = self.latest.clone();
        loop {
            if let Some(sample) = latest.borrow_and_update().as_ref().filter(|sample| sample.started >= time)
            {
                return Arc::clone(sample);
            }
            self.wanted_at.send_modify(|wanted| *wanted = Some(wanted.map_or(time, |other| other.min(time))));
            if latest.changed().await.is_err() {
                // The runtime is shutting down, and will drop this future too.
                std::future::pending::<()>().await;
            }
        }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// If this node cannot answer, for example because it has not joined yet, the sample is empty.
async fn take_sample(client: Client, history: History) -> ClusterSample {
    let started = Instant::now();
    let sample = ClusterSample::take(&client, &history).await;

    sample.unwrap_or_else(|_| ClusterSample::new(started, Default::default(), Vec::new(), history))
}

async fn take_samples<F: Future<Output = ClusterSample>>(
    take: impl Fn(History) -> F,
    samples: watch::Sender<Option<Arc<ClusterSample>>>,
    wanted_at: Arc<watch::Sender<Option<Instant>>>,
) {
    let (mut history, mut requests) = (History::default(), wanted_at.subscribe());
    loop {
        let sample = take(history).await;
        history = sample.history.clone();
        let (earliest, latest) = (sample.started + SAMPLE_INTERVAL_MIN, sample.started + History::INTERVAL);
        // The new sample wakes all waiting viewers. A viewer that needs a newer one asks again.
        wanted_at.send_replace(None);
        samples.send_replace(Some(Arc::new(sample)));
        loop {
            let due = requests.borrow_and_update().map_or(latest, |wanted| wanted.clamp(earliest, latest));
            tokio::select! {
                biased;
                () = sleep_until(due) => break,
                _ = requests.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    fn counting_monitor() -> (Monitor, Arc<AtomicU32>) {
        let count = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&count);
        let monitor = Monitor::start_with(move |history| {
            counter.fetch_add(1, Relaxed);
            std::future::ready(ClusterSample::new(Instant::now(), Default::default(), Vec::new(), history))
        });
        (monitor, count)
    }

    #[tokio::test(start_paused = true)]
    async fn unwatched_cluster_is_sampled_every_ten_seconds() {
        let (_monitor, count) = counting_monitor();
        tokio::time::sleep(Duration::from_secs(65)).await;
        assert_eq!(count.load(Relaxed), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn ten_viewers_share_one_sample_per_second() {
        let (monitor, count) = counting_monitor();
        let started = Instant::now();
        let watch = async || {
            let mut sample = monitor.recent().await;
            for _ in 0..30 {
                sample = monitor.taken_after(sample.started + UPDATE_INTERVAL).await;
            }
        };
        futures::future::join_all((0..10).map(|_| watch())).await;
        assert_eq!((count.load(Relaxed), started.elapsed().as_secs()), (31, 30));
    }
}
