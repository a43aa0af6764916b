//! Enforces the quotas of virtual hosts and users on this node.
//!
//! Quotas are replicated state of group 0. Each node enforces the full quota independently, so a limit applies per node
//! and nodes need no coordination.
//!
//! A publish stream that exceeds its rate is read more slowly, so flow control slows the client down. `QUOTA_EXCEEDED`
//! is returned if that wait would exceed the operation timeout, for a unary publish above the rate, and for a publish
//! or consume stream above the stream limit.

mod bucket;

use bucket::Bucket;
use parking_lot::Mutex;
use quorate_machine::{Quota, QuotaTarget};
use quorate_types::{Reason, Refusal, VhostName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// One batch takes at most this fraction of a quota of messages.
const BATCHES_PER_SECOND: u64 = 10;

/// The quotas and their current usage on this node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quotas {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Whether any quota is set. Lets every publish skip the lock in the common case.
    has_quotas: AtomicBool,
    state: Mutex<State>,
    /// Wakes the waiting publishes when the quotas change.
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    quotas: BTreeMap<QuotaTarget, QuotaUsage>,
    /// Number of open streams per virtual host and user, also for those without a quota, because one may be set later.
    streams: BTreeMap<QuotaTarget, u32>,
}

#[derive(Debug, Default)]
struct QuotaUsage {
    quota: Quota,
    messages: Bucket,
    bytes: Bucket,
}

/// An exceeded rate quota: how long to wait, and the refusal to return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exceeded {
    pub(crate) wait: Duration,
    pub(crate) refusal: Refusal,
}

/// Returns the keys of the quotas that a request counts towards: its virtual host and, if known, its user.
pub(crate) fn quota_keys(vhost: &VhostName, user: Option<&str>) -> Vec<QuotaTarget> {
    let user = user.map(|user| QuotaTarget::User(user.to_owned()));
    std::iter::once(QuotaTarget::Vhost(vhost.clone())).chain(user).collect()
}

impl Quotas {
    /// Replaces all quotas. A quota that existed before keeps its usage.
    pub(crate) fn set(&self, quotas: BTreeMap<QuotaTarget, Quota>) {
        let mut state = self.inner.state.lock();
        let now = Instant::now();

        state.quotas.retain(|key, _| quotas.contains_key(key));
        for (key, quota) in quotas {
            state.quotas.entry(key).or_default().change_quota(quota, now);
        }

        self.inner.has_quotas.store(!state.quotas.is_empty(), Ordering::Relaxed);
        self.inner.changed.notify_waiters();
    }

    /// Returns whether any quota is set.
    pub(crate) fn has_quotas(&self) -> bool {
        self.inner.has_quotas.load(Ordering::Relaxed)
    }

    /// The most messages that one batch should have. A batch may overdraw a quota, and all other clients then wait until that is paid back.
    pub(crate) fn batch_messages_max(&self, keys: &[QuotaTarget]) -> u32 {
        if !self.has_quotas() {
            return u32::MAX;
        }

        let state = self.inner.state.lock();
        let rate = keys.iter().filter_map(|key| state.quotas.get(key)?.quota.messages_per_second).min();
        rate.and_then(|rate| u32::try_from(rate / BATCHES_PER_SECOND).ok()).unwrap_or(u32::MAX).max(1)
    }

    /// The refusal of a rate quota for which a publish would wait longer than `wait_max`.
    pub(crate) fn overdrawn(&self, keys: &[QuotaTarget], wait_max: Duration) -> Option<Refusal> {
        if !self.has_quotas() {
            return None;
        }
        let state = self.inner.state.lock();
        let mut exceeded = keys.iter().filter_map(|key| state.quotas.get(key)?.exceeded(key, Instant::now()));

        Some(exceeded.find(|exceeded| exceeded.wait > wait_max)?.refusal)
    }

    /// Waits until the quotas in `keys` allow a publish, and charges it to them.
    ///
    /// # Errors
    /// [`Exceeded`] as soon as the wait would last beyond `deadline`, or when `cancel` is cancelled.
    pub(crate) async fn wait_and_charge_publish(
        &self,
        keys: &[QuotaTarget],
        messages: u64,
        bytes: u64,
        deadline: Instant,
        cancel: &CancellationToken,
    ) -> Result<(), Exceeded> {
        loop {
            // Created before the attempt, so that no change after the attempt is missed.
            let changed = self.inner.changed.notified();
            let Err(exceeded) = self.charge_publish(keys, messages, bytes) else { return Ok(()) };

            let retry_at = Instant::now() + exceeded.wait;
            if retry_at > deadline
                || cancel.run_until_cancelled(timeout_at(retry_at, changed)).await.is_none()
            {
                return Err(exceeded);
            }
        }
    }

    /// Charges a publish to the quotas in `keys`, if none of them is currently exceeded.
    ///
    /// # Errors
    /// [`Exceeded`] if a quota is exceeded. The publish is then charged to none of them.
    fn charge_publish(&self, keys: &[QuotaTarget], messages: u64, bytes: u64) -> Result<(), Exceeded> {
        if !self.has_quotas() {
            return Ok(());
        }
        let now = Instant::now();
        let mut state = self.inner.state.lock();
        if let Some(exceeded) = keys.iter().find_map(|key| state.quotas.get(key)?.exceeded(key, now)) {
            return Err(exceeded);
        }
        state.charge(keys, messages, bytes, now);
        Ok(())
    }

    /// Charges a publish even to quotas that are exceeded.
    pub(crate) fn charge_beyond_limit(&self, keys: &[QuotaTarget], messages: u64, bytes: u64) {
        self.inner.state.lock().charge(keys, messages, bytes, Instant::now());
    }

    /// Counts a stream towards the quotas in `keys` until the returned guard is dropped.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) fn open_stream(&self, keys: Vec<QuotaTarget>) -> Result<OpenStream, Refusal> {
        let mut state = self.inner.state.lock();
        state.check_room(&keys)?;
        Ok(self.count_stream(&mut state, keys))
    }

    /// Checks that [`Self::open_stream`] would succeed now.
    pub(crate) fn check_room_for_stream(&self, keys: &[QuotaTarget]) -> Result<(), Refusal> {
        if self.has_quotas() { self.inner.state.lock().check_room(keys) } else { Ok(()) }
    }

    /// Like [`Self::open_stream`], but never refuses the stream.
    pub(crate) fn open_stream_beyond_limit(&self, keys: Vec<QuotaTarget>) -> OpenStream {
        self.count_stream(&mut self.inner.state.lock(), keys)
    }

    fn count_stream(&self, state: &mut State, keys: Vec<QuotaTarget>) -> OpenStream {
        for key in &keys {
            *state.streams.entry(key.clone()).or_default() += 1;
        }
        OpenStream { quotas: self.clone(), keys }
    }
}

impl State {
    fn charge(&mut self, keys: &[QuotaTarget], messages: u64, bytes: u64, now: Instant) {
        for key in keys {
            if let Some(usage) = self.quotas.get_mut(key) {
                let Quota { messages_per_second, bytes_per_second, .. } = usage.quota;
                messages_per_second.into_iter().for_each(|rate| usage.messages.take(messages, rate, now));
                bytes_per_second.into_iter().for_each(|rate| usage.bytes.take(bytes, rate, now));
            }
        }
    }

    fn check_room(&self, keys: &[QuotaTarget]) -> Result<(), Refusal> {
        for key in keys {
            let max = self.quotas.get(key).and_then(|usage| usage.quota.streams_max);
            let open = self.streams.get(key).copied().unwrap_or_default();
            if let Some(max) = max.filter(|max| open >= *max) {
                let text = format!(
                    "{} has {open} streams open through this node, and the limit is {max}: close one, or use another node",
                    describe(key)
                );
                return Err(Refusal::new(Reason::QuotaExceeded, text));
            }
        }
        Ok(())
    }
}

impl QuotaUsage {
    fn change_quota(&mut self, quota: Quota, now: Instant) {
        self.messages.change_rate(self.quota.messages_per_second, quota.messages_per_second, now);
        self.bytes.change_rate(self.quota.bytes_per_second, quota.bytes_per_second, now);
        self.quota = quota;
    }

    fn exceeded(&self, key: &QuotaTarget, now: Instant) -> Option<Exceeded> {
        let Quota { messages_per_second, bytes_per_second, .. } = self.quota;
        let rates =
            [(messages_per_second, self.messages, "messages"), (bytes_per_second, self.bytes, "bytes")];
        let waits =
            rates.into_iter().filter_map(|(rate, bucket, what)| Some((bucket.wait_time(now), rate?, what)));
        let (wait, rate, what) = waits.max_by_key(|(wait, ..)| *wait).filter(|(wait, ..)| !wait.is_zero())?;
        let text = format!(
            "{} may publish {rate} {what} a second through each node: retry in {} ms",
            describe(key),
            wait.as_millis().max(1)
        );
        Some(Exceeded { wait, refusal: Refusal::new(Reason::QuotaExceeded, text) })
    }
}

fn describe(key: &QuotaTarget) -> String {
    match key {
        QuotaTarget::Vhost(name) => format!("virtual host {name}"),
        QuotaTarget::User(name) => format!("user {name}"),
    }
}

/// A guard that counts one open stream until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenStream {
    quotas: Quotas,
    keys: Vec<QuotaTarget>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut state = self.quotas.inner.state.lock();
        for key in &self.keys {
            if let Some(open) = state.streams.get_mut(key) {
                *open -= 1;
                if *open == 0 {
                    state.streams.remove(key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
