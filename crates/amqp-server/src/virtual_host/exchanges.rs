//! Declares, inspects and deletes exchanges, and checks publishes to them.

use super::permissions::Access;
use super::{VirtualHost, refused};
use futures::future::try_join_all;
use quorate_amqp::topology::{
    DEFAULT_EXCHANGE, ExchangeDeclaration, PublishRules, is_reserved, is_stream_topic,
};
use quorate_amqp::{Exception, PublishTarget, ReplyCode};
use quorate_broker::Holders;
use quorate_machine::{Annotations, Answer, Shard, ShardOp};
use quorate_types::{Reason, TopicName};

impl VirtualHost {
    pub(crate) async fn declare_exchange(&self, declaration: &ExchangeDeclaration) -> Result<(), Exception> {
        let resource = self.exchange(&declaration.name);
        self.check_permission("create_topic", Access::Configure, resource)?;
        if let Some(alternate) = &declaration.alternate_exchange {
            self.check_permission("create_topic", Access::Read, resource)?;
            self.check_permission("create_topic", Access::Write, self.exchange(alternate))?;
        }

        let may_create = !is_reserved(declaration.name.as_str());
        let mut may_exist =
            !may_create || self.read(|shard| self.find_exchange(shard, &declaration.name).map(drop)).is_ok();

        // Another connection can create or delete the exchange between the two steps.
        loop {
            if may_exist {
                self.shard.wait_for_failed_holders(Holders::OfTopic(&declaration.name)).await;

                if self.read_current(|shard| self.compare_exchange(shard, declaration)).await? {
                    return Ok(());
                }
            }
            if !may_create {
                return Err(resource.reserved());
            }
            if self.create_exchange(declaration).await? {
                return Ok(());
            }
            may_exist = true;
        }
    }

    pub(crate) async fn inspect_exchange(&self, name: &TopicName) -> Result<(), Exception> {
        self.check_permission("describe_topic", Access::Inspect, self.exchange(name))?;

        self.read_current(|shard| self.find_exchange(shard, name).map(drop)).await
    }

    pub(crate) async fn delete_exchange(&self, name: &TopicName, if_unused: bool) -> Result<(), Exception> {
        let resource = self.exchange(name);
        self.check_permission("delete_topic", Access::Configure, resource)?;

        let Err(refusal) = self.call(ShardOp::DeleteTopic { topic: name.clone(), if_unused }).await? else {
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

        let may_impersonate = self.shard.may_impersonate();
        let is_administrator = self.shard.is_administrator();
        let may_set_address = is_default && self.shard.may_set_address();

        let target = self.look_up(|shard| {
            if !is_default {
                self.find_exchange(shard, &topic)?;
            }
            // The shard would refuse the message too, but RabbitMQ closes the channel instead of sending a nack.
            if shard.topic_config(topic.as_str()).is_some_and(|config| config.is_internal) {
                return Err(
                    ReplyCode::AccessRefused.because(format_args!("cannot publish to internal {resource}"))
                );
            }

            Ok(PublishTarget {
                topic: topic.clone(),
                steps_per_message: shard.publish_steps_per_message_bound(topic.as_str()),
                steps_per_word: shard.publish_steps_per_word_bound(topic.as_str()),
                may_impersonate,
                key_check: key_check.clone(),
                is_administrator,
                may_set_address,
                rules: publish_rules(shard, &topic),
            })
        });
        target.await
    }

    /// The local replica has caught up, because the virtual host was just opened.
    pub(super) async fn create_standard_exchanges(&self) -> Result<(), Exception> {
        let missing: Vec<ExchangeDeclaration> = self.read(|shard| {
            Ok(ExchangeDeclaration::standard()
                .filter(|exchange| shard.topic_config(exchange.name.as_str()).is_none())
                .collect())
        })?;

        let created = try_join_all(missing.iter().map(|declaration| self.create_exchange(declaration))).await;
        created.map(drop).map_err(|exception| Exception { code: ReplyCode::ConnectionForced, ..exception })
    }

    /// Returns the annotations of an exchange. Clients cannot name the topics of the default exchange and of streams.
    pub(super) fn find_exchange<'s>(
        &self,
        shard: &'s Shard,
        name: &TopicName,
    ) -> Result<&'s Annotations, Exception> {
        let is_hidden = name.as_str() == DEFAULT_EXCHANGE || is_stream_topic(name.as_str());
        let annotations = shard.topic_annotations(name.as_str()).filter(|_| !is_hidden);

        annotations.ok_or_else(|| self.exchange(name).not_found())
    }

    /// Returns whether the exchange exists, and fails if it differs from the declaration.
    fn compare_exchange(&self, shard: &Shard, declaration: &ExchangeDeclaration) -> Result<bool, Exception> {
        let name = &declaration.name;
        let (Some(config), Ok(annotations)) =
            (shard.topic_config(name.as_str()), self.find_exchange(shard, name))
        else {
            return Ok(false);
        };

        declaration
            .check_equivalent(config, annotations, &self.name)
            .map(|()| true)
            .map_err(|exception| self.hide_names(exception))
    }

    /// Returns `false` if an exchange with this name exists.
    async fn create_exchange(&self, declaration: &ExchangeDeclaration) -> Result<bool, Exception> {
        let topic = declaration.name.clone();
        let new = self.shard.settings().new_topic(&topic, declaration.config(), declaration.annotations());
        let op = ShardOp::CreateTopic { topic, config: new.config, annotations: new.annotations };

        match self.call(op).await? {
            Ok(answer) => Ok(answer == Answer::Created { is_new: true }),
            Err(refusal) if refusal.reason == Reason::TopicExists => Ok(false),
            Err(refusal) => Err(refused(&refusal)),
        }
    }
}

/// The rules of an exchange, or the default rules if it does not exist.
fn publish_rules(shard: &Shard, exchange: &TopicName) -> PublishRules {
    let topic = shard.topic_config(exchange.as_str()).zip(shard.topic_annotations(exchange.as_str()));

    topic.map(|(config, annotations)| PublishRules::of(config, annotations)).unwrap_or_default()
}

fn default_exchange() -> Result<TopicName, Exception> {
    TopicName::parse(DEFAULT_EXCHANGE).map_err(|error| ReplyCode::InternalError.because(error))
}
