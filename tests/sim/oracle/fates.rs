//! Invariant: each confirmed message of the [mixture](crate::workload::mixture) arrives in every queue, or has a cause that the
//! clients can justify from what they did.
//!
//! Each topic has a *witness*: a queue that loses nothing. It shows which messages and dead letters the topic's other queues were
//! offered. A request can take effect although it has failed, so all settings that were ever requested count as possible.

use super::Violation;
use quorate_machine::{DeathReason, PeekStates, VhostState};
use quorate_topology::{AppliedPolicies, Declaration, QueueConfig, Routing, Settings, TopicConfig};
use quorate_types::simulation::reached;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const NAME: &str = "fates";

/// The routing key of all bindings and published messages. It is also a weight, for a topic that routes by hash.
pub(crate) const ROUTING_KEY: &str = "1";

/// The headers of a message take fewer bytes than this.
const OVERHEAD_BYTES: u64 = 200;

/// A log entry is not copied to free fewer bytes than this.
const WASTE_BYTES_MAX: u64 = 4 << 10;

/// The requests and observations of the mixture's clients.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) messages: Vec<Sent>,
    pub(crate) topics: BTreeMap<&'static str, TopicRecord>,
    pub(crate) queues: BTreeMap<&'static str, QueueRecord>,
    /// The messages that a consumer has received as dead letters of a queue.
    pub(crate) moved: BTreeSet<(String, usize)>,
    /// The time that clock jumps may have added to the age of a message.
    pub(crate) clock_lead: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) topic: &'static str,
    pub(crate) at: Duration,
    pub(crate) payload_bytes: usize,
    pub(crate) has_ttl: bool,
    /// The message has an ID that others have too.
    pub(crate) is_repeated: bool,
    /// That ID is the header that queues compare.
    pub(crate) is_id_in_header: bool,
    pub(crate) is_confirmed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct TopicRecord {
    pub(crate) config: TopicConfig,
    /// The messages that its witness has received, once for each delivery.
    pub(crate) witnessed: Vec<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct QueueRecord {
    pub(crate) topic: &'static str,
    pub(crate) declarations: Vec<Declaration>,
    pub(crate) policies: Vec<Settings>,
    pub(crate) acked: BTreeSet<usize>,
    pub(crate) rejected: BTreeSet<usize>,
    /// A purge, a seek, a discard or a deletion may have removed the messages that were sent before this time.
    pub(crate) emptied_at: Duration,
    /// The queue did not exist at the end.
    pub(crate) is_gone: bool,
    /// The user of the session has lost its permission at some time.
    pub(crate) was_forbidden: bool,
    /// Number of messages that the queue reports as `unauthorized`.
    pub(crate) unauthorized: u64,
}

impl QueueRecord {
    fn declarations_with_policies(&self) -> Vec<Declaration> {
        let mut all = self.declarations.clone();

        for definition in &self.policies {
            let policies = AppliedPolicies { definition: definition.clone(), ..AppliedPolicies::default() };
            all.extend(
                self.declarations
                    .iter()
                    .map(|declared| Declaration { policies: policies.clone(), ..declared.clone() }),
            );
        }
        all
    }
}

impl Ledger {
    /// Call this after the consumers have drained all queues and dead letters.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        let declarations = BTreeMap::from_iter(
            self.queues.iter().map(|(name, queue)| (*name, queue.declarations_with_policies())),
        );

        // The clients cannot know which deliveries were forbidden, so each reported one excuses any one message.
        let forbidden = self.queues.iter().filter(|(_, queue)| queue.was_forbidden);
        let mut excuses = BTreeMap::from_iter(forbidden.map(|(name, queue)| (name, queue.unauthorized)));
        let mut use_excuse =
            |name| excuses.get_mut(name).filter(|left| **left > 0).map(|left| *left -= 1).is_some();

        for (number, sent) in self.messages.iter().enumerate().filter(|(_, sent)| sent.is_confirmed) {
            for (topic, TopicRecord { config, witnessed }) in &self.topics {
                let queues = self.queues.iter().filter(|(_, queue)| queue.topic == *topic);
                let mut fates =
                    queues.map(|(name, _)| (name, self.has_fate(name, &declarations[name], number)));
                let by_hash = config.routing == Routing::Hash;

                let lost_in = if witnessed.contains(&number) {
                    fates
                        .find(|(name, is_known)| !is_known && !by_hash && !use_excuse(*name))
                        .map(|(name, _)| name)
                } else {
                    let is_elsewhere = by_hash && fates.clone().any(|(_, is_known)| is_known);
                    let is_duplicate = sent.is_repeated && config.message_id_window.is_some();
                    let is_missing = sent.topic == *topic && !is_elsewhere && !is_duplicate;
                    (is_missing && !(by_hash && fates.any(|(name, _)| use_excuse(name)))).then_some(topic)
                };

                if let Some(name) = lost_in {
                    let detail = format!(
                        "message {number} has no fate in {name}: {sent:?}, {config:?}, {:?}",
                        declarations.get(name)
                    );
                    return Err(Violation::new(NAME, detail));
                }
            }
        }

        reached("fates of the mixture checked");
        Ok(())
    }

    fn has_fate(&self, name: &str, declarations: &[Declaration], number: usize) -> bool {
        let queue = &self.queues[name];
        let sent = &self.messages[number];
        if queue.acked.contains(&number)
            || sent.at <= queue.emptied_at
            || self.moved.contains(&(name.to_owned(), number))
        {
            return true;
        }

        if declarations.iter().any(Declaration::is_stream) {
            let mut limits = declarations.iter().map(Declaration::topic_config);
            return limits.any(|config| {
                config.retention_age.is_some_and(|age| self.is_short(age))
                    || config.retention_bytes < Some(self.offered(queue).1)
            });
        }

        let configs = Vec::from_iter(declarations.iter().map(Declaration::queue_config));
        let reasons = self.reasons_to_die(queue, &configs, number);
        configs.iter().any(|config| {
            let has_lifetime = config.lifetime.delete_when_unused || config.lifetime.expires_after.is_some();

            (queue.is_gone && has_lifetime)
                || (sent.is_repeated && sent.is_id_in_header && config.message_id_window.is_some())
                || (config.queue_type.is_mqtt() && (sent.has_ttl || self.may_be_full(queue, config)))
                || (sent.topic != queue.topic
                    && config.backlog.rejects_publishes()
                    && self.may_be_refused(number))
                || reasons.iter().any(|reason| self.may_drop(config, &configs, *reason))
        })
    }

    /// Whether a session can have reached a limit at which it misses messages.
    fn may_be_full(&self, queue: &QueueRecord, config: &QueueConfig) -> bool {
        let (messages, bytes) = self.offered(queue);

        config.backlog.rejects_publishes() && config.backlog.exceeded_by(messages, bytes).is_some()
    }

    /// The most messages and bytes that a queue can have held. A witness of a topic that routes by hash sees only some.
    fn offered(&self, queue: &QueueRecord) -> (u64, u64) {
        let TopicRecord { config, witnessed } = &self.topics[queue.topic];
        let bytes =
            witnessed.iter().map(|number| self.messages[*number].payload_bytes as u64 + OVERHEAD_BYTES).sum();

        if config.routing == Routing::Hash { (u64::MAX, u64::MAX) } else { (witnessed.len() as u64, bytes) }
    }

    fn reasons_to_die(
        &self,
        queue: &QueueRecord,
        configs: &[QueueConfig],
        number: usize,
    ) -> Vec<DeathReason> {
        let (messages, bytes) = self.offered(queue);
        let has_ttl = self.messages[number].has_ttl;

        // An attempt counts as soon as the message may have been sent.
        let reasons = [
            (DeathReason::Rejected, queue.rejected.contains(&number)),
            (DeathReason::MaxAttempts, configs.iter().any(|config| config.max_attempts.is_some())),
            (DeathReason::Expired, has_ttl || configs.iter().any(|config| config.ttl.is_some())),
            (
                DeathReason::BacklogFull,
                configs.iter().any(|config| {
                    config.backlog.evicts_oldest() && config.backlog.exceeded_by(messages, bytes).is_some()
                }),
            ),
        ];
        reasons.into_iter().filter_map(|(reason, applies)| applies.then_some(reason)).collect()
    }

    /// Whether the message was a dead letter of a queue that lets a full destination refuse those.
    fn may_be_refused(&self, number: usize) -> bool {
        let sources =
            self.queues.iter().filter(|(name, _)| self.moved.contains(&((**name).to_owned(), number)));

        sources
            .flat_map(|(_, source)| source.declarations_with_policies())
            .map(|declared| declared.queue_config())
            .any(|config| config.dead_letter_topic.is_some() && !config.dead_letter_at_least_once)
    }

    /// Whether a message that dies under `config` can end without a witness.
    fn may_drop(&self, config: &QueueConfig, all: &[QueueConfig], reason: DeathReason) -> bool {
        if reason == DeathReason::BacklogFull && !config.backlog.evicts_oldest() {
            return false;
        }

        let Some(name) = &config.dead_letter_topic else {
            let is_kept = reason == DeathReason::MaxAttempts
                || (reason == DeathReason::Rejected && config.keep_rejected);

            // These limits are all far below the defaults.
            return !is_kept
                || all.iter().map(|other| other.dead_letters).any(|limits| {
                    self.is_short(limits.age) || limits.messages_max < 1_000 || limits.bytes_max < 1 << 30
                });
        };

        let topic = self.topics.get(name.as_str()).map(|topic| &topic.config);
        let may_lack_route =
            config.dead_letter_routing_key.as_ref().is_some_and(|key| key.as_str() != ROUTING_KEY);
        let takes_unrouted = |topic: &TopicConfig| topic.has_retention() || topic.alternate_topic.is_some();

        topic.is_some_and(|topic| topic.routing == Routing::Hash || (may_lack_route && takes_unrouted(topic)))
            || (may_lack_route && !config.dead_letter_at_least_once)
    }

    /// Whether the time can end within this run.
    fn is_short(&self, time: Duration) -> bool {
        time < Duration::from_secs(600) + self.clock_lead
    }
}

/// Describes the work that the leader of a drained virtual host still has to do.
pub(super) fn pending_work(vhost: &VhostState, live_blocks: &[u64]) -> Option<String> {
    if vhost.stats(0).removals.forbidden > 0 {
        return Some("the gate has forbidden a removal".to_owned());
    }
    if vhost.has_pending_dead_letters() {
        return Some("a move is left".to_owned());
    }

    let retaining =
        vhost.topics().into_iter().filter(|topic| topic.config.has_retention() || topic.config.compacted);
    let mut needed: u64 = retaining.map(|topic| topic.bytes).sum();
    for queue in vhost.queues() {
        let pages = [PeekStates::ALL, PeekStates::DEAD]
            .map(|states| vhost.peek(&queue.stats.name, 0, u64::MAX, states));
        let runs = pages.into_iter().flatten().flat_map(|page| page.runs);
        needed += runs
            .flat_map(|run| vhost.locate(run.topic, run.offset, run.count))
            .map(|slice| u64::from(slice.bytes))
            .sum::<u64>();
    }

    let sizes = live_blocks.iter().filter_map(|index| vhost.payload_bytes_of(*index));
    let used: u64 = sizes.map(|bytes| u64::from(bytes).saturating_sub(WASTE_BYTES_MAX)).sum();
    (used > 2 * needed).then(|| format!("the log holds {used} bytes for {needed} that are retained"))
}
