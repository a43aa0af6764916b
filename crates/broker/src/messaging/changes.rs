//! Changes the topics, queues and bindings of a shard for a client.

use super::ShardClient;
use crate::auth::hide_in_refusal;
use crate::data::forwarder::Operation;
use futures::future::BoxFuture;
use quorate_machine::{Answer, Entity, Op, ShardOp};
use quorate_types::{Refusal, Rope};

impl ShardClient {
    /// Applies an operation that neither publishes nor settles, within the limits of the virtual host, and writes it to the audit
    /// log. It is durable when this returns.
    ///
    /// Call [`Self::authorize`] first. The permissions for a change are part of a protocol's definition: RabbitMQ lets a
    /// consumer purge its queue, for example. Topic permissions are checked here.
    ///
    /// # Errors
    /// The outcome is unknown unless the refusal is [final](Refusal::is_final).
    pub fn change(&self, op: ShardOp) -> BoxFuture<'_, Result<Answer, Refusal>> {
        debug_assert!(!matches!(op, ShardOp::Publish(_) | ShardOp::Commit(_) | ShardOp::Settle { .. }));
        let audited = audited_act(&op).map(|(act, name)| (act, format!("{}/{name}", self.vhost)));

        Box::pin(async move {
            let mut reply = self.apply(op).await;

            if let Err(refusal) = &mut reply {
                hide_in_refusal(refusal, &self.client.caller, self.vhost.as_str());
            }
            if let Some((act, on)) = audited {
                self.client.audit(act, &on, reply.as_ref().err());
            }
            reply
        })
    }

    async fn apply(&self, mut op: ShardOp) -> Result<Answer, Refusal> {
        self.client.caller.check_routes(self.vhost.as_str(), &op)?;

        if let ShardOp::Declare(declare) = &mut op {
            self.settings().complete(declare);
        }

        let op = Op::from(op);
        self.gateway.pressure().admit(&self.local_group.group, &op)?;

        let answer = self.submit(Operation::new(self.numbering(), op, Rope::new())).await?;

        self.wait_for_answer(answer, self.gateway.deadline()).await.reply
    }
}

/// The name of the [`crate::Admin`] method that makes the same change, and its object. Exclusive queues are left out, because
/// some applications create one for each request.
fn audited_act(op: &ShardOp) -> Option<(&'static str, &str)> {
    Some(match op {
        ShardOp::Declare(declare) if declare.owner.is_some() => return None,
        ShardOp::Declare(declare) => match &declare.object {
            Entity::Topic(topic) => ("create_topic", topic.as_str()),
            Entity::Queue(queue) => ("create_queue", queue.as_str()),
        },
        ShardOp::DeleteTopic { topic, .. } => ("delete_topic", topic.as_str()),
        ShardOp::BindTopic { from, .. } => ("bind_topic", from.as_str()),
        ShardOp::UnbindTopic { from, .. } => ("unbind_topic", from.as_str()),
        ShardOp::DeleteQueue { conditions, .. } if conditions.owner.is_some() => return None,
        ShardOp::DeleteQueue { queue, .. } => ("delete_queue", queue.as_str()),
        ShardOp::Purge { queue, .. } => ("purge_queue", queue.as_str()),
        ShardOp::Bind { queue, .. } => ("bind", queue.as_str()),
        ShardOp::Unbind { queue, .. } => ("unbind", queue.as_str()),
        _ => return None,
    })
}
