//! The methods of the classes `exchange` and `queue`. Each is validated here, and performed by the node.

use super::calls::{Continuation, PendingCall};
use super::{Channel, Context};
use crate::codec::method::{
    ExchangeBind, ExchangeBindOk, ExchangeDeclare, ExchangeDeclareOk, ExchangeDelete, ExchangeDeleteOk,
    ExchangeUnbind, ExchangeUnbindOk, QueueBind, QueueBindOk, QueueDeclare, QueueDeclareOk, QueueDelete,
    QueuePurge, QueueUnbind, QueueUnbindOk,
};
use crate::codec::{Method, MethodId, Table};
use crate::exception::{Exception, ReplyCode};
use crate::request::Call;
use crate::topology::{
    DIRECT_REPLY_TO, QueueDeclaration, Resource, parse_exchange, parse_exchange_name, parse_queue_name,
};
use quorate_topology::{Binding, Destination, generate_name, is_link_queue, is_reply_address, is_reserved};
use quorate_types::QueueName;
use quorate_wire::Activity;

impl Channel {
    pub(super) fn declare_exchange(
        &mut self,
        method: &ExchangeDeclare<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let call = if method.passive {
            Call::InspectExchange(parse_exchange_name(method.exchange)?)
        } else {
            let (name, declaration) = parse_exchange(method, &context.virtual_host)?;
            Call::DeclareExchange(name, Box::new(declaration))
        };

        self.change_topology(
            call,
            answered_by(ExchangeDeclare::ID, ExchangeDeclareOk {}, method.no_wait),
            context,
        );
        Ok(())
    }

    pub(super) fn delete_exchange(
        &mut self,
        method: &ExchangeDelete<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let exchange = parse_exchange_name(method.exchange)?;
        if is_reserved(exchange.as_str()) {
            let resource = Resource::exchange(exchange.as_str(), &context.virtual_host);
            return Err(
                ReplyCode::AccessRefused.because(format_args!("deletion of system {resource} not allowed"))
            );
        }

        let call = Call::DeleteExchange { exchange, if_unused: method.if_unused };
        self.change_topology(
            call,
            answered_by(ExchangeDelete::ID, ExchangeDeleteOk {}, method.no_wait),
            context,
        );
        Ok(())
    }

    pub(super) fn bind_exchange(
        &mut self,
        method: &ExchangeBind<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let destination = Destination::Exchange(parse_exchange_name(method.destination)?);
        let call =
            Call::Bind(parse_binding(method.source, destination, method.routing_key, method.arguments)?);

        self.change_topology(call, answered_by(ExchangeBind::ID, ExchangeBindOk {}, method.no_wait), context);
        Ok(())
    }

    pub(super) fn unbind_exchange(
        &mut self,
        method: &ExchangeUnbind<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let destination = Destination::Exchange(parse_exchange_name(method.destination)?);
        let call =
            Call::Unbind(parse_binding(method.source, destination, method.routing_key, method.arguments)?);

        self.change_topology(
            call,
            answered_by(ExchangeUnbind::ID, ExchangeUnbindOk {}, method.no_wait),
            context,
        );
        Ok(())
    }

    pub(super) fn declare_queue(
        &mut self,
        method: &QueueDeclare<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let queue = if method.queue.is_empty() && !method.passive {
            parse_queue_name(generate_name("amq.gen-", &*context.settings.entropy).as_bytes())?
        } else {
            self.queue_name(method.queue)?
        };

        // Clients declare the pseudo-queue to learn whether the server has direct reply-to.
        if queue.as_str() == DIRECT_REPLY_TO {
            let declare_ok = QueueDeclareOk { queue: method.queue, message_count: 0, consumer_count: 1 };
            self.answer(declare_ok, method.no_wait, context);
            return Ok(());
        }

        context.activity.count(Activity::QueueDeclared, (!method.passive).into());

        let may_be_reserved =
            method.queue.is_empty() || (self.open.link.is_some() && is_link_queue(queue.as_str()));
        let call = if is_reply_address(&queue) {
            Call::InspectReplyAddress(queue.clone())
        } else if method.passive {
            Call::InspectQueue(queue.clone())
        } else if is_reserved(queue.as_str()) && !may_be_reserved {
            return Err(Resource::queue(queue.as_str(), &context.virtual_host).reserved());
        } else {
            Call::DeclareQueue(QueueDeclaration::parse(queue.clone(), method, &context.virtual_host)?)
        };

        let pending = PendingCall::new(QueueDeclare::ID, Continuation::DeclareQueue(queue));
        self.change_topology(call, pending.with_no_wait(method.no_wait), context);
        Ok(())
    }

    pub(super) fn bind_queue(
        &mut self,
        method: &QueueBind<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let call = Call::Bind(self.queue_binding(
            method.queue,
            method.exchange,
            method.routing_key,
            method.arguments,
        )?);

        self.change_topology(call, answered_by(QueueBind::ID, QueueBindOk {}, method.no_wait), context);
        Ok(())
    }

    pub(super) fn unbind_queue(
        &mut self,
        method: &QueueUnbind<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let call = Call::Unbind(self.queue_binding(
            method.queue,
            method.exchange,
            method.routing_key,
            method.arguments,
        )?);

        self.change_topology(call, answered_by(QueueUnbind::ID, QueueUnbindOk {}, false), context);
        Ok(())
    }

    pub(super) fn purge_queue(
        &mut self,
        method: &QueuePurge<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let call = Call::PurgeQueue(self.queue_name(method.queue)?);

        let pending = PendingCall::new(QueuePurge::ID, Continuation::PurgeQueue);
        self.start_call(call, pending.with_no_wait(method.no_wait), context);
        Ok(())
    }

    pub(super) fn delete_queue(
        &mut self,
        method: &QueueDelete<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let queue = self.queue_name(method.queue)?;
        let call = Call::DeleteQueue { queue, if_unused: method.if_unused, if_empty: method.if_empty };

        let pending = PendingCall::new(QueueDelete::ID, Continuation::DeleteQueue);
        self.change_topology(call, pending.with_no_wait(method.no_wait), context);
        Ok(())
    }

    /// Parses the name of an existing queue. An empty name stands for the channel's last declared queue.
    pub(super) fn queue_name(&self, name: &[u8]) -> Result<QueueName, Exception> {
        if !name.is_empty() {
            return parse_queue_name(name);
        }

        let last_declared = self.open.last_declared_queue.clone();
        last_declared.ok_or_else(|| ReplyCode::NotFound.because("no previously declared queue"))
    }

    /// If both the queue's name and the key are empty, the last declared queue is bound with its name as the key.
    fn queue_binding(
        &self,
        queue: &[u8],
        exchange: &[u8],
        key: &[u8],
        arguments: Table<'_>,
    ) -> Result<Binding, Exception> {
        let name = self.queue_name(queue)?;
        let key = if queue.is_empty() && key.is_empty() { name.as_str().as_bytes() } else { key };

        parse_binding(exchange, Destination::Queue(name.clone()), key, arguments)
    }

    /// Starts a call that can remove an exchange, change its routing or add a limit. Later publishes look it up again.
    fn change_topology(&mut self, call: Call, pending: PendingCall, context: &mut Context) {
        context.targets.clear();
        self.start_call(call, pending, context);
    }
}

fn answered_by(method: MethodId, answer: impl Into<Method<'static>>, no_wait: bool) -> PendingCall {
    PendingCall::new(method, Continuation::Send(answer.into())).with_no_wait(no_wait)
}

fn parse_binding(
    source: &[u8],
    destination: Destination,
    key: &[u8],
    arguments: Table<'_>,
) -> Result<Binding, Exception> {
    let source = parse_exchange_name(source)?;
    let Ok(key) = String::from_utf8(key.to_vec()) else {
        return Err(ReplyCode::PreconditionFailed.because("a binding key must be UTF-8 text"));
    };

    Ok(Binding::new(source, destination, key, arguments))
}
