//! Invariant of request/reply: a reply reaches only the client that sent the request, at most once, and every received
//! reply was actually sent.

use super::Violation;
use super::history::{MessageUid, uid_of};
use std::collections::{BTreeMap, BTreeSet};

/// The replies sent and received in a run.
#[derive(Default)]
pub(crate) struct ReplyChecker {
    /// Reply number → the request that it answers.
    sent: BTreeMap<u64, MessageUid>,
    /// Numbers of the replies that a requester has received.
    received: BTreeSet<u64>,
}

impl ReplyChecker {
    /// Records a new reply to the request with this payload, and returns the reply's payload. Returns `None` if the
    /// request's payload is invalid.
    pub(crate) fn create_reply(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let number = self.sent.len() as u64;
        self.sent.insert(number, uid_of(request)?);
        Some(number.to_le_bytes().to_vec())
    }

    /// Checks a reply that the sender of `request` received.
    pub(crate) fn check_received(&mut self, request: MessageUid, reply: &[u8]) -> Result<(), Violation> {
        let number = reply.try_into().ok().map(u64::from_le_bytes);
        let detail = match number.and_then(|number| Some((number, *self.sent.get(&number)?))) {
            None => format!("request {} got a reply that was never sent", request.0),
            Some((number, to)) if to != request => {
                format!("reply {number} to request {} was received for request {}", to.0, request.0)
            }
            Some((number, _)) if !self.received.insert(number) => {
                format!("reply {number} to request {} was received twice", request.0)
            }
            Some(_) => return Ok(()),
        };
        Err(Violation::new("replies", detail))
    }
}
