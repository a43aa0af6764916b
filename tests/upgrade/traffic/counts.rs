//! The summary of the flows of one protocol.

use std::fmt;

/// The counts of flows that have passed their checks.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) confirmed: u64,
    /// The publishes without a confirm, which the client has sent again.
    pub(super) unknown: u64,
    /// Each of these messages was stored once, and delivered at least once.
    pub(super) stored: u64,
    pub(super) deliveries: u64,
    /// The messages at the destination of the shovel.
    pub(super) copies: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { confirmed, unknown, stored, deliveries, copies } = self;
        let resent_needlessly = stored - confirmed;
        let redelivered = deliveries - stored;

        write!(
            f,
            "{confirmed} confirmed, {deliveries} delivered, {} repeated ({redelivered} redeliveries, and {resent_needlessly} of the \
             client's {unknown} resends after an unknown outcome); {copies} of {stored} copied by the shovel; 0 lost, 0 stored twice",
            deliveries - confirmed,
        )
    }
}
