//! Describes the changes of AMQP clients for the audit log, under the names of the corresponding gRPC methods.

use super::VirtualHost;
use crate::grpc::guards::AuditEvent;
use quorate_machine::ShardOp;

impl VirtualHost {
    /// Returns `None` unless the operation changes exchanges, queues or bindings. Creating an exclusive queue is left out,
    /// because some applications do that for each request.
    pub(super) fn audit_event(&self, op: &ShardOp) -> Option<AuditEvent> {
        let (act, name) = match op {
            ShardOp::CreateTopic { topic, .. } => ("create_topic", topic.as_str()),
            ShardOp::DeleteTopic { topic, .. } => ("delete_topic", topic.as_str()),
            ShardOp::BindTopic { from, .. } => ("bind_topic", from.as_str()),
            ShardOp::UnbindTopic { from, .. } => ("unbind_topic", from.as_str()),
            ShardOp::CreateSubscription { subscription, .. } => {
                ("create_subscription", subscription.as_str())
            }
            ShardOp::DeleteSubscription { conditions, .. } if conditions.owner.is_some() => return None,
            ShardOp::DeleteSubscription { subscription, .. } => {
                ("delete_subscription", subscription.as_str())
            }
            ShardOp::Purge { subscription, .. } => ("purge_subscription", subscription.as_str()),
            ShardOp::Bind { subscription, .. } => ("bind", subscription.as_str()),
            ShardOp::Unbind { subscription, .. } => ("unbind", subscription.as_str()),
            _ => return None,
        };

        let is_exclusive =
            matches!(op, ShardOp::CreateSubscription { config, .. } if config.lifetime.owner.is_some());
        (!is_exclusive).then(|| self.audit(act, name))
    }

    pub(super) fn audit(&self, act: &'static str, name: &str) -> AuditEvent {
        AuditEvent::new(act, format!("{}/{name}", self.namespace), self.caller(), self.remote)
    }
}
