//! Inspects and deletes exchanges, and checks publishes to them.

use super::{VirtualHost, refused};
use quorate_amqp::{Exception, PublishTarget, ReplyCode};
use quorate_machine::{VhostOp, VhostState};
use quorate_topology::{TopicConfig, is_stream_topic};
use quorate_types::{DEFAULT_EXCHANGE, QueueName, Reason, TopicName};

impl VirtualHost {
    pub(crate) async fn inspect_exchange(&self, name: &TopicName) -> Result<(), Exception> {
        self.check_may_inspect("describe_topic", self.exchange(name))?;

        self.read_current(|vhost| self.find_exchange(vhost, name).map(drop)).await
    }

    pub(crate) async fn delete_exchange(&self, name: &TopicName, if_unused: bool) -> Result<(), Exception> {
        let resource = self.exchange(name);
        let op = VhostOp::DeleteTopic { topic: name.clone(), if_unused };
        self.check_operation("delete_topic", &op, resource)?;

        let Err(refusal) = self.call(op).await? else {
            return Ok(());
        };
        match refusal.reason {
            Reason::TopicNotFound => Ok(()),
            Reason::TopicHasBindings => Err(ReplyCode::PreconditionFailed
                .because(format_args!("{resource} in use"))
                .with_reason(refusal.reason)),
            _ => Err(refused(&refusal)),
        }
    }

    /// `None` is the default exchange.
    pub(crate) async fn prepare_publish(
        &self,
        exchange: Option<TopicName>,
    ) -> Result<PublishTarget, Exception> {
        let is_default = exchange.is_none();
        let topic = match exchange {
            Some(topic) => topic,
            None => default_exchange()?,
        };
        let resource = self.exchange(&topic);
        let key_check = self.check_may_publish(&topic)?;

        let may_impersonate = self.handle.may_impersonate();
        let is_administrator = self.handle.is_administrator();
        let may_set_address = is_default && self.handle.may_set_address();

        let target = self.look_up(|vhost| {
            if !is_default {
                self.find_exchange(vhost, &topic)?;
            }
            // The virtual host would refuse the message too, but RabbitMQ closes the channel instead of sending a nack.
            if vhost.topic_config(topic.as_str()).is_some_and(|config| config.is_internal) {
                return Err(
                    ReplyCode::AccessRefused.because(format_args!("cannot publish to internal {resource}"))
                );
            }

            Ok(PublishTarget {
                topic: topic.clone(),
                steps_per_message: vhost.publish_steps_per_message_bound(topic.as_str()),
                steps_per_word: vhost.publish_steps_per_word_bound(topic.as_str()),
                may_impersonate,
                key_check: key_check.clone(),
                is_administrator,
                may_set_address,
                rules: vhost.topic_config(topic.as_str()).map(TopicConfig::publish_rules).unwrap_or_default(),
            })
        });
        target.await
    }

    /// The queue may be exclusive to another connection, as the queue for a reply is.
    pub(crate) async fn prepare_publish_to_queue(
        &self,
        queue: &QueueName,
    ) -> Result<PublishTarget, Exception> {
        let target = self.prepare_publish(None).await?;

        self.look_up(|vhost| match self.kind_of(vhost, queue) {
            Err(exception) if exception.code == ReplyCode::NotFound => Err(exception),
            _ => Ok(()),
        })
        .await?;
        Ok(target)
    }

    /// Returns the configuration of an exchange. Clients cannot name the topics of the default exchange and of streams.
    pub(super) fn find_exchange<'s>(
        &self,
        vhost: &'s VhostState,
        name: &TopicName,
    ) -> Result<&'s TopicConfig, Exception> {
        let is_hidden = name.as_str() == DEFAULT_EXCHANGE || is_stream_topic(name.as_str());
        let config = vhost.topic_config(name.as_str()).filter(|_| !is_hidden);

        config.ok_or_else(|| self.exchange(name).not_found())
    }
}

fn default_exchange() -> Result<TopicName, Exception> {
    TopicName::parse(DEFAULT_EXCHANGE).map_err(|error| ReplyCode::InternalError.because(error))
}
