//! Carries the requests and responses of management links.

use super::link::{Link, Origin};
use super::outbox::Outgoing;
use super::outcomes::disposition;
use super::publishing::Delivery;
use super::{Continuation, Session};
use crate::codec::Outcome;
use crate::fault::{Fault, PRECONDITION_FAILED};
use crate::management::{PendingRequest, Step};
use bytes::Bytes;
use quorate_amqp::protocol::Context;
use quorate_amqp::{Reply, Request};

impl Session {
    /// `link` is the name of both management links.
    pub(super) fn receive_request(
        &mut self,
        link: Box<str>,
        delivery: Delivery,
        encoded: &[u8],
        context: &mut Context,
    ) -> Result<(), Fault> {
        if !delivery.is_settled {
            self.send(disposition(delivery.id, None, Outcome::Accepted), context);
        }

        let step = PendingRequest::begin(encoded, context)?;
        self.take_step(link, step, context)
    }

    pub(super) fn continue_request(
        &mut self,
        link: Box<str>,
        request: PendingRequest,
        result: Result<Reply, Fault>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        let step = request.proceed(result.map_err(|fault| fault.exception), context)?;

        self.take_step(link, step, context)
    }

    /// Whether the session has sent the new token that the node checks.
    pub(crate) fn awaits_token(&self) -> bool {
        matches!(&self.call, Some(Continuation::Request { request, .. }) if request.updates_token())
    }

    pub(crate) fn token_accepted(&mut self, context: &mut Context) -> Result<(), Fault> {
        self.finish_call(Ok(Reply::Done), context)
    }

    fn take_step(&mut self, link: Box<str>, step: Step, context: &mut Context) -> Result<(), Fault> {
        match step {
            Step::Call(call, request) => {
                self.start_call(call, Continuation::Request { link, request }, context)
            }
            Step::UpdateSecret(secret, request) => {
                self.call = Some(Continuation::Request { link, request });
                context.is_updating_secret = true;
                context.request(Request::UpdateSecret(secret));
            }
            Step::Respond(response) => return self.respond(&link, response, context),
        }

        Ok(())
    }

    /// RabbitMQ's client for Python grants the credit for a response only after its request.
    fn respond(&mut self, link: &str, response: Bytes, context: &mut Context) -> Result<(), Fault> {
        let found = self.links.iter_mut().find_map(|(handle, candidate)| match candidate {
            Link::Sender(sender) => match &mut sender.origin {
                Origin::Management { name, responses } if **name == *link => Some((*handle, responses)),
                _ => None,
            },
            _ => None,
        });
        let (handle, responses) = found.ok_or_else(|| {
            Fault::new(
                PRECONDITION_FAILED,
                "attach a receiver with the same name to /management before a request",
            )
        })?;

        responses.bytes += size_of::<Bytes>() + response.len();
        responses.waiting.push_back(response);
        self.send_responses(handle, context);
        Ok(())
    }

    /// Sends the responses for which a link has credit.
    pub(super) fn send_responses(&mut self, handle: u32, context: &mut Context) {
        let Some(Link::Sender(sender)) = self.links.get_mut(&handle) else { return };
        let Origin::Management { responses, .. } = &mut sender.origin else { return };

        while let Some(response) = responses.waiting.pop_front_if(|_| sender.credit.left > 0) {
            responses.bytes -= size_of::<Bytes>() + response.len();
            sender.credit.spend(1);
            self.outbox.send(Outgoing::new(handle, [response, Bytes::new(), Bytes::new()], None), context);
        }
    }
}
