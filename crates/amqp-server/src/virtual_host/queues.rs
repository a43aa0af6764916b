//! Declares, inspects, purges and deletes queues.

use super::permissions::Access;
use super::streams::{find_stream, stream_status};
use super::{VirtualHost, refused};
use quorate_amqp::topology::QueueDeclaration;
use quorate_amqp::{Exception, QueueStatus, ReplyCode};
use quorate_broker::Holders;
use quorate_machine::{Answer, DeleteConditions, QueueState, RenderedReply, Shard, ShardOp};
use quorate_machine::{Limit, OpError};
use quorate_types::{QueueName, Reason, Refusal, TopicName};

/// The object that a client names as a queue.
pub(super) enum QueueOrStream {
    Queue,
    /// A stream with this topic.
    Stream(TopicName),
}

/// The facts about an existing queue that a declaration needs.
struct ExistingQueue {
    status: QueueStatus,
    /// Whether the queue has `x-expires`, which every declaration restarts.
    expires: bool,
}

impl From<QueueState<'_>> for ExistingQueue {
    fn from(state: QueueState<'_>) -> Self {
        Self {
            status: QueueStatus { messages: state.ready, consumers: state.consumers.into() },
            expires: state.config.lifetime.expires_after.is_some(),
        }
    }
}

impl VirtualHost {
    pub(crate) async fn declare_queue(
        &self,
        declaration: &QueueDeclaration,
    ) -> Result<QueueStatus, Exception> {
        let name = &declaration.name;
        self.check_permission("create_queue", Access::Configure, self.queue(name))?;
        if let Some(exchange) = declaration.dead_letter_exchange() {
            self.check_permission("create_queue", Access::Read, self.queue(name))?;
            self.check_permission("create_queue", Access::Write, self.exchange(exchange))?;
        }

        // Applications declare their queues again and again. That needs no log entry.
        let mut may_exist = self.read(|shard| {
            Ok(shard.queue_state(name.as_str()).is_some() || find_stream(shard, name).is_some())
        })?;

        // Another connection can create or delete the queue between the two steps.
        loop {
            if may_exist {
                self.shard.wait_for_failed_holders(Holders::OfQueue(name)).await;

                let existing = self.read_current(|shard| self.compare_queue(shard, declaration)).await?;
                if let Some(existing) = existing
                    && self.renew(name, &existing).await?
                {
                    return Ok(existing.status);
                }
            }

            if self.create_queue(declaration).await? {
                return Ok(QueueStatus::default());
            }
            may_exist = true;
        }
    }

    pub(crate) async fn inspect_queue(&self, name: &QueueName) -> Result<QueueStatus, Exception> {
        self.check_permission("describe_queue", Access::Inspect, self.queue(name))?;
        self.shard.wait_for_failed_holders(Holders::Owner(name)).await;

        let existing = self.read_current(|shard| match self.kind_of(shard, name)? {
            QueueOrStream::Queue => self.find_queue(shard, name).map(ExistingQueue::from),
            QueueOrStream::Stream(topic) => {
                Ok(ExistingQueue { status: stream_status(shard, &topic), expires: false })
            }
        });
        let existing = existing.await?;
        if self.renew(name, &existing).await? {
            Ok(existing.status)
        } else {
            Err(self.queue(name).not_found())
        }
    }

    /// Like RabbitMQ, this reveals only whether a channel waits at the address.
    pub(crate) async fn inspect_reply_address(&self, address: &QueueName) -> Result<QueueStatus, Exception> {
        let status = self.read_current(|shard| match shard.queue_state(address.as_str()) {
            Some(state) if state.config.lifetime.owner.is_some() => {
                Ok(QueueStatus { messages: 0, consumers: 1 })
            }
            _ => Err(self.queue(address).not_found()),
        });

        status.await
    }

    /// Returns the number of purged messages.
    pub(crate) async fn purge_queue(&self, name: &QueueName) -> Result<u64, Exception> {
        self.check_permission("purge_queue", Access::Read, self.queue(name))?;
        if let QueueOrStream::Stream(_) = self.check_usable(name).await? {
            return Err(self.refuse_for_stream("queue.purge", name));
        }

        let reply = self.call(ShardOp::Purge { queue: name.clone(), before: None }).await?;
        removed_messages(reply).map_err(|refusal| self.queue_exception(name, &refusal))
    }

    /// Returns the number of deleted messages. As in RabbitMQ, a missing queue is no error.
    pub(crate) async fn delete_queue(
        &self,
        name: &QueueName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, Exception> {
        self.check_permission("delete_queue", Access::Configure, self.queue(name))?;

        let deleted = async {
            if let QueueOrStream::Stream(topic) = self.check_usable(name).await? {
                return self.delete_stream(name, topic, if_unused, if_empty).await;
            }

            let conditions = DeleteConditions { if_unused, if_empty, owner: None };
            let reply = self.call(ShardOp::DeleteQueue { queue: name.clone(), conditions }).await?;
            removed_messages(reply).map_err(|refusal| self.queue_exception(name, &refusal))
        };

        let result = deleted.await;
        self.created_queues.lock().record_deleted(name);

        match result {
            Err(exception) if exception.code == ReplyCode::NotFound => Ok(0),
            result => result,
        }
    }

    /// Checks that a queue or stream exists, and is not exclusive to another connection.
    pub(super) async fn check_usable(&self, name: &QueueName) -> Result<QueueOrStream, Exception> {
        self.shard.wait_for_failed_holders(Holders::Owner(name)).await;
        let is_own = self.created_queues.lock().is_newest(name);

        let checked = self.look_up(|shard| match self.kind_of(shard, name) {
            // The replica may not have applied the connection's own declaration yet.
            Err(exception) if is_own && exception.code == ReplyCode::NotFound => Ok(QueueOrStream::Queue),
            found => found,
        });
        checked.await
    }

    /// Finds a stream, or a queue that is not exclusive to another connection.
    pub(super) fn kind_of(&self, shard: &Shard, name: &QueueName) -> Result<QueueOrStream, Exception> {
        match self.find_queue(shard, name) {
            Ok(_) => Ok(QueueOrStream::Queue),
            Err(exception) => find_stream(shard, name).map(QueueOrStream::Stream).ok_or(exception),
        }
    }

    /// Finds a queue that is not exclusive to another connection.
    pub(super) fn find_queue<'s>(
        &self,
        shard: &'s Shard,
        name: &QueueName,
    ) -> Result<QueueState<'s>, Exception> {
        let state = shard.queue_state(name.as_str()).ok_or_else(|| self.queue(name).not_found())?;

        match state.config.lifetime.owner {
            Some(owner) if Some(owner) != self.shard.owner() => Err(self.queue(name).locked()),
            _ => Ok(state),
        }
    }

    /// The exception for the shard's final refusal of an operation on a queue.
    pub(super) fn queue_exception(&self, name: &QueueName, refusal: &Refusal) -> Exception {
        let resource = self.queue(name);

        let exception = match refusal.reason {
            Reason::QueueNotFound => resource.not_found(),
            Reason::QueueInUse => ReplyCode::PreconditionFailed.because(format_args!("{resource} in use")),
            Reason::QueueNotEmpty => {
                ReplyCode::PreconditionFailed.because(format_args!("{resource} not empty"))
            }
            Reason::QueueExclusive => {
                ReplyCode::AccessRefused.because(format_args!("{resource} in exclusive use"))
            }
            _ => refused(refusal),
        };
        exception.with_reason(refusal.reason)
    }

    /// Uses RabbitMQ's words for the limit of a virtual host.
    pub(super) fn creation_exception(&self, name: &QueueName, refusal: &Refusal) -> Exception {
        let limit = self.shard.settings().properties().queues_max;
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

    /// Returns `None` if the queue does not exist, and fails if it differs from the declaration.
    fn compare_queue(
        &self,
        shard: &Shard,
        declaration: &QueueDeclaration,
    ) -> Result<Option<ExistingQueue>, Exception> {
        let name = declaration.name.as_str();
        let (Some(state), Some(annotations)) = (shard.queue_state(name), shard.queue_annotations(name))
        else {
            return match find_stream(shard, &declaration.name) {
                Some(_) => Err(declaration.differs_from_stream(&self.name)),
                None => Ok(None),
            };
        };

        let declared = shard.declared_queue_config(name).unwrap_or(state.config);
        declaration
            .check_equivalent(declared, annotations, self.shard.owner(), &self.name)
            .map_err(|exception| self.hide_names(exception))?;
        Ok(Some(state.into()))
    }

    /// Restarts the `x-expires` of a queue. Returns `false` if the queue has expired since it was read.
    async fn renew(&self, name: &QueueName, queue: &ExistingQueue) -> Result<bool, Exception> {
        if !queue.expires {
            return Ok(true);
        }

        Ok(self.call(ShardOp::RenewQueue { queue: name.clone() }).await?.is_ok())
    }

    /// Returns `false` if a queue with this name exists.
    pub(super) async fn create_queue(&self, declaration: &QueueDeclaration) -> Result<bool, Exception> {
        let name = &declaration.name;
        let _creation =
            if declaration.exclusive { Some(self.begin_exclusive_queue(name).await?) } else { None };

        let queue = self.shard.settings().new_queue(
            name,
            declaration.config(self.shard.owner()),
            declaration.annotations(),
        );
        let op = ShardOp::CreateQueue {
            queue: name.clone(),
            config: Box::new(queue.config),
            annotations: queue.annotations,
            create_topic: false,
        };
        let is_new = match self.call(op).await? {
            Ok(answer) => answer == Answer::Created { is_new: true },
            Err(refusal) if refusal.reason == Reason::QueueExists => false,
            Err(refusal) => return Err(self.creation_exception(name, &refusal)),
        };

        if is_new {
            self.created_queues.lock().record_created(name);
        }
        Ok(is_new)
    }
}

fn removed_messages(reply: RenderedReply) -> Result<u64, Refusal> {
    match reply? {
        Answer::Purged { messages } => Ok(messages),
        _ => Ok(0),
    }
}
