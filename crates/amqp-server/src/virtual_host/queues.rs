//! Inspects, purges and deletes queues.

use super::streams::{find_stream, stream_status};
use super::{VirtualHost, refused, unavailable};
use quorate_amqp::topology::node_name;
use quorate_amqp::{Exception, QueueDescription, QueueStatus, ReplyCode};
use quorate_broker::{HideNames, Holders};
use quorate_machine::{Answer, DeleteConditions, RenderedReply, VhostOp, VhostState};
use quorate_topology::{Family, QueueConfig, is_reply_address};
use quorate_types::{QueueName, Reason, Refusal, TopicName};

/// The object that a client names as a queue.
pub(super) enum QueueOrStream {
    Queue,
    /// A stream with this topic.
    Stream(TopicName),
}

/// The facts about an existing queue that a declaration needs.
#[derive(Default)]
pub(super) struct ExistingQueue {
    pub(super) status: QueueStatus,
    /// Whether the queue has `x-expires`, which every declaration restarts.
    expires: bool,
}

impl VirtualHost {
    pub(crate) async fn inspect_queue(&self, name: &QueueName) -> Result<QueueStatus, Exception> {
        self.check_may_inspect("describe_queue", self.queue(name))?;
        self.handle.wait_for_failed_holders(Holders::Owner(name)).await;

        let existing = self.read_current(|vhost| self.existing_queue(vhost, name)).await?;
        if self.renew(name, &existing).await? {
            Ok(existing.status)
        } else {
            Err(self.queue(name).not_found())
        }
    }

    /// Like RabbitMQ, this reveals only whether a channel waits at the address.
    pub(crate) async fn inspect_reply_address(&self, address: &QueueName) -> Result<QueueStatus, Exception> {
        let status = self.read_current(|vhost| match vhost.config_of_queue(address.as_str()) {
            Some(config) if config.lifetime.owner.is_some() => {
                Ok(QueueStatus { messages: 0, consumers: 1, is_new: false })
            }
            _ => Err(self.queue(address).not_found()),
        });

        status.await
    }

    /// Any client may ask whether a reply address still exists.
    pub(crate) async fn describe_queue(&self, name: &QueueName) -> Result<Box<QueueDescription>, Exception> {
        if !is_reply_address(name) {
            self.check_may_inspect("describe_queue", self.queue(name))?;
        }

        let visible = self.handle.visible_names().map_err(|refusal| unavailable(&refusal))?;
        let leader = node_name(self.handle.leader());
        let replicas = self.handle.replicas().into_iter().map(node_name).collect();

        let description = self.read_current(|vhost| {
            let (status, declaration) = match find_stream(vhost, name) {
                Some(topic) => (stream_status(vhost, &topic), vhost.topic_declaration(topic.as_str())),
                None => (queue_status(vhost, name), vhost.queue_declaration(name.as_str())),
            };
            let declaration = declaration.ok_or_else(|| self.queue(name).not_found())?;
            let is_exclusive =
                vhost.config_of_queue(name.as_str()).is_some_and(|config| config.lifetime.owner.is_some());

            let mut arguments = declaration.arguments(Family::Queue);
            arguments.hide_names(&visible);

            Ok(Box::new(QueueDescription {
                status,
                queue_type: declaration.type_name(Family::Queue).to_owned(),
                is_durable: declaration.is_durable(),
                is_auto_delete: declaration.is_auto_delete(),
                is_exclusive,
                arguments,
                leader,
                replicas,
            }))
        });
        description.await
    }

    /// Returns the number of purged messages.
    pub(crate) async fn purge_queue(&self, name: &QueueName) -> Result<u64, Exception> {
        let op = VhostOp::Purge { queue: name.clone(), before: None };
        self.check_operation("purge_queue", &op, self.queue(name))?;
        if let QueueOrStream::Stream(_) = self.check_usable(name).await? {
            return Err(self.refuse_for_stream("queue.purge", name));
        }

        let reply = self.call(op).await?;
        removed_messages(reply).map_err(|refusal| self.queue_exception(name, &refusal))
    }

    /// Returns the number of deleted messages. As in RabbitMQ, a missing queue is no error.
    pub(crate) async fn delete_queue(
        &self,
        name: &QueueName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, Exception> {
        let conditions = DeleteConditions { if_unused, if_empty, owner: None };
        let op = VhostOp::DeleteQueue { queue: name.clone(), conditions };
        self.check_operation("delete_queue", &op, self.queue(name))?;

        let deleted = async {
            if let QueueOrStream::Stream(topic) = self.check_usable(name).await? {
                return self.delete_stream(name, topic, if_unused, if_empty).await;
            }

            let reply = self.call(op).await?;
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
        self.handle.wait_for_failed_holders(Holders::Owner(name)).await;
        let is_own = self.created_queues.lock().is_newest(name);

        let checked = self.look_up(|vhost| match self.kind_of(vhost, name) {
            // The replica may not have applied the connection's own declaration yet.
            Err(exception) if is_own && exception.code == ReplyCode::NotFound => Ok(QueueOrStream::Queue),
            found => found,
        });
        checked.await
    }

    /// Finds a stream, or a queue that is not exclusive to another connection.
    pub(super) fn kind_of(&self, vhost: &VhostState, name: &QueueName) -> Result<QueueOrStream, Exception> {
        match self.find_queue(vhost, name) {
            Ok(_) => Ok(QueueOrStream::Queue),
            Err(exception) => find_stream(vhost, name).map(QueueOrStream::Stream).ok_or(exception),
        }
    }

    /// Finds a queue that is not exclusive to another connection.
    pub(super) fn find_queue<'s>(
        &self,
        vhost: &'s VhostState,
        name: &QueueName,
    ) -> Result<&'s QueueConfig, Exception> {
        let config = vhost.config_of_queue(name.as_str()).ok_or_else(|| self.queue(name).not_found())?;

        vhost.check_owner(name, self.handle.owner()).map(|()| config).map_err(|_| self.queue(name).locked())
    }

    /// The exception for the virtual host's final refusal of an operation on a queue.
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

    pub(super) fn existing_queue(
        &self,
        vhost: &VhostState,
        name: &QueueName,
    ) -> Result<ExistingQueue, Exception> {
        if let QueueOrStream::Stream(topic) = self.kind_of(vhost, name)? {
            return Ok(ExistingQueue { status: stream_status(vhost, &topic), expires: false });
        }

        let config = self.find_queue(vhost, name)?;
        Ok(ExistingQueue {
            status: queue_status(vhost, name),
            expires: config.lifetime.expires_after.is_some(),
        })
    }

    /// Restarts the `x-expires` of a queue. Returns `false` if the queue has expired since it was read.
    pub(super) async fn renew(&self, name: &QueueName, queue: &ExistingQueue) -> Result<bool, Exception> {
        if !queue.expires {
            return Ok(true);
        }

        Ok(self.call(VhostOp::RenewQueue { queue: name.clone(), is_poll: false }).await?.is_ok())
    }
}

fn queue_status(vhost: &VhostState, name: &QueueName) -> QueueStatus {
    let messages = vhost.ready_count(name.as_str()).unwrap_or(0);
    let consumers = vhost.consumer_count(name.as_str()).unwrap_or(0) as u64;

    QueueStatus { messages, consumers, is_new: false }
}

fn removed_messages(reply: RenderedReply) -> Result<u64, Refusal> {
    match reply? {
        Answer::Purged { messages } => Ok(messages),
        _ => Ok(0),
    }
}
