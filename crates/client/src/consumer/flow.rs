//! Flow control: pauses and resumes deliveries to limit the size of the prefetch queue.
//!
//! The credit limits the number of leased messages, but not their size. The client cannot just stop reading the stream,
//! because the responses to settlements queue behind the deliveries. So it sends `Stop` when its queue holds too many
//! bytes. It sends `SetCredit`, which resumes deliveries, when the queue has shrunk to half of its limit.

use super::prefetched::Fill;
use quorate_wire::v1;
use quorate_wire::v1::consume_request::Request;

/// The state of deliveries on one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Delivering,
    /// `Stop` was sent. Deliveries that were already in flight still arrive.
    Stopping,
    /// The node has answered `Stop`.
    Stopped,
}

/// A request that changes the flow or the credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    Stop,
    SetCredit,
}

impl Flow {
    /// The request that is due, if any.
    ///
    /// A closed consumer stops deliveries before it releases its messages, because the node would otherwise send them again. A new
    /// credit waits while deliveries are stopped, because sending it resumes them.
    pub(super) fn control(self, is_closed: bool, fill: Fill, has_new_credit: bool) -> Option<Control> {
        match self {
            Self::Delivering if is_closed || fill == Fill::Full => Some(Control::Stop),
            Self::Delivering if has_new_credit => Some(Control::SetCredit),
            Self::Stopped if !is_closed && fill == Fill::Low => Some(Control::SetCredit),
            Self::Delivering | Self::Stopping | Self::Stopped => None,
        }
    }

    /// Returns the request to send and moves to the state that follows it.
    pub(super) fn request(&mut self, control: Control, credit: u32) -> v1::ConsumeRequest {
        let (flow, request) = match control {
            Control::Stop => (Self::Stopping, Request::Stop(v1::Stop {})),
            Control::SetCredit => (Self::Delivering, Request::Credit(v1::SetCredit { credit })),
        };
        *self = flow;
        v1::ConsumeRequest { request: Some(request) }
    }
}
