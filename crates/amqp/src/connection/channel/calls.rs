//! Starts a channel's call, and answers the client when the node has replied.

use super::{Channel, Context};
use crate::codec::method::{
    BasicCancel, BasicCancelOk, BasicConsumeOk, LinkInspectOk, QueueDeclareOk, QueueDeleteOk, QueuePurgeOk,
};
use crate::codec::{Method, MethodId};
use crate::exception::{Exception, ReplyCode};
use crate::request::{Call, QueueStatus, Reply, Request};
use quorate_types::QueueName;

/// A call whose reply is awaited.
#[derive(Debug)]
pub(super) struct PendingCall {
    /// The method that an exception names.
    method: MethodId,
    /// The client wants no answer unless the method fails.
    no_wait: bool,
    continuation: Continuation,
    /// The consumers that have lost their queue during a `queue.delete`. Clients expect the answer before the notifications.
    pub(super) cancelled_tags: Vec<Box<[u8]>>,
}

impl PendingCall {
    pub(super) fn new(method: MethodId, continuation: Continuation) -> Self {
        Self { method, no_wait: false, continuation, cancelled_tags: Vec::new() }
    }

    pub(super) fn deletes_queue(&self) -> bool {
        matches!(self.continuation, Continuation::DeleteQueue)
    }

    pub(super) fn with_no_wait(self, no_wait: bool) -> Self {
        Self { no_wait, ..self }
    }
}

/// A channel's next step when its call has succeeded.
#[derive(Debug)]
pub(super) enum Continuation {
    Nothing,
    /// Send a method that needs nothing from the reply.
    Send(Method<'static>),
    /// Remember the target. The deferred publish then finds it.
    Publish {
        exchange: Box<[u8]>,
    },
    DeclareQueue(QueueName),
    PurgeQueue,
    DeleteQueue,
    InspectProgress,
    Consume {
        queue: QueueName,
        tag: Box<[u8]>,
        no_ack: bool,
    },
    Cancel {
        tag: Box<[u8]>,
    },
    Get {
        queue: QueueName,
        no_ack: bool,
    },
    Close,
}

impl Channel {
    pub(super) fn start_call(&mut self, call: Call, pending: PendingCall, context: &mut Context) {
        debug_assert!(self.call.is_none(), "frames are deferred during a call");

        self.call = Some(pending);
        context.request(Request::Call { channel: self.number, call });
    }

    pub(in crate::connection) fn finish_call(
        &mut self,
        result: Result<Reply, Exception>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let Some(call) = self.call.take() else {
            return Err(ReplyCode::InternalError.because("the channel has made no call"));
        };
        let method = call.method;

        result
            .and_then(|reply| self.continue_method(call, reply, context))
            .map_err(|exception| exception.caused_by(method))
    }

    fn continue_method(
        &mut self,
        call: PendingCall,
        reply: Reply,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let PendingCall { no_wait, continuation, cancelled_tags, .. } = call;

        match (continuation, reply) {
            (Continuation::Nothing, Reply::Done) => {}
            (Continuation::Send(method), Reply::Done) => self.answer(method, no_wait, context),
            (Continuation::Publish { exchange }, Reply::Target(target)) => {
                context.targets.insert(exchange, target)
            }
            (Continuation::DeclareQueue(queue), Reply::Queue(QueueStatus { messages, consumers, .. })) => {
                let declare_ok = QueueDeclareOk {
                    queue: queue.as_str().as_bytes(),
                    message_count: to_count(messages),
                    consumer_count: to_count(consumers),
                };
                self.answer(declare_ok, no_wait, context);
                self.open.last_declared_queue = Some(queue);
            }
            (Continuation::PurgeQueue, Reply::Removed(messages)) => {
                self.answer(QueuePurgeOk { message_count: to_count(messages) }, no_wait, context);
            }
            (Continuation::DeleteQueue, Reply::Removed(messages)) => {
                self.answer(QueueDeleteOk { message_count: to_count(messages) }, no_wait, context);
                for tag in &cancelled_tags {
                    context.send(self.number, BasicCancel { consumer_tag: tag, no_wait: true });
                }
            }
            (Continuation::Consume { queue, tag, no_ack }, Reply::Attached(consumer)) => {
                self.answer(BasicConsumeOk { consumer_tag: &tag }, no_wait, context);
                self.open.consumers.add_active(consumer, queue, tag, no_ack, self.open.consumer_prefetch);
            }
            (Continuation::Cancel { tag }, Reply::Done) => {
                self.answer(BasicCancelOk { consumer_tag: &tag }, no_wait, context);
            }
            (Continuation::Get { queue, no_ack }, Reply::Pulled(pulled)) => {
                self.finish_get(queue, no_ack, pulled, context)?
            }
            (Continuation::InspectProgress, Reply::Progress { origin, lowest_unsettled, waiting }) => {
                context.send(self.number, LinkInspectOk { origin: &origin, lowest_unsettled, waiting });
            }
            (Continuation::Close, Reply::Done) => self.finish_closing(context),
            (_, reply) => {
                return Err(ReplyCode::InternalError.because(format_args!("unexpected reply {reply:?}")));
            }
        }
        Ok(())
    }

    /// Sends the answer to a synchronous method, unless the client wants none.
    pub(super) fn answer<'a>(&self, method: impl Into<Method<'a>>, no_wait: bool, context: &mut Context) {
        if !no_wait {
            context.send(self.number, method);
        }
    }
}

/// Counts in methods have 32 bits.
pub(super) fn to_count(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
