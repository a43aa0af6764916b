//! Changes some settings of a subscription while it is in use.

use super::{create_subscription, invalid};
use crate::applied::{Answer, Reply};
use crate::backlog::BacklogLimit;
use crate::config::SubscriptionConfig;
use crate::settings::{ConfigureMode, Deletion, SubscriptionSetting};
use crate::shard::{Block, Context, Shard, Subscription};
use quorate_types::{Reason, Refusal, SubscriptionId, SubscriptionName};

/// Steps for each block of a backlog that is measured against a new limit. Dropping a block costs about as much as ending a lease.
const STEPS_PER_BLOCK: u64 = crate::shard::STEPS_PER_LEASE;

impl Shard {
    /// Leases and delays that have begun keep their deadlines. Dead letters beyond a lower limit of messages or bytes stay.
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
        create_subscription::check(name, &config)?;
        if let Some(topic) = &config.dead_letter_topic {
            self.have_dead_letter_topic(name, topic, false, ctx)?;
        }
        let Some(subscription) = self.subscriptions.get(&id) else { return Ok(Answer::Done) };
        ctx.count_steps(u64::from(subscription.bindings));
        self.check_bindings(subscription, &config)?;
        let mut deletion = self.beyond_backlog_limit(subscription, &config.backlog, ctx)?;
        if config.dead_letters.age < subscription.config.dead_letters.age {
            let now = ctx.now;
            let runs = subscription.dead.runs().map(|(_, letters)| letters);
            for letters in runs.take_while(|letters| letters.died.after(config.dead_letters.age) <= now) {
                ctx.count_steps(1);
                deletion.add(letters.run.count, letters.bytes);
            }
        }
        let answer = deletion.reply(mode, format_args!("subscription {name}"))?;
        if mode != ConfigureMode::DryRun {
            self.replace_config(id, config, ctx);
        }
        Ok(answer)
    }

    /// Refuses settings under which one of the subscription's bindings could not have been made.
    fn check_bindings(
        &self,
        subscription: &Subscription,
        config: &SubscriptionConfig,
    ) -> Result<(), Refusal> {
        let name = &subscription.name;
        for topic in
            subscription.topics.iter().filter_map(|id| self.topics.get(id)).filter(|t| !t.is_doomed())
        {
            if config.dead_letter_topic.as_ref() == Some(&topic.name) {
                return Err(invalid(format!(
                    "subscription {name} is bound to topic {} and would receive its own dead letters: choose another dead-letter topic",
                    topic.name
                )));
            }
            let mut selectors =
                topic.bindings.get(&subscription.id).into_iter().flat_map(|bound| bound.keys());
            if config.backlog.rejects() && selectors.any(|selector| selector.headers.is_some()) {
                return Err(invalid(format!(
                    "subscription {name} cannot reject publishes when it is full, because one of its bindings selects by headers: remove that binding, or drop the oldest messages instead"
                )));
            }
        }
        Ok(())
    }

    /// The oldest messages, which a new limit removes from the queue.
    ///
    /// Refuses a limit if measuring the backlog, or removing those messages, is too much work for one entry.
    fn beyond_backlog_limit(
        &self,
        subscription: &Subscription,
        limit: &BacklogLimit,
        ctx: &mut Context<'_>,
    ) -> Result<Deletion, Refusal> {
        let mut count_block = || {
            ctx.count_steps(STEPS_PER_BLOCK);
            if ctx.steps_left() > 0 { Ok(()) } else { Err(backlog_too_large(&subscription.name)) }
        };
        let mut bytes = subscription.backlog_bytes;
        if limit.weighs() && !subscription.weighs() {
            for (block, skipped, count) in self.backlog_blocks(subscription) {
                count_block()?;
                bytes += block.share(skipped, count);
            }
        }
        let mut deletion = Deletion::default();
        for (block, skipped, count) in self.backlog_blocks(subscription) {
            let excess = limit.exceeded_by(
                subscription.backlog() - deletion.messages,
                bytes.saturating_sub(deletion.bytes),
            );
            let Some((excess_messages, excess_bytes)) = excess.filter(|_| limit.gives_way()) else { break };
            count_block()?;
            let count = count.min(excess_messages.max(block.messages_of(skipped, excess_bytes)));
            deletion.add(count, block.share(skipped, count));
        }
        Ok(deletion)
    }

    /// The unsettled messages from the oldest on: a block, the number of its messages before them, and their number.
    fn backlog_blocks<'a>(
        &'a self,
        subscription: &'a Subscription,
    ) -> impl Iterator<Item = (&'a Block, u64, u64)> {
        let runs = subscription.runs().filter_map(|run| Some((self.topics.get(&run.topic)?, run)));
        runs.flat_map(|(topic, run)| {
            let end = run.offset + run.count;
            topic.blocks_of(run.offset, end).map(move |(first, block)| {
                let begin = run.offset.max(first);
                (block, begin - first, end.min(first + u64::from(block.count)) - begin)
            })
        })
    }

    fn replace_config(&mut self, id: SubscriptionId, config: SubscriptionConfig, ctx: &mut Context<'_>) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        if !config.backlog.weighs() {
            subscription.backlog_bytes = 0;
        } else if !subscription.weighs() {
            let mut bytes = 0;
            for run in subscription.runs() {
                let Some(topic) = self.topics.get_mut(&run.topic) else { continue };
                topic.note_weighed((run.offset, run.count), ctx);
                bytes += topic.weigh(run.offset, run.count, u32::MAX);
            }
            subscription.backlog_bytes = bytes;
        }
        self.limited.remove(&subscription.config);
        self.limited.add(&config);
        subscription.config = config;
        ctx.touch_subscription(id);
    }
}

fn backlog_too_large(name: &SubscriptionName) -> Refusal {
    let text = format!(
        "the backlog of subscription {name} is too large to apply the new limit at once: reduce the backlog first, or lower the limit of messages in several steps"
    );
    Refusal::new(Reason::LimitReached, text)
}
