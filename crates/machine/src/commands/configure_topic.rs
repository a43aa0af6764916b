//! Changes some settings of a topic.

use super::create_topic;
use crate::applied::{Answer, Reply};
use crate::config::TopicConfig;
use crate::settings::{ConfigureMode, Deletion, TopicSetting};
use crate::shard::{Block, Context, Shard, Topic};
use quorate_types::{Millis, TopicName};

impl Shard {
    /// Messages, keys and message ids that the new settings do not keep are deleted by this entry, or by ticks if there are many.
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
        create_topic::check(name, &config)?;
        self.check_alternate(name, &config, ctx.limits)?;
        ctx.count_steps(topic.blocks.len() as u64);
        let answer = topic.deleted_by(&config, ctx.now).reply(mode, format_args!("topic {name}"))?;
        if mode == ConfigureMode::DryRun {
            return Ok(answer);
        }
        if let Some(topic) = self.topics.get_mut(&id) {
            topic.message_ids.reconfigure(topic.config.message_id_window, config.message_id_window, ctx.now);
            topic.config = config;
            ctx.touch_topic(id);
        }
        self.forget_message_ids(id, ctx);
        self.forget_keys(id, ctx);
        Ok(answer)
    }
}

impl Topic {
    /// Messages that the current settings retain and `new` does not. Unsettled messages count too: they are deleted once settled.
    fn deleted_by(&self, new: &TopicConfig, now: Millis) -> Deletion {
        let kept = |config: &TopicConfig, block: &Block| match self.retains(config, block, now) {
            true => (block.count, u64::from(block.bytes)),
            false if config.compacted => (block.needed, block.needed_bytes()),
            false => (0, 0),
        };
        let mut deletion = Deletion::default();
        for block in self.blocks.values() {
            let ((messages, bytes), (messages_left, bytes_left)) =
                (kept(&self.config, block), kept(new, block));
            deletion.add(messages.saturating_sub(messages_left).into(), bytes.saturating_sub(bytes_left));
        }
        deletion
    }
}
