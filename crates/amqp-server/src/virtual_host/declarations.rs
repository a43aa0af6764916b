//! Declares exchanges, queues and streams.

use super::queues::ExistingQueue;
use super::{VirtualHost, refused};
use quorate_amqp::topology::{QueueDeclaration, Resource};
use quorate_amqp::{Exception, QueueStatus, ReplyCode};
use quorate_broker::Holders;
use quorate_machine::{Answer, Declare, Entity, Limit, OpError, VhostState};
use quorate_topology::{Declaration, is_reserved, is_standard_exchange};
use quorate_types::{DEFAULT_EXCHANGE, Reason, Refusal, TopicName};

impl VirtualHost {
    pub(crate) async fn declare_exchange(
        &self,
        name: TopicName,
        declaration: Declaration,
    ) -> Result<(), Exception> {
        let declare = Declare::topic(name.clone(), declaration);
        self.check_may_declare("create_topic", &declare)?;

        if name.as_str() == DEFAULT_EXCHANGE
            || (is_reserved(name.as_str()) && !is_standard_exchange(name.as_str()))
        {
            return Err(self.exchange(&name).reserved());
        }
        self.declare(&declare, Holders::OfTopic(&name)).await.map(drop)
    }

    pub(crate) async fn declare_queue(&self, queue: &QueueDeclaration) -> Result<QueueStatus, Exception> {
        let declare = self.operation_for(queue);
        self.check_may_declare("create_queue", &declare)?;
        self.declare(&declare, Holders::OfQueue(&queue.name)).await
    }

    /// Needs no permission. So it fails for a queue that somebody else has created.
    pub(super) async fn create_internal_queue(&self, queue: &QueueDeclaration) -> Result<(), Exception> {
        if self.create(&self.operation_for(queue)).await? {
            Ok(())
        } else {
            Err(self.queue(&queue.name).locked())
        }
    }

    fn operation_for(&self, queue: &QueueDeclaration) -> Declare {
        Declare {
            owner: self.handle.owner().filter(|_| queue.exclusive),
            ..Declare::queue(queue.name.clone(), *queue.declaration.clone())
        }
    }

    fn check_may_declare(&self, act: &str, declare: &Declare) -> Result<(), Exception> {
        self.check_operation(act, &declare.clone().into(), self.resource(&declare.object))
    }

    async fn declare(&self, declare: &Declare, holders: Holders<'_>) -> Result<QueueStatus, Exception> {
        let mut may_exist = self.read(|vhost| Ok(vhost.is_declared(declare) != Ok(false)))?;

        // Another connection can create or delete the object between the two steps.
        loop {
            if may_exist {
                self.handle.wait_for_failed_holders(holders).await;
                match (self.read_current(|vhost| self.compare(vhost, declare)).await?, &declare.object) {
                    (Some(existing), Entity::Queue(name)) if !self.renew(name, &existing).await? => {}
                    (Some(existing), _) => return Ok(existing.status),
                    (None, _) => {}
                }
            }

            if self.create(declare).await? {
                return Ok(QueueStatus { is_new: true, ..QueueStatus::default() });
            }
            may_exist = true;
        }
    }

    /// Returns `None` if the object does not exist, and fails if it differs from the declaration.
    fn compare(&self, vhost: &VhostState, declare: &Declare) -> Result<Option<ExistingQueue>, Exception> {
        match (vhost.is_declared(declare), &declare.object) {
            (Ok(false), _) => Ok(None),
            (Ok(true), Entity::Topic(_)) => Ok(Some(ExistingQueue::default())),
            (Ok(true), Entity::Queue(name)) => self.existing_queue(vhost, name).map(Some),
            (Err(conflict), object) => {
                let sees_all_names = self.handle.client().caller.sees_all_names(self.handle.vhost().as_str());
                Err(self.resource(object).conflict(&conflict, sees_all_names))
            }
        }
    }

    /// Returns `false` if an object with this name exists. The caller checks the permissions, if any are needed.
    async fn create(&self, declare: &Declare) -> Result<bool, Exception> {
        let _creation = match &declare.object {
            Entity::Queue(name) if declare.owner.is_some() => Some(self.begin_exclusive_queue(name).await?),
            _ => None,
        };

        let is_new = match self.call_as_broker(declare.clone().into()).await? {
            Ok(answer) => answer == Answer::Created { is_new: true },
            Err(refusal) if matches!(refusal.reason, Reason::QueueExists | Reason::TopicExists) => false,
            Err(refusal) => return Err(self.creation_exception(declare.object.name(), &refusal)),
        };

        if let Entity::Queue(name) = &declare.object
            && is_new
            && !declare.declaration.is_stream()
        {
            self.created_queues.lock().record_created(name);
        }
        Ok(is_new)
    }

    /// Uses RabbitMQ's words for the limit of a virtual host.
    fn creation_exception(&self, name: &str, refusal: &Refusal) -> Exception {
        let limit = self.handle.settings().properties().queues_max;
        let Some(limit) =
            limit.filter(|limit| *refusal == OpError::from(Limit::VhostQueues { max: *limit }).into())
        else {
            return refused(refusal);
        };

        let text = format!(
            "cannot declare queue '{name}': queue limit in vhost '{}' ({limit}) is reached",
            self.name
        );
        ReplyCode::PreconditionFailed.because(text).with_reason(refusal.reason)
    }

    fn resource<'a>(&'a self, object: &'a Entity) -> Resource<'a> {
        match object {
            Entity::Topic(name) => self.exchange(name),
            Entity::Queue(name) => self.queue(name),
        }
    }
}
