//! Completes the answer to a publish for a headers exchange.
//!
//! The shard stores such a message at once, but the leader compares its headers one log entry later. A client expects a
//! confirmed message in its queues, and a return for a mandatory message that matches no binding.

use super::ShardClient;
use crate::data::header_match::{marked_runs, unmatched_messages};
use bytes::Bytes;
use quorate_consensus::Group;
use quorate_machine::{Answer, Appended, Discarded, PublishView, Publishes, Runs, Shard};
use quorate_types::{Rope, TopicName};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a confirm waits for the routing. The message is already safe, and a replay of the topic can take hours.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The publishes of an operation that was submitted.
pub(super) struct HeaderRouting {
    group: Group,
    publishes: Publishes,
    payloads: Bytes,
    deadline: Instant,
}

impl ShardClient {
    /// Makes each later publish wait until its headers are compared, and report the messages that matched no binding.
    pub fn confirm_after_header_routing(&self) {
        self.waits_for_header_routing.store(true, Ordering::Relaxed);
    }

    /// Returns `None` unless the client waits for header routing.
    pub(super) fn header_routing(
        &self,
        publishes: &Publishes,
        payloads: &Rope,
    ) -> Option<Box<HeaderRouting>> {
        if !self.waits_for_header_routing.load(Ordering::Relaxed) {
            return None;
        }

        let payloads = match payloads.parts() {
            [whole] => whole.clone(),
            parts => parts.concat().into(),
        };
        Some(Box::new(HeaderRouting {
            group: self.local_group.group.clone(),
            publishes: publishes.clone(),
            payloads,
            deadline: Instant::now() + WAIT_MAX,
        }))
    }
}

impl HeaderRouting {
    /// Waits until the local replica has routed the messages, and lists each message without a matching binding as discarded.
    pub(super) async fn complete(&self, answer: &mut Answer) {
        let (mut outcomes, log_id): (Vec<Option<&mut Appended>>, _) = match answer {
            Answer::Published { outcomes, log_id } => {
                (outcomes.iter_mut().map(|outcome| outcome.as_mut().ok()).collect(), *log_id)
            }
            Answer::Committed { appended, log_id } => (appended.iter_mut().map(Some).collect(), *log_id),
            _ => return,
        };

        let mut applied = self.group.applied();
        while *applied.borrow_and_update() < log_id.index
            || self.group.read(|m| m.shard().is_some_and(|shard| !self.is_routed(shard, &outcomes)))
        {
            if !matches!(timeout_at(self.deadline, applied.changed()).await, Ok(Ok(()))) {
                break;
            }
        }

        self.group.read(|m| m.shard().map(|shard| self.discard_unmatched(shard, &mut outcomes)));
    }

    fn is_routed(&self, shard: &Shard, outcomes: &[Option<&mut Appended>]) -> bool {
        self.publishes.iter().zip(outcomes).all(|(publish, appended)| {
            let Some((topic, appended)) = TopicName::parse(publish.topic).ok().zip(appended.as_ref()) else {
                return true;
            };
            let last_offset = appended.first_offset + u64::from(appended.count.saturating_sub(1));

            shard.check_backfills_passed(&topic, last_offset).is_ok()
        })
    }

    fn discard_unmatched(&self, shard: &Shard, outcomes: &mut [Option<&mut Appended>]) {
        let mut position = 0_u32;

        for (publish, appended) in self.publishes.iter().zip(outcomes) {
            if let Some(appended) = appended
                && shard.may_compare_headers(publish.topic)
            {
                let runs = marked_runs(shard, &publish, &self.payloads, position);
                let publish = PublishView { runs: Runs::Listed(&runs), ..publish };

                // A binding may be newer than the publish, so a message can be both discarded and unmatched.
                let mut numbers = unmatched_messages(shard, &publish, &self.payloads, position);
                numbers.extend(
                    appended.discarded.iter().flat_map(|range| range.first..range.first + range.count),
                );
                numbers.sort_unstable();
                numbers.dedup();

                appended.discarded = numbers.into_iter().map(|first| Discarded { first, count: 1 }).collect();
            }

            position = position.saturating_add(publish.fragment_bytes);
        }
    }
}
