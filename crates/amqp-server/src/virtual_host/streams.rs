//! Reads and deletes streams (<https://www.rabbitmq.com/docs/streams>).
//!
//! The stream `NAME` is the topic `amq.stream.NAME`, which retains its messages. Exchanges forward messages to it, and the
//! default exchange does so for the routing key `NAME`. Each consumer has a *reader*: an exclusive queue that is bound to that
//! topic from the consumer's offset on.

use super::{VirtualHost, refused};
use crate::event::Attachment;
use quorate_amqp::topology::{QueueDeclaration, StreamStart};
use quorate_amqp::{ConsumeRequest, Exception, QueueStatus, ReplyCode};
use quorate_machine::{ConsumerMode, DeleteConditions, Start, VhostOp, VhostState};
use quorate_topology::{Declaration, QueueType, STREAM_READER_PREFIX, Settings, stream_topic};
use quorate_types::{Filter, Millis, QueueName, Reason, TopicName};

/// The topic of the stream with this name, if it exists.
pub(super) fn find_stream(vhost: &VhostState, name: &QueueName) -> Option<TopicName> {
    stream_topic(name).filter(|topic| vhost.topic_config(topic.as_str()).is_some())
}

pub(super) fn stream_status(vhost: &VhostState, topic: &TopicName) -> QueueStatus {
    let status = vhost.topic(topic).map(|view| QueueStatus {
        messages: view.messages,
        consumers: view.bindings.len() as u64,
        is_new: false,
    });
    status.unwrap_or_default()
}

impl VirtualHost {
    /// Creates a reader that starts at the requested message, and attaches the consumer to it.
    pub(super) async fn consume_stream(
        &self,
        request: &ConsumeRequest,
        topic: TopicName,
    ) -> Result<Attachment, Exception> {
        let stream = self.queue(&request.queue);
        if request.no_ack {
            return Err(ReplyCode::NotImplemented
                .because(format_args!("automatic acknowledgement not supported by stream {stream}")));
        }
        if !request.has_prefetch {
            return Err(ReplyCode::PreconditionFailed
                .because(format_args!("consumer prefetch count is not set for stream {stream}")));
        }

        let declaration = Declaration::internal(QueueType::StreamReader, Settings::new().auto_delete(true));
        let reader = QueueDeclaration::internal(STREAM_READER_PREFIX, declaration, &*self.entropy)?;
        self.create_internal_queue(&reader).await?;

        let attached = self.attach_reader(request, topic, &reader.name).await;
        if attached.is_err() {
            self.delete_reader(reader.name).await?;
        }
        attached
    }

    /// Deletes a stream and its readers, which cancels its consumers. Returns the number of deleted messages.
    pub(super) async fn delete_stream(
        &self,
        name: &QueueName,
        topic: TopicName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, Exception> {
        let stream = self.queue(name);
        let view = self.read_current(|vhost| vhost.topic(&topic).ok_or_else(|| stream.not_found())).await?;
        if if_empty && view.messages > 0 {
            return Err(ReplyCode::PreconditionFailed.because(format_args!("{stream} not empty")));
        }

        self.call(VhostOp::DeleteTopic { topic, if_unused }).await?.map_err(|refusal| {
            match refusal.reason {
                Reason::TopicNotFound => stream.not_found(),
                Reason::TopicHasBindings => {
                    ReplyCode::PreconditionFailed.because(format_args!("{stream} in use"))
                }
                _ => refused(&refusal),
            }
        })?;

        Ok(view.messages)
    }

    /// The exception for a method that would remove messages from a stream.
    pub(super) fn refuse_for_stream(&self, method: &str, name: &QueueName) -> Exception {
        ReplyCode::NotImplemented
            .because(format_args!("{method} not supported by stream queues {}", self.queue(name)))
    }

    async fn attach_reader(
        &self,
        request: &ConsumeRequest,
        topic: TopicName,
        reader: &QueueName,
    ) -> Result<Attachment, Exception> {
        let stream = self.queue(&request.queue);
        let last_offset = self.read_current(|vhost| {
            vhost
                .topic(&topic)
                .map(|view| vhost.offset_of_newest(view.id, 1))
                .ok_or_else(|| stream.not_found())
        });
        let last_offset = last_offset.await?;

        let start = start_of(request.stream_start, last_offset, self.handle.log_time());
        let selectors = vec![Filter::match_all().into()];
        let bind = VhostOp::Bind { topic, queue: reader.clone(), selectors, start, create_topic: false };
        self.call_as_broker(bind).await?.map_err(|refusal| match refusal.reason {
            Reason::TopicNotFound => stream.not_found(),
            _ => refused(&refusal),
        })?;

        let mut attachment =
            self.attach(reader, Some(&request.queue), request.credit, 0, ConsumerMode::Exclusive).await?;
        attachment.names.stream_reader = Some(reader.clone());

        Ok(attachment)
    }

    /// Does nothing if the reader is already deleted.
    async fn delete_reader(&self, queue: QueueName) -> Result<(), Exception> {
        self.call_as_broker(VhostOp::DeleteQueue { queue, conditions: DeleteConditions::default() })
            .await
            .map(drop)
    }
}

fn start_of(start: StreamStart, last_offset: u64, now: Millis) -> Start {
    match start {
        StreamStart::Next => Start::Latest,
        StreamStart::Last => Start::Offset(last_offset),
        StreamStart::Offset(offset) => Start::Offset(offset),
        StreamStart::Time(time) => Start::Time(time),
        StreamStart::Age(age) => {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            Start::Time(Millis::new(now.get().saturating_sub(age_ms)))
        }
    }
}
