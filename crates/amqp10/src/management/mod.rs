//! RabbitMQ's management link, over which clients declare queues, exchanges and bindings.
//!
//! A request is a message with an HTTP method in `subject`, a path in `to`, and a value as its body. The response has the status in
//! `subject`, and the ID of the request in `correlation-id`. Statuses and the types of numbers are RabbitMQ's, because its clients
//! depend on them.

mod bindings;
mod request;
mod response;

use crate::codec::{Builder, Field, Properties, Reader, Section, Value};
use crate::fault::{DECODE_ERROR, Fault};

use bindings::BindingKey;
use bytes::{Bytes, BytesMut};
use quorate_amqp::protocol::{Context, PROPERTIES_BYTES_MAX};
use quorate_amqp::{Call, Exception, Reply, ReplyCode, Secret};
use quorate_types::{QueueName, Reason};
use request::{Action, Request};

const OK: u16 = 200;
const CREATED: u16 = 201;
const NO_CONTENT: u16 = 204;
const BAD_REQUEST: u16 = 400;
const FORBIDDEN: u16 = 403;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

/// A request that waits for the node.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    /// The encoded ID of the request.
    id: BytesMut,
    stage: Stage,
}

/// The session's next action for a request.
#[derive(Debug)]
pub(crate) enum Step {
    Call(Call, Box<PendingRequest>),
    UpdateSecret(Secret, Box<PendingRequest>),
    /// Send this encoded message.
    Respond(Bytes),
}

/// The kind of reply that a request waits for.
#[derive(Debug)]
enum Stage {
    DeclareQueue(QueueName),
    /// The response has this status.
    DescribeQueue(QueueName, u16),
    RemoveMessages,
    DeclareExchange,
    ListBindings(BindingKey),
    Change,
    UpdateToken,
}

/// A response with an error status.
#[derive(Debug)]
struct Refused {
    status: u16,
    exception: Exception,
}

impl PendingRequest {
    /// Reads an encoded request.
    ///
    /// # Errors
    /// The request is no valid message, so it cannot be answered.
    pub(crate) fn begin(encoded: &[u8], context: &mut Context) -> Result<Step, Fault> {
        // The same declaration must fit into one frame of AMQP 0-9-1.
        if encoded.len() > PROPERTIES_BYTES_MAX {
            return Err(Fault::too_large("request", encoded.len(), PROPERTIES_BYTES_MAX));
        }

        let Request { properties, body } = Request::parse(encoded)
            .map_err(|_| Fault::new(DECODE_ERROR, "a section of the request is malformed"))?;
        let mut id = BytesMut::new();
        properties.message_id.write(&mut id);

        let method = properties.subject.as_str().unwrap_or_default();
        let target = properties.to.as_str().unwrap_or_default();
        Ok(match request::translate(method, target, body, context) {
            Ok(Action::Call(call, stage)) => Step::Call(call, Box::new(Self { id, stage })),
            Ok(Action::UpdateSecret(secret)) => {
                Step::UpdateSecret(secret, Box::new(Self { id, stage: Stage::UpdateToken }))
            }
            Err(refused) => refuse(&id, &refused, context),
        })
    }

    pub(crate) fn updates_token(&self) -> bool {
        matches!(self.stage, Stage::UpdateToken)
    }

    /// Handles the node's reply.
    ///
    /// # Errors
    /// The user lacks a permission. As in RabbitMQ, that ends the session.
    pub(crate) fn proceed(
        self,
        result: Result<Reply, Exception>,
        context: &mut Context,
    ) -> Result<Step, Fault> {
        let Self { id, stage } = self;
        let reply = match result {
            Ok(reply) => reply,
            Err(exception) if exception.reason == Reason::PermissionDenied => return Err(exception.into()),
            Err(exception) => {
                return Ok(refuse(&id, &Refused { status: stage.status_of(&exception), exception }, context));
            }
        };

        // The request may have removed an exchange, changed its routing or added a limit.
        if !matches!(stage, Stage::DescribeQueue(..) | Stage::ListBindings(_)) {
            context.targets.clear();
        }

        Ok(match (stage, reply) {
            (Stage::DeclareQueue(queue), Reply::Queue(status)) => {
                let stage = Stage::DescribeQueue(queue.clone(), if status.is_new { CREATED } else { OK });
                Step::Call(Call::DescribeQueue(queue), Box::new(Self { id, stage }))
            }
            (Stage::DescribeQueue(queue, status), Reply::Description(description)) => {
                respond(&id, status, response::queue(&queue, &context.virtual_host, &description).map())
            }
            (Stage::ListBindings(key), Reply::Bindings(selectors)) => {
                respond(&id, OK, key.list(&selectors).list())
            }
            (_, Reply::Removed(count)) => {
                respond(&id, OK, Builder::default().insert(Value::string("message_count"), count).map())
            }
            _ => respond(&id, NO_CONTENT, Value::Null),
        })
    }
}

impl Stage {
    fn status_of(&self, exception: &Exception) -> u16 {
        match (self, exception.code) {
            _ if matches!(exception.reason, Reason::LimitReached | Reason::QuotaExceeded) => FORBIDDEN,
            (Self::DescribeQueue(..) | Self::RemoveMessages, ReplyCode::NotFound) => NOT_FOUND,
            (Self::DeclareQueue(_) | Self::DeclareExchange, ReplyCode::PreconditionFailed) => CONFLICT,
            _ => BAD_REQUEST,
        }
    }
}

/// An error of the request itself.
impl From<Exception> for Refused {
    fn from(exception: Exception) -> Self {
        Self {
            status: if exception.code == ReplyCode::AccessRefused { FORBIDDEN } else { BAD_REQUEST },
            exception,
        }
    }
}

fn refuse(id: &[u8], Refused { status, exception }: &Refused, context: &mut Context) -> Step {
    context.report(exception);

    respond(id, *status, Value::string(exception.detail()))
}

fn respond(id: &[u8], status: u16, body: Value<'_>) -> Step {
    let status = status.to_string();
    let properties = Properties {
        subject: Value::string(&status),
        correlation_id: Reader::new(id).read().unwrap_or_default(),
        ..Properties::default()
    };

    let mut response = BytesMut::new();
    properties.write(&mut response);
    Section::ApplicationProperties
        .write(Builder::default().insert(Value::string("http:response"), "1.1").map(), &mut response);
    Section::Value.write(body, &mut response);
    Step::Respond(response.freeze())
}
