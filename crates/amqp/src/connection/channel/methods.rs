//! Passes each method of an open channel to its handler.

use super::{Channel, Context, Progress};
use crate::codec::Method;
use crate::codec::method::{AccessRequestOk, BasicRecoverOk, ChannelFlow, ChannelFlowOk};
use crate::exception::{Exception, ReplyCode};
use quorate_machine::Verdict;

impl Channel {
    pub(super) fn process_method(
        &mut self,
        method: Method<'_>,
        context: &mut Context,
    ) -> Result<Progress, Exception> {
        match method {
            Method::BasicPublish(publish) => return self.begin_publish(&publish, context),
            Method::LinkAddress(address) => self.set_original_address(address)?,
            Method::LinkNative(_) => self.link_mode()?.is_native = true,
            Method::LinkSkeleton(method) => self.set_skeleton(method.skeleton.0)?,
            Method::BasicAck(ack) => self.settle(ack.delivery_tag, ack.multiple, Verdict::Ack, context)?,
            Method::BasicNack(nack) => {
                let verdict = if nack.requeue { Verdict::Return } else { Verdict::Reject };
                self.settle(nack.delivery_tag, nack.multiple, verdict, context)?
            }
            Method::BasicReject(reject) => {
                let verdict = if reject.requeue { Verdict::Nack } else { Verdict::Reject };
                self.settle(reject.delivery_tag, false, verdict, context)?
            }
            Method::BasicRecoverAsync(recover) => self.recover(recover.requeue, context)?,
            _ if context.operations.is_awaited_by(self.number) => return Ok(Progress::Deferred),
            Method::TxCommit(_) if self.hold_commit(context) => return Ok(Progress::Deferred),
            _ => self.process_synchronous_method(method, context)?,
        }
        Ok(Progress::Done)
    }

    fn process_synchronous_method(
        &mut self,
        method: Method<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        context.changed_channels.insert(self.number);

        match method {
            Method::ChannelOpen(_) => {
                return Err(ReplyCode::ChannelError.because("second 'channel.open' seen"));
            }
            Method::ChannelClose(_) => self.close(context),
            Method::ChannelFlow(ChannelFlow { active: true }) => {
                context.send(self.number, ChannelFlowOk { active: true })
            }
            Method::ChannelFlow(_) => return Err(ReplyCode::NotImplemented.because("active=false")),
            // AMQP 0-9-1 has removed this method, but older clients still send it.
            Method::AccessRequest(_) => context.send(self.number, AccessRequestOk { ticket: 1 }),

            Method::ExchangeDeclare(declare) => self.declare_exchange(&declare, context)?,
            Method::ExchangeDelete(delete) => self.delete_exchange(&delete, context)?,
            Method::ExchangeBind(bind) => self.bind_exchange(&bind, context)?,
            Method::ExchangeUnbind(unbind) => self.unbind_exchange(&unbind, context)?,
            Method::QueueDeclare(declare) => self.declare_queue(&declare, context)?,
            Method::QueueBind(bind) => self.bind_queue(&bind, context)?,
            Method::QueueUnbind(unbind) => self.unbind_queue(&unbind, context)?,
            Method::QueuePurge(purge) => self.purge_queue(&purge, context)?,
            Method::QueueDelete(delete) => self.delete_queue(&delete, context)?,

            Method::BasicQos(qos) => self.set_prefetch(qos, context)?,
            Method::BasicConsume(consume) => self.consume(&consume, context)?,
            Method::BasicCancel(cancel) => self.cancel(&cancel, context),
            // Some clients answer the server's `basic.cancel`, although it asks for no answer.
            Method::BasicCancelOk(_) => {}
            Method::BasicGet(get) => self.get(&get, context)?,
            Method::BasicRecover(recover) => {
                self.recover(recover.requeue, context)?;
                context.send(self.number, BasicRecoverOk {});
            }

            Method::ConfirmSelect(select) => self.select_confirms(select, context)?,
            Method::TxSelect(_) => self.select_transactions(context)?,
            Method::TxCommit(_) => self.commit(context)?,
            Method::TxRollback(_) => self.roll_back(context)?,

            Method::LinkSelect(select) => self.select_link(select, context)?,
            Method::LinkInspect(inspect) => self.inspect_for_link(inspect, context)?,

            _ => return Err(ReplyCode::CommandInvalid.because("unimplemented method")),
        }
        Ok(())
    }
}
