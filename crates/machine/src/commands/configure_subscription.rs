//! Changes some settings of a subscription while it is in use.
//!
//! The *backlog* is the subscription's unsettled messages. It is measured one [`Block`] (consecutive messages of a
//! topic in one log entry) at a time. *Steps* are the unit in which [`Context`] limits that work.

use super::create_subscription;
use crate::config::SubscriptionConfig;
use crate::config::backlog::BacklogLimit;
use crate::config::settings::{ConfigureMode, Deletion, SubscriptionSetting};
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, Invalid, Limit, OpError};
use crate::shard::{Block, Context, Shard, Subscription};
use quorate_types::{SubscriptionId, SubscriptionName};

/// Steps for each block of a backlog that is measured against a new limit. Dropping a block costs about as much as ending a lease.
const STEPS_PER_BLOCK: u64 = crate::shard::STEPS_PER_LEASE;

impl Shard {
    /// Existing leases and delays keep their deadlines. Dead letters that exceed a lowered message or byte limit are
    /// retained.
    pub(crate) fn configure_subscription(
        &mut self,
        name: &SubscriptionName,
        settings: &[SubscriptionSetting],
        mode: ConfigureMode,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(name)?;
        let Some(config) = self.subscriptions.get(&id).map(|s| s.config.with(settings)) else {
            return Ok(Answer::Done);
        };
        create_subscription::validate(name, &config)?;
        if let Some(topic) = &config.dead_letter_topic {
            self.ensure_dead_letter_topic(name, topic, false, ctx)?;
        }
        let Some(subscription) = self.subscriptions.get(&id) else { return Ok(Answer::Done) };
        ctx.count_steps(u64::from(subscription.binding_count));
        self.check_bindings(subscription, &config)?;
        let mut deletion = self.beyond_backlog_limit(subscription, &config.backlog, ctx)?;
        if config.dead_letters.age < subscription.config.dead_letters.age {
            let now = ctx.now;
            let runs = subscription.dead_letters.runs().map(|(_, dead_run)| dead_run);
            for dead_run in
                runs.take_while(|dead_run| dead_run.dead_lettered_at.after(config.dead_letters.age) <= now)
            {
                ctx.count_steps(1);
                deletion.add(dead_run.run.count, dead_run.bytes);
            }
        }
        let answer = deletion.reply(mode, Entity::Subscription(name.clone()))?;
        if mode != ConfigureMode::DryRun {
            self.replace_config(id, config, ctx);
        }
        Ok(answer)
    }

    /// Refuses settings that are incompatible with one of the subscription's bindings.
    fn check_bindings(
        &self,
        subscription: &Subscription,
        config: &SubscriptionConfig,
    ) -> Result<(), OpError> {
        let name = &subscription.name;
        for topic in
            subscription.topics.iter().filter_map(|id| self.topics.get(id)).filter(|t| !t.is_deleting())
        {
            if config.dead_letter_topic.as_ref() == Some(&topic.name) {
                return Err(Invalid::OwnDeadLetters {
                    subscription: name.clone(),
                    topic: topic.name.clone(),
                }
                .into());
            }
            let mut selectors =
                topic.bindings.get(&subscription.id).into_iter().flat_map(|bound| bound.keys());
            if config.backlog.rejects_publishes() && selectors.any(|selector| selector.headers.is_some()) {
                return Err(Invalid::HeadersWithRejectPublish(name.clone()).into());
            }
        }
        Ok(())
    }

    /// Counts the oldest messages that a new backlog limit would remove from the queue.
    ///
    /// Refuses a limit if measuring the backlog, or removing those messages, is too much work for one entry.
    fn beyond_backlog_limit(
        &self,
        subscription: &Subscription,
        limit: &BacklogLimit,
        ctx: &mut Context<'_>,
    ) -> Result<Deletion, OpError> {
        let mut count_block = || {
            ctx.count_steps(STEPS_PER_BLOCK);
            if ctx.steps_left() > 0 { Ok(()) } else { Err(backlog_too_large(&subscription.name)) }
        };
        let mut bytes = subscription.backlog_bytes;
        if limit.tracks_bytes() && !subscription.tracks_bytes() {
            for (block, skipped, count) in self.backlog_blocks(subscription) {
                count_block()?;
                bytes += block.byte_share(skipped, count);
            }
        }
        let mut deletion = Deletion::default();
        for (block, skipped, count) in self.backlog_blocks(subscription) {
            let excess = limit.exceeded_by(
                subscription.backlog() - deletion.messages,
                bytes.saturating_sub(deletion.bytes),
            );
            let Some((excess_messages, excess_bytes)) = excess.filter(|_| limit.evicts_oldest()) else {
                break;
            };
            count_block()?;
            let count = count.min(excess_messages.max(block.messages_for_bytes(skipped, excess_bytes)));
            deletion.add(count, block.byte_share(skipped, count));
        }
        Ok(deletion)
    }

    /// Iterates over the unsettled messages, oldest first. Each item is a block, the number of messages to skip in it,
    /// and the number of unsettled messages that follow.
    fn backlog_blocks<'a>(
        &'a self,
        subscription: &'a Subscription,
    ) -> impl Iterator<Item = (&'a Block, u64, u64)> {
        let runs = subscription.runs().filter_map(|run| Some((self.topics.get(&run.topic)?, run)));
        runs.flat_map(|(topic, run)| {
            let end = run.offset + run.count;
            topic.blocks_in(run.offset, end).map(move |(first, block)| {
                let begin = run.offset.max(first);
                (block, begin - first, end.min(first + u64::from(block.count)) - begin)
            })
        })
    }

    fn replace_config(&mut self, id: SubscriptionId, config: SubscriptionConfig, ctx: &mut Context<'_>) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        if !config.backlog.tracks_bytes() {
            subscription.backlog_bytes = 0;
        } else if !subscription.tracks_bytes() {
            let mut bytes = 0;
            for run in subscription.runs() {
                let Some(topic) = self.topics.get_mut(&run.topic) else { continue };
                topic.mark_byte_accounted((run.offset, run.count), ctx);
                bytes += topic.bytes_in_range(run.offset, run.count, u32::MAX);
            }
            subscription.backlog_bytes = bytes;
        }
        self.backlog_limits.remove(&subscription.config);
        self.backlog_limits.add(&config);
        subscription.config = config;
        ctx.touch_subscription(id);
    }
}

fn backlog_too_large(name: &SubscriptionName) -> OpError {
    Limit::BacklogChange(name.clone()).into()
}
