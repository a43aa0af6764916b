//! Changes some settings of a topic.

use super::create_topic;
use crate::config::TopicConfig;
use crate::config::settings::{ConfigureMode, Deletion, TopicSetting};
use crate::op::applied::{Answer, Reply};
use crate::op_error::Entity;
use crate::shard::{Block, Context, Shard, Topic};
use quorate_types::{Millis, TopicName};

impl Shard {
    /// Messages, keys and message ids that the new settings do not retain are deleted by this log entry, or by later
    /// ticks if there are many.
    pub(crate) fn configure_topic(
        &mut self,
        name: &TopicName,
        settings: &[TopicSetting],
        mode: ConfigureMode,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.topic_id(name.as_str())?;
        let Some(topic) = self.topics.get(&id) else { return Ok(Answer::Done) };
        let config = topic.config.with(settings);
        create_topic::validate(name, &config)?;
        self.check_alternate(name, &config, ctx.limits)?;
        ctx.count_steps(topic.blocks.len() as u64);
        let answer = topic.deleted_by(&config, ctx.now).reply(mode, Entity::Topic(name.clone()))?;
        if mode == ConfigureMode::DryRun {
            return Ok(answer);
        }
        if let Some(topic) = self.topics.get_mut(&id) {
            topic.message_ids.reconfigure(topic.config.message_id_window, config.message_id_window, ctx.now);
            topic.config = config;
            ctx.touch_topic(id);
        }
        self.expire_message_ids(id, ctx);
        self.expire_keys(id, ctx);
        Ok(answer)
    }
}

impl Topic {
    /// Messages that the current settings retain and `new_config` does not. Unsettled messages count too: they are
    /// deleted once settled.
    fn deleted_by(&self, new_config: &TopicConfig, now: Millis) -> Deletion {
        let retained = |config: &TopicConfig, block: &Block| match self.retains(config, block, now) {
            true => (block.count, u64::from(block.bytes)),
            false if config.compacted => (block.newest_count, block.newest_bytes()),
            false => (0, 0),
        };
        let mut deletion = Deletion::default();
        for block in self.blocks.values() {
            let ((messages, bytes), (messages_left, bytes_left)) =
                (retained(&self.config, block), retained(new_config, block));
            deletion.add(messages.saturating_sub(messages_left).into(), bytes.saturating_sub(bytes_left));
        }
        deletion
    }
}
