//! Remembers for a short time to which exchanges a connection may publish, so that most messages need no lookup.

use crate::request::PublishTarget;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a lookup is used. A changed setting of an exchange reaches the connection within this time.
const LIFETIME: Duration = Duration::from_secs(1);

/// Bounds the memory of a client that keeps naming other exchanges.
const TARGETS_MAX: usize = 1_024;

/// The recent results of [`crate::Call::PreparePublish`], by the name that the client uses.
#[derive(Debug, Default)]
pub struct Targets {
    by_name: BTreeMap<Box<[u8]>, PublishTarget>,
    cleared_at: Duration,
}

impl Targets {
    /// The target of an exchange, if it was looked up recently. The default exchange has the empty name.
    pub fn get(&self, exchange: &[u8]) -> Option<&PublishTarget> {
        self.by_name.get(exchange)
    }

    /// Remembers the result of a lookup.
    pub fn insert(&mut self, exchange: Box<[u8]>, target: PublishTarget) {
        if self.by_name.len() >= TARGETS_MAX {
            self.clear();
        }
        self.by_name.insert(exchange, target);
    }

    /// Makes the next publish to each exchange look it up again. Call it when permissions, exchanges or bindings have changed.
    pub fn clear(&mut self) {
        self.by_name.clear();
    }

    pub(super) fn expire(&mut self, now: Duration) {
        if now >= self.cleared_at + LIFETIME {
            self.clear();
            self.cleared_at = now;
        }
    }
}
