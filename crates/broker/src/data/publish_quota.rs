//! Counts the publishes of one caller to one namespace against the quotas of both.

use super::gateway::Gateway;
use super::quotas::{self, Exceeded, OpenStream};
use crate::auth::CachedCaller;
use quorate_machine::QuotaTarget;
use quorate_types::Refusal;
use quorate_wire as wire;
use tokio::time::{Instant, sleep_until};

/// The quotas that the publishes of a caller to one namespace count against.
pub(crate) struct PublishQuota {
    gateway: Gateway,
    keys: Vec<QuotaTarget>,
}

/// The amount that a publish takes from the rate quotas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PublishSize {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl PublishQuota {
    /// Checks that the caller has a permission in the namespace. Otherwise any user could use up its quotas.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` or `UNAUTHENTICATED`; `INVALID_ARGUMENT` if the namespace's name is invalid.
    pub(crate) fn new(gateway: Gateway, caller: &CachedCaller, namespace: &str) -> Result<Self, Refusal> {
        caller.check_namespace(namespace)?;
        let keys = quotas::quota_keys(&wire::namespace(namespace)?, caller.user());

        Ok(Self { gateway, keys })
    }

    /// Counts a stream of publishes as open until the returned guard is dropped.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) fn open_stream(&self) -> Result<OpenStream, Refusal> {
        self.gateway.quotas().open_stream(self.keys.clone())
    }

    /// Charges a publish to the rate quotas.
    ///
    /// # Errors
    /// [`Exceeded`] says how long to wait. The publish is then not charged.
    pub(crate) fn charge(&self, size: PublishSize) -> Result<(), Exceeded> {
        self.gateway.quotas().charge_publish(&self.keys, size.messages, size.bytes)
    }

    /// Like [`Self::charge`], but waits until the quotas allow the publish. Cancel safe.
    ///
    /// # Errors
    /// [`Exceeded`] if the wait would end after the deadline, or if the node drains.
    pub(crate) async fn wait_and_charge(&self, size: PublishSize, deadline: Instant) -> Result<(), Exceeded> {
        while let Err(exceeded) = self.charge(size) {
            let retry_at = Instant::now() + exceeded.wait;
            if retry_at > deadline {
                return Err(exceeded);
            }

            tokio::select! {
                biased;
                () = self.gateway.draining().cancelled_owned() => return Err(exceeded),
                () = sleep_until(retry_at) => {}
            }
        }
        Ok(())
    }
}
