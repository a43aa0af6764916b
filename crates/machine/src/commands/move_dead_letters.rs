//! Moves pending dead letters to their subscription's dead-letter topic, by the subjects and headers that the leader has read.
//!
//! The topic gets blocks that refer to the original payloads. Payloads are not copied.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::finished::Outcome;
use crate::message::provenance::Death;
use crate::op::DeadLetterRun;
use crate::op::applied::{Answer, Reply};
use crate::op::publishes::{RunView, Runs};
use crate::shard::{Block, Content, DeadRun, Shard};
use quorate_types::{SubscriptionId, TopicId, simulation};

/// Pending dead letters that are in one block, and have the same subject and options.
struct Part {
    subscription: SubscriptionId,
    number: u64,
    dead_run: DeadRun,
}

/// Why dead letters cannot be routed now.
enum Obstacle {
    /// Routing needs more steps than the operation has left.
    OutOfSteps,
    /// A binding needs their headers. It is newer than the leader's proposal.
    MissingContent,
}

impl Shard {
    /// Moves dead letters in the order of their numbers, within the entry's budget. Skips dead letters that are no longer
    /// pending. The leader proposes the rest again.
    pub(crate) fn move_dead_letters(
        &mut self,
        id: SubscriptionId,
        runs: &[DeadLetterRun],
        ctx: &mut Context,
    ) -> Reply {
        let mut has_all_steps = true;

        'runs: for run in runs {
            while let Some(part) = self.first_pending_part(id, run) {
                if !ctx.spend() {
                    break 'runs;
                }

                match self.move_part(&part, run, ctx) {
                    Ok(()) => has_all_steps = false,
                    // No later operation would have more steps.
                    Err(Obstacle::OutOfSteps) if has_all_steps => {
                        self.keep_part(&part, ctx);
                        break 'runs;
                    }
                    Err(Obstacle::OutOfSteps | Obstacle::MissingContent) => break 'runs,
                }
            }
        }

        // A deleted subscription waits for its last pending dead letter.
        if self.subscriptions.get(&id).is_some_and(|subscription| subscription.deleting) {
            self.start_purge(id, ctx);
        }

        Ok(Answer::Done)
    }

    /// The oldest pending dead letters of a subscription, if they belong to `run`.
    fn first_pending_part(&self, id: SubscriptionId, run: &DeadLetterRun) -> Option<Part> {
        let (number, dead_run) = self.subscriptions.get(&id)?.dead_letters.pending_runs().next()?;
        let numbers = run.first..run.first.saturating_add(run.count);
        if !numbers.contains(&number) {
            return None;
        }

        let count = dead_run.run.count.min(numbers.end - number);
        let in_block =
            self.topics.get(&dead_run.run.topic)?.split_by_block(dead_run.run.offset, count).next()?;

        Some(Part { subscription: id, number, dead_run: dead_run.part(0, in_block.count) })
    }

    /// Moves, keeps or drops dead letters, so that they are no longer pending.
    fn move_part(&mut self, part: &Part, read: &DeadLetterRun, ctx: &mut Context) -> Result<(), Obstacle> {
        let reason = part.dead_run.reason;
        let subscription = self.subscriptions.get(&part.subscription);
        let can_keep = subscription.is_some_and(|s| s.retains_dead_letters() && !s.deleting);

        let Some((topic, block)) = self.dead_letter_block(part, ctx) else {
            if can_keep {
                self.keep_part(part, ctx);
            } else {
                self.finish_part(part, Outcome::dropped(reason), ctx);
            }
            return Ok(());
        };

        let replaced_subject = block.death().and_then(|death| death.next_address.subject.clone());
        let subject = replaced_subject.as_ref().map_or(read.subject.as_str(), |subject| subject.as_str());
        let runs = [RunView { subject, count: block.count, options: read.options.of_dead_letter() }];
        let runs = Runs::Listed(&runs);

        let content = read.content.as_deref().map_or(Content::UNKNOWN, Content::Shared);
        let routing = ctx
            .with_steps_left(|left| self.route_within(topic, runs, content, left))
            .ok_or(Obstacle::OutOfSteps)?;
        if routing.depends_on_content && read.content.is_none() {
            return Err(Obstacle::MissingContent);
        }

        if can_keep && self.retained_messages(&routing, runs, Some(&block)).is_empty() {
            simulation::reached("dead-letter topic stores nothing");
            self.keep_part(part, ctx);
            return Ok(());
        }

        let offset = self.topics.get(&topic).map_or(0, |topic| topic.next_offset);
        if !simulation::bug_enabled("a dead letter is lost") {
            simulation::reached("dead letter stored");
            self.append_and_forward(runs, block, &routing, ctx);
        }

        self.finish_part(part, Outcome::DeadLettered { reason, topic, offset }, ctx);
        Ok(())
    }

    /// The dead-letter topic, and the block to append to it. `None` if there is no such topic.
    fn dead_letter_block(&self, part: &Part, ctx: &Context) -> Option<(TopicId, Block)> {
        let run = part.dead_run.run;
        let subscription = self.subscriptions.get(&part.subscription).expected()?;
        let source = self.topics.get(&run.topic).expected()?;
        let target = self.dead_letter_topic(subscription.id)?;
        let death = Death { at: ctx.now, ..self.death_of(subscription, &part.dead_run)? };

        let mut block =
            source.split_by_block(run.offset, run.count).next()?.reference(&source.name, ctx.now)?;
        block.add_death(death, run.label);

        Some((target, block))
    }

    fn keep_part(&mut self, part: &Part, ctx: &mut Context) {
        let Some(subscription) = self.subscriptions.get_mut(&part.subscription).expected() else { return };
        subscription.keep_dead_letters(part.number, part.dead_run.run.count, ctx);
    }

    fn finish_part(&mut self, part: &Part, outcome: Outcome, ctx: &mut Context) {
        let Some(subscription) = self.subscriptions.get_mut(&part.subscription).expected() else { return };
        subscription.take_dead_letters(part.number, part.dead_run.run.count, ctx);

        self.release_messages((part.subscription, (&part.dead_run.run).into()), outcome, u32::MAX, ctx);
    }
}
