//! Attaches consumers, and serves `basic.get`.

use super::queues::QueueOrStream;
use super::streams::find_stream;
use super::{VirtualHost, unavailable};
use crate::event::Attachment;
use crate::slot::limit_credit;
use quorate_amqp::topology::QueueDeclaration;
use quorate_amqp::{
    AttachedConsumer, ConsumeRequest, Deliveries, Exception, LinkConsumer, Pulled, Reply, ReplyCode,
};
use quorate_broker::{AttachRequest, DeliveryRun, ReadLimits};
use quorate_machine::{Answer, ConsumerIdentity, ConsumerMode, ConsumerToken, VhostOp, VhostState};
use quorate_topology::{QueueKind, QueueType, is_stream_topic};
use quorate_types::{ConsumerId, QueueName, Reason, Refusal};
use tokio::time::timeout;

impl VirtualHost {
    pub(crate) async fn consume(&self, request: ConsumeRequest) -> Result<Attachment, Exception> {
        let queue = &request.queue;
        self.check_may_consume(queue)?;

        let mode = if request.exclusive { ConsumerMode::Exclusive } else { ConsumerMode::Normal };
        let mut attachment = match (self.check_usable(queue).await?, request.link) {
            (QueueOrStream::Queue, None) => {
                let queue_type = self.look_up(|vhost| Ok(self.find_queue(vhost, queue)?.queue_type)).await?;
                let credit = limit_credit(request.credit, queue_type == QueueType::Quorum && !request.no_ack);
                self.attach(queue, Some(queue), credit, request.priority, mode).await?
            }
            (QueueOrStream::Queue, Some(link)) => Box::pin(self.attach_link(&request, link)).await?,
            (QueueOrStream::Stream(topic), None) => Box::pin(self.consume_stream(&request, topic)).await?,
            (QueueOrStream::Stream(_), Some(_)) => {
                return Err(ReplyCode::PreconditionFailed.because(format_args!(
                    "{} is a stream, which remembers no position for a link",
                    self.queue(queue)
                )));
            }
        };

        if let Some(timeout) = request.ack_timeout {
            attachment.names.ack_timeout = (!timeout.is_zero()).then_some(timeout);
            attachment.names.has_own_timeout = true;
        }
        Ok(attachment)
    }

    /// A link holds its messages for as long as its destination is blocked.
    async fn attach_link(
        &self,
        request: &ConsumeRequest,
        link: LinkConsumer,
    ) -> Result<Attachment, Exception> {
        let ConsumeRequest { queue, credit, priority, .. } = request;
        self.check_may_attach(queue, link.mode)?;

        let mut attachment =
            self.attach_as(link.token, queue, Some(queue), *credit, *priority, link.mode).await?;

        attachment.names.ack_timeout = None;
        attachment.names.has_own_timeout = true;
        attachment.names.counts_deliveries = false;
        // A takeover looks like a deleted queue to this connection, whose commit would then succeed without its acks.
        attachment.names.may_lose_leases = true;
        Ok(attachment)
    }

    pub(crate) async fn inspect_progress(
        &self,
        queue: &QueueName,
        consumer: Option<ConsumerId>,
    ) -> Result<Reply, Exception> {
        self.check_may_consume(queue)?;
        let not_found = || self.queue(queue).not_found();

        let progress = self.read_current(|vhost| {
            if find_stream(vhost, queue).is_some() {
                let stream = self.queue(queue);
                return Err(ReplyCode::PreconditionFailed
                    .because(format_args!("{stream} is a stream, which a link cannot consume")));
            }

            let lowest_unsettled = vhost.lowest_unsettled(queue.as_str()).ok_or_else(not_found)?;
            let ready = vhost.ready_count(queue.as_str()).unwrap_or(0);
            let held = consumer.map_or(0, |consumer| vhost.outstanding_of(consumer));
            Ok((lowest_unsettled, ready + held))
        });
        let (lowest_unsettled, waiting) = progress.await?;
        let origin = self.handle.queue_origin(queue).ok_or_else(not_found)?;

        Ok(Reply::Progress { origin, lowest_unsettled, waiting })
    }

    /// Creates the queue for a channel's direct replies, and attaches its consumer.
    pub(crate) async fn consume_replies(
        &self,
        queue: &QueueDeclaration,
        credit: u32,
    ) -> Result<Attachment, Exception> {
        self.create_internal_queue(queue).await?;

        self.attach(&queue.name, None, credit, 0, ConsumerMode::Exclusive).await
    }

    /// Leases the first ready message of a queue to `getter`. Attaches a getter if it is missing, or if its queue was
    /// deleted and created again.
    pub(crate) async fn get(
        &self,
        queue: &QueueName,
        getter: &mut Option<Attachment>,
    ) -> Result<Pulled, Exception> {
        self.check_may_consume(queue)?;

        // Workers poll empty queues all day. That must not write to the log.
        let now = self.handle.log_time();
        let needs_pull = |vhost: &VhostState| {
            Ok(self.needs_pull(vhost, queue)? || vhost.must_record_poll(queue.as_str(), now))
        };
        if self.read(needs_pull) != Ok(true) && !self.read_current(needs_pull).await? {
            return Ok(Pulled::default());
        }

        loop {
            let attachment = match getter {
                Some(attachment) => attachment,
                None => getter.insert(self.attach(queue, Some(queue), 1, 0, ConsumerMode::Passive).await?),
            };
            let consumer = Some(*attachment.names.clone());

            match self.call(VhostOp::Pull { consumer: attachment.names.id }).await? {
                Ok(Answer::Pulled { run: Some(_), remaining }) => {
                    let message = self.read_pulled(attachment).await?;
                    return Ok(Pulled { consumer, message, remaining });
                }
                Ok(_) => return Ok(Pulled { consumer, ..Pulled::default() }),
                Err(refusal) if refusal.reason == Reason::ConsumerNotFound => *getter = None,
                Err(refusal) => return Err(self.queue_exception(queue, &refusal)),
            }
        }
    }

    /// Whether a consumer was closed because its queue was deleted. A node that has missed the deletion, for example in a
    /// snapshot, only finds the consumer gone. The other cause of that is the end of the node's session.
    pub(crate) fn is_queue_deletion(&self, refusal: &Refusal) -> bool {
        matches!(refusal.reason, Reason::QueueNotFound | Reason::ConsumerNotFound)
            && self.handle.has_session()
    }

    /// A pull is needed if a message is ready, or to restart the queue's `x-expires`.
    fn needs_pull(&self, vhost: &VhostState, queue: &QueueName) -> Result<bool, Exception> {
        if let QueueOrStream::Stream(_) = self.kind_of(vhost, queue)? {
            return Err(self.refuse_for_stream("basic.get", queue));
        }

        let config = self.find_queue(vhost, queue)?;

        if config.kind == QueueKind::Failover {
            return Err(ReplyCode::ResourceLocked.because(format_args!(
                "cannot obtain access to locked {}. basic.get operations are not supported by queues with single active \
                 consumer",
                self.queue(queue)
            )));
        }
        Ok(vhost.ready_count(queue.as_str()) > Some(0) || config.lifetime.expires_after.is_some())
    }

    /// Waits until the local replica has applied a pull, and reads its message. Returns `None` if the lease has already
    /// ended, for example because the queue was deleted.
    async fn read_pulled(&self, attachment: &mut Attachment) -> Result<Option<Deliveries>, Exception> {
        let getter = &mut attachment.consumer;
        match timeout(self.handle.limits().operation_timeout, getter.ready()).await {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) if self.is_queue_deletion(&refusal) => return Ok(None),
            Ok(Err(refusal)) => return Err(unavailable(&refusal)),
            Err(_) => {
                return Err(ReplyCode::ConnectionForced.because("the node has fallen behind the leader"));
            }
        }

        let one_message = ReadLimits { messages_max: 1, bytes_max: 1 };
        let mut runs = getter.read(one_message).await;
        while runs.is_ok() && getter.lacks_room() && getter.ready().await.is_ok() {
            runs = getter.read(one_message).await;
        }

        let Some(run) = runs.map_err(|refusal| unavailable(&refusal))?.pop() else { return Ok(None) };

        getter.set_sent(run.granted_end());
        Ok(Some(deliveries_of(run, &attachment.names)))
    }

    pub(super) async fn attach(
        &self,
        queue: &QueueName,
        permission_name: Option<&QueueName>,
        credit: u32,
        priority: i32,
        mode: ConsumerMode,
    ) -> Result<Attachment, Exception> {
        let entropy = &self.entropy;
        let token = (u128::from(entropy.next_u64()) << 64 | u128::from(entropy.next_u64())).to_le_bytes();

        self.attach_as(token, queue, permission_name, credit, priority, mode).await
    }

    async fn attach_as(
        &self,
        token: ConsumerToken,
        queue: &QueueName,
        permission_name: Option<&QueueName>,
        credit: u32,
        priority: i32,
        mode: ConsumerMode,
    ) -> Result<Attachment, Exception> {
        let identity = Some(ConsumerIdentity { token, epoch: ConsumerIdentity::LAST_EPOCH });
        let request = AttachRequest {
            queue: queue.clone(),
            permission_name: permission_name.cloned(),
            credit,
            priority,
            identity,
            mode,
            held: Vec::new(),
        };

        let consumer = match self.handle.attach(request).await {
            Ok(consumer) => Box::new(consumer),
            Err(refusal) if !refusal.is_final() => return Err(unavailable(&refusal)),
            Err(refusal) => return Err(self.queue_exception(queue, &refusal)),
        };

        let names = self.look_up(|vhost| {
            let config = self.find_queue(vhost, queue)?;

            Ok(AttachedConsumer {
                id: consumer.id(),
                token,
                may_lose_leases: config.kind == QueueKind::KeyOrdered,
                ack_timeout: config.consumer_timeout,
                has_own_timeout: false,
                counts_deliveries: config.queue_type == QueueType::Quorum,
                has_retry_type: config.retry_type.is_some(),
                priority_max: if config.queue_type == QueueType::Classic { config.priority_max } else { 0 },
                stream_reader: None,
            })
        });
        let names = Box::new(names.await?);

        Ok(Attachment { consumer, names })
    }
}

/// Converts messages that a consumer has read to the form that the protocol takes.
pub(crate) fn deliveries_of(run: DeliveryRun, consumer: &AttachedConsumer) -> Deliveries {
    let earlier_attempts = run.attempt.saturating_sub(run.revocations + 1);

    Deliveries {
        delivery_count: (consumer.counts_deliveries && run.attempt > 1).then_some(earlier_attempts),
        first_position: run.first_position,
        attempt: run.attempt,
        topic: run.messages.addressed_topic().to_owned(),
        deaths: run.messages.deaths().to_vec(),
        first_stream_offset: is_stream_topic(&run.messages.run.topic).then_some(run.messages.first),
        messages: run.messages.run.messages,
    }
}
