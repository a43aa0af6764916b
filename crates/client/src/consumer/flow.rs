//! Flow control: pauses and resumes deliveries to limit the size of the prefetch queue.
//!
//! The credit limits the number of leased messages, but not their size. The client cannot just stop reading the stream,
//! because the responses to settlements queue behind the deliveries. So it sends `Stop` when it has prefetched too many
//! bytes. It sends `SetCredit`, which resumes deliveries, when the prefetch queue has shrunk to half of its limit.

use super::prefetched::Fill;

/// The state of deliveries on one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Delivering,
    /// `Stop` was sent. Deliveries that were already in flight still arrive.
    Stopping,
    /// The node has answered `Stop`.
    Stopped,
}

impl Flow {
    /// The state to move to if a request is due, otherwise `None`. The caller sends `Stop` to move to `Stopping`, and
    /// `SetCredit` to move to `Delivering`.
    ///
    /// A closed consumer stops deliveries before it releases its messages, because the node would otherwise send them again. A new
    /// credit waits while deliveries are stopped, because sending it resumes them.
    pub(super) fn next(self, is_closed: bool, fill: Fill, has_new_credit: bool) -> Option<Self> {
        match self {
            Self::Delivering if is_closed || fill == Fill::Full => Some(Self::Stopping),
            Self::Delivering if has_new_credit => Some(Self::Delivering),
            Self::Stopped if !is_closed && fill == Fill::Low => Some(Self::Delivering),
            Self::Delivering | Self::Stopping | Self::Stopped => None,
        }
    }
}
