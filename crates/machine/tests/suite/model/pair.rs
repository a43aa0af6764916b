//! Applies each action to both the state machine and the model, and compares their replies and state.

use super::shard::placeholder_error;
use crate::common::lifetime::Choices;
use crate::common::{self, Driver, Step, mark, sub, topic};
use crate::model::action::{Action, LeaseChoice, SeekChoice};
use crate::model::backlog::{self, MESSAGE_BYTES};
use crate::model::shard::Model;
use quorate_machine::{
    Annotations, Answer, Applied, BacklogLimit, Backoff, CommitSettle, ConsumerIdentity, ConsumerMode,
    DeadLetterLimits, Lifetime, MessageOptions, Op, Origin, Routing, SeekTo, SessionOp, Settlement, ShardOp,
    Start, SubscriptionConfig, SubscriptionKind, TopicConfig, WhenFull,
};
use quorate_types::{BootId, ConsumerId, Filter, Millis, NodeId, Reason, SessionId, ShardPlace};
use std::time::Duration;

/// The first two topics receive dead letters, and the other two forward messages. No topic does both, because the model
/// cannot easily predict the order and provenance of forwarded dead letters.
pub(crate) const TOPICS: [&str; 4] = ["t", "u", "v", "w"];
pub(crate) const SUBSCRIPTIONS: [&str; 2] = ["s", "z"];
pub(crate) const FILTERS: [&str; 7] =
    ["#", "a.*", "b", "#{all:k=v}", "b{any:k=v&other=x}", "exact:b", "all:b"];
/// The last subject is the name of a subscription, for the topic that routes by name.
pub(crate) const SUBJECTS: [&str; 3] = ["a.x", "b", "s"];
pub(crate) const MARKS: [&str; 2] = ["m", "n"];
pub(crate) const KINDS: [SubscriptionKind; 4] = [
    SubscriptionKind::Shared,
    SubscriptionKind::Exclusive,
    SubscriptionKind::Failover,
    SubscriptionKind::KeyShared,
];
pub(crate) const PRODUCERS: [&str; 2] = ["p", "q"];
pub(crate) const LEASE_MS: u64 = 5_000;

/// Replaces the topic and subject indexes of publishes by names.
fn resolve_names(parts: &[(usize, Vec<(usize, u32)>)]) -> Vec<(&'static str, Vec<(&'static str, u32)>)> {
    let runs = |runs: &[(usize, u32)]| runs.iter().map(|(s, n)| (SUBJECTS[s % 3], *n)).collect();
    parts.iter().map(|(t, chosen)| (TOPICS[t % 4], runs(chosen))).collect()
}

/// The state machine and the model under comparison.
pub(crate) struct Pair {
    pub(crate) driver: Driver,
    pub(crate) model: Model,
    pub(crate) session: SessionId,
    pub(crate) boot: u64,
    variant: usize,
    pub(crate) sent: Vec<Step>,
}

impl Pair {
    pub(crate) fn new(variant: usize) -> Self {
        let mut driver = Driver::with_limits(
            common::SHARD,
            quorate_types::Limits { page_records_max: 4, ..Default::default() },
        );
        let session = driver.hello(1, 1);
        driver.bodies = backlog::BODIES;
        let mut pair = Self { driver, model: Model::default(), session, boot: 1, variant, sent: Vec::new() };
        pair.model.replies.insert(session, Vec::new());
        let attach = Action::Attach(1, 0, (4, 0), (1, 1), Vec::new());
        let start = [
            Action::CreateTopic(0, 0),
            Action::CreateTopic(1, 0),
            Action::CreateTopic(2, 0),
            Action::CreateTopic(3, 0),
            Action::CreateSubscription(0, variant),
            Action::Bind(0, 0, 0, None),
            attach,
        ];
        start.iter().for_each(|act| pair.act(act));

        // In half of the cases, a message to `v` reaches the subscription through up to three topics.
        if variant % 4 > 1 {
            let paths = [
                Action::BindTopic(0, 0, 0),
                Action::BindTopic(0, 1, 0),
                Action::Bind(2, 0, variant / 4, None),
                Action::Bind(1, 0, variant / 3, None),
            ];
            paths.iter().for_each(|act| pair.act(act));
        }
        pair
    }

    pub(crate) fn act(&mut self, action: &Action) {
        match action {
            Action::Tick(ms) => {
                self.driver.time += ms;
                let effects = self.driver.run_leader(Op::Tick).1;
                self.model.now = self.driver.time;
                self.model.run_timeouts();
                self.model.finish_entry();
                self.compare(&effects);
            }
            Action::RestartNode => {
                self.boot += 1;
                let hello = Op::Session(SessionOp::OpenNodeSession {
                    node: NodeId::new(1),
                    boot: BootId::new(self.boot),
                });
                let (reply, effects) = self.driver.run_leader(hello);
                self.model.now = self.driver.time;
                self.model.end_session(self.session);
                self.model.finish_entry();
                self.session = common::opened_session(&reply);
                self.model.replies.insert(self.session, Vec::new());
                self.compare(&effects);
            }
            Action::OpenProducer(which, number, ms) => {
                let name = PRODUCERS[which % 2];
                let op = common::open_producer(name, *number, *ms);
                let Op::Session(SessionOp::OpenProducer { instance, .. }) = op else { return };
                let (reply, effects) = self.driver.run_leader(op);
                self.model.now = self.driver.time;
                let expected = self.model.open_producer(name, instance, *ms, &reply);
                if let Ok(Answer::ProducerOpened { session, last_sequence, .. }) = &reply {
                    self.driver.set_last_sequence(*session, *last_sequence);
                }
                assert_eq!(reply.map_err(|refusal| refusal.reason()), expected);
                self.compare(&effects);
            }
            Action::Produce(which, back, what) => {
                let Some(producer) = self.model.producers.by_name.get(PRODUCERS[which % 2]) else { return };
                let Some((session, _)) = producer.sessions.iter().rev().nth(*back) else { return };
                let own = std::mem::replace(&mut self.session, *session);
                let step = self.step(what);
                self.session = own;
                self.send(&step);
                self.sent.push(step);
            }
            Action::Scan(count) => {
                let Some(scan) = self.driver.state().scans(None, 1).pop() else { return };
                let op = common::route_by_message(&scan, *count, |offset| {
                    let message = self.model.message(scan.topic, offset);
                    (&message.subject, message.has_header.then_some(("k", "v")), message.options)
                });
                let Op::Shard(ShardOp::Backfill { to, .. }) = op else { return };
                let (reply, effects) = self.driver.run_leader(op);
                assert_eq!(reply, Ok(Answer::Done));
                self.model.apply_scan(scan.topic, scan.subscription, (scan.from, to));
                self.model.finish_entry();
                self.compare(&effects);
            }
            Action::Compact => {
                // Sparse compaction changes byte shares, which the model cannot follow. Only test cases with a
                // compacted topic have no byte limits.
                let sparse = || {
                    common::sparse_compaction_proposal(&self.driver).filter(|_| is_compacted(0, self.variant))
                };
                let Some(step) = common::compaction_proposal(&self.driver).or_else(sparse) else { return };
                self.apply_rewrite(&step);
            }
            Action::Move(blocks_max) => {
                let Some(step) = common::move_proposal(&self.driver, *blocks_max) else { return };
                self.apply_rewrite(&step);
            }
            Action::Clear => {
                (0..2).for_each(|i| self.act(&Action::DeleteSubscription(i)));
                (0..4).for_each(|i| self.act(&Action::DeleteTopic(i, false)));
            }
            _ => {
                let step = self.step(action);
                self.send(&step);
                self.sent.push(step);
            }
        }
    }

    pub(crate) fn step(&mut self, act: &Action) -> Step {
        let consumer = |number: u64| ConsumerId { session: self.session, number };
        let op = match act {
            Action::Publish(t, runs, mandatory) => {
                let runs: Vec<(&str, u32)> = runs.iter().map(|(s, n)| (SUBJECTS[s % 3], *n)).collect();
                let mut step = self.driver.publish_step(self.session, TOPICS[t % 4], &runs);
                if *mandatory {
                    common::make_mandatory(&mut step.envelope.op);
                }
                return step;
            }
            Action::PublishWith(t, runs) => {
                let run = |(s, n, options): &(usize, u32, MessageOptions)| (SUBJECTS[s % 3], *n, *options);
                let runs: Vec<_> = runs.iter().map(run).collect();
                return self.driver.publish_with_step(self.session, TOPICS[t % 2], &runs);
            }
            Action::Cancel(t, offset) => {
                Op::Shard(ShardOp::Cancel { topic: topic(TOPICS[t % 2]), offset: *offset })
            }
            Action::PublishEach(parts) => {
                return self.driver.publish_each_step(self.session, &resolve_names(parts));
            }
            Action::SettleHeld(held) => match self.settlement_for(held) {
                Some((consumer, settlement)) => {
                    Op::Shard(ShardOp::Settle { consumer, settlements: vec![settlement] })
                }
                // No lease exists to settle.
                None => Op::Shard(ShardOp::Purge { subscription: sub(SUBSCRIPTIONS[0]), before: None }),
            },
            Action::Commit(held, parts) => {
                let settles = held.iter().filter_map(|held| self.commit_settle_for(held)).collect();
                let mut step = self.driver.commit_step(self.session, settles, &resolve_names(parts));
                if let Op::Shard(ShardOp::Commit(commit)) = &mut step.envelope.op {
                    commit.must_store = held.len() == 1;
                }
                return step;
            }
            Action::CommitWith(held, messages) => {
                let settles = held.iter().filter_map(|held| self.commit_settle_for(held)).collect();
                let part = |(t, s, options): &(usize, usize, MessageOptions)| {
                    common::publish_with(TOPICS[t % 2], &[(SUBJECTS[s % 3], 1, *options)])
                };
                let (mut op, fragment) = common::commit(settles, messages.iter().map(part));
                if let Op::Shard(ShardOp::Commit(commit)) = &mut op {
                    commit.must_store = held.len() == 1;
                }
                return Step { fragment, ..self.driver.step(self.session, op) };
            }
            Action::CreateTopic(t, to) => Op::Shard(ShardOp::CreateTopic {
                topic: topic(TOPICS[t % 4]),
                config: topic_config(*t, *to, self.variant),
                annotations: Annotations::new(),
            }),
            Action::ConfigureTopic(t, to) => {
                // An automatically created dead-letter topic keeps its initial settings.
                let t = if self.model.auto_created.contains(TOPICS[t % 4]) { 2 } else { *t };
                common::configure_topic(topic(TOPICS[t % 4]), topic_config(t, *to, self.variant))
            }
            Action::BindTopic(from, to, f) => Op::Shard(ShardOp::BindTopic {
                from: topic(TOPICS[2 + from % 2]),
                to: topic(TOPICS[to % 4]),
                filters: vec![Filter::parse(FILTERS[f % 3]).unwrap()],
            }),
            Action::UnbindTopic(from, to, f) => Op::Shard(ShardOp::UnbindTopic {
                from: topic(TOPICS[2 + from % 2]),
                to: topic(TOPICS[to % 4]),
                filter: Filter::parse(FILTERS[f % 3]).unwrap(),
            }),
            Action::DeleteTopic(t, if_unused) => {
                Op::Shard(ShardOp::DeleteTopic { topic: topic(TOPICS[t % 4]), if_unused: *if_unused })
            }
            Action::CreateSubscription(s, kind) => {
                let create_topic = kind % 2 == 1;
                Op::Shard(ShardOp::CreateSubscription {
                    subscription: sub(SUBSCRIPTIONS[s % 2]),
                    config: subscription_config(*kind, self.variant),
                    create_topic,
                    annotations: Annotations::new(),
                })
            }
            Action::DeleteSubscription(s) => common::delete_subscription(SUBSCRIPTIONS[s % 2]),
            Action::Lifetime(action) => {
                let config = |variant| subscription_config(variant, self.variant);
                action.to_op(
                    self.driver.state(),
                    self.session,
                    &Choices { subscriptions: &SUBSCRIPTIONS, config: &config },
                )
            }
            Action::Bind(t, s, f, start) => {
                let start = start.filter(|_| t % 4 == 1).map_or(Start::Latest, Start::Offset);
                common::bind_from(TOPICS[t % 4], SUBSCRIPTIONS[s % 2], &[FILTERS[f % FILTERS.len()]], start)
            }
            Action::Unbind(t, s, f) => Op::Shard(ShardOp::Unbind {
                topic: topic(TOPICS[t % 4]),
                subscription: sub(SUBSCRIPTIONS[s % 2]),
                selector: common::selector(FILTERS[f % FILTERS.len()]),
            }),
            Action::Attach(c, s, (credit, priority), (number, epoch), held) => Op::Shard(ShardOp::Attach {
                consumer: consumer(*c),
                subscription: sub(SUBSCRIPTIONS[s % 2]),
                credit: *credit,
                priority: *priority,
                identity: common::identity(*number, *epoch),
                mode: ConsumerMode::Normal,
                held: held.clone(),
            }),
            Action::Credit(c, credit) => {
                Op::Shard(ShardOp::SetCredit { consumer: consumer(*c), credit: *credit })
            }
            Action::Detach(c, written) => {
                Op::Shard(ShardOp::Detach { consumer: consumer(*c), written: *written })
            }
            Action::Settle(c, list) => {
                Op::Shard(ShardOp::Settle { consumer: consumer(*c), settlements: list.clone() })
            }
            Action::Redrive(s, letters) => common::redrive(sub(SUBSCRIPTIONS[s % 2]), letters.clone()),
            Action::RedriveToOrigin(s, positions) => {
                common::redrive_to_origin(sub(SUBSCRIPTIONS[s % 2]), positions.clone())
            }
            Action::Discard(s, letters) => common::discard(sub(SUBSCRIPTIONS[s % 2]), letters.clone()),
            Action::DiscardQueued(s, positions) => {
                common::discard_queued(sub(SUBSCRIPTIONS[s % 2]), positions.clone())
            }
            Action::Purge(s) => {
                Op::Shard(ShardOp::Purge { subscription: sub(SUBSCRIPTIONS[s % 2]), before: None })
            }
            Action::PurgeBefore(s, position) => {
                Op::Shard(ShardOp::Purge { subscription: sub(SUBSCRIPTIONS[s % 2]), before: Some(*position) })
            }
            Action::Pause(s) => Op::Shard(ShardOp::SetPaused {
                subscription: sub(SUBSCRIPTIONS[s % 2]),
                paused: true,
                user: None,
            }),
            Action::Resume(s) => Op::Shard(ShardOp::SetPaused {
                subscription: sub(SUBSCRIPTIONS[s % 2]),
                paused: false,
                user: None,
            }),
            Action::Seek(s, to) => Op::Shard(ShardOp::Seek {
                subscription: sub(SUBSCRIPTIONS[s % 2]),
                to: match to {
                    SeekChoice::Latest => SeekTo::Start(Start::Latest),
                    SeekChoice::Offset(offset) => SeekTo::Start(Start::Offset(*offset)),
                    SeekChoice::Ago(ms) => {
                        SeekTo::Start(Start::Time(Millis::new(self.driver.time.saturating_sub(*ms))))
                    }
                    SeekChoice::Mark(m) => SeekTo::Mark(mark(MARKS[m % 2])),
                },
            }),
            Action::Mark(s, m) => {
                Op::Shard(ShardOp::Mark { subscription: sub(SUBSCRIPTIONS[s % 2]), mark: mark(MARKS[m % 2]) })
            }
            Action::DeleteMark(s, m) => Op::Shard(ShardOp::DeleteMark {
                subscription: sub(SUBSCRIPTIONS[s % 2]),
                mark: mark(MARKS[m % 2]),
            }),
            Action::DeleteProducer(which) => {
                Op::Session(SessionOp::DeleteProducer { producer: common::producer(PRODUCERS[which % 2]) })
            }
            Action::Close(revision) => Op::Shard(ShardOp::CloseShard { revision: *revision }),
            Action::Open(revision) => {
                Op::Shard(ShardOp::OpenShard { revision: *revision, place: ShardPlace::ONLY })
            }
            Action::RestartNode
            | Action::Clear
            | Action::Tick(_)
            | Action::Scan(_)
            | Action::Compact
            | Action::Move(_)
            | Action::OpenProducer(..)
            | Action::Produce(..) => Op::Tick,
        };
        self.driver.step(self.session, op)
    }

    /// Builds a settlement from an existing lease, if the chosen consumer has one.
    fn settlement_for(&self, choice: &LeaseChoice) -> Option<(ConsumerId, Settlement)> {
        let holders = &self.model.consumers;
        let (id, _) = holders.iter().nth(choice.consumer % holders.len().max(1))?;
        let leases = self.driver.state().leases_of(*id);
        let lease = leases.get(choice.lease % leases.len().max(1))?;
        let first = lease.position + choice.skip % lease.count;
        let last = lease.position + lease.count - 1 + choice.beyond;
        let (attempt, verdict) = (lease.attempt + u32::from(!choice.correct_attempt), choice.verdict);
        Some((*id, Settlement { first, last, attempt, verdict }))
    }

    /// Like [`Self::settlement_for`], for a commit. A consumer without an identity gets an unknown token, so the commit
    /// is refused.
    fn commit_settle_for(&self, held: &LeaseChoice) -> Option<CommitSettle> {
        let (id, settlement) = self.settlement_for(held)?;
        let holder = &self.model.consumers[&id];
        Some(CommitSettle {
            subscription: sub(holder.subscription),
            token: holder.identity.map_or([9; ConsumerIdentity::TOKEN_BYTES], |identity| identity.token),
            epoch: holder.identity.map_or(0, |identity| identity.epoch),
            settlements: vec![settlement],
        })
    }

    /// Applies an entry with one session operation, and checks that the model gives the same reply.
    pub(crate) fn send(&mut self, step: &Step) {
        if matches!(step.envelope.op, Op::Shard(ShardOp::Seek { .. })) {
            self.record_unretained();
        }
        let Applied { mut replies, effects, .. } = self.driver.apply(std::slice::from_ref(step));
        let reply = replies.remove(0);
        let log_id = self.driver.machine.applied().unwrap();
        let Origin::Session { session, sequence } = step.envelope.origin else {
            panic!("no sequence number")
        };
        let nth = usize::try_from(sequence - 1).unwrap();
        let expected = match self.model.replies.get(&session).map(|a| (a.len() as u64, a.get(nth))) {
            None => Err(self.model.producers.reason(session)),
            Some((_, Some(first))) => {
                assert_eq!(&reply, first, "a retry must get the original result");
                return self.compare(&effects);
            }
            Some((last, None)) if sequence > last + 1 => Err(Reason::SequenceGap),
            Some(_) => {
                (self.model.now, self.model.entry) = (self.driver.time, log_id);
                let expected =
                    self.model.perform(&self.model.atomic_for_producer(session, &step.envelope.op));
                self.model.finish_entry();
                self.model.producers.touch(session, self.driver.time);
                let is_producer =
                    self.model.producers.by_name.values().any(|producer| producer.session() == session);
                let is_refused = match &expected {
                    Ok(Answer::Published { outcomes, .. }) => outcomes.iter().all(Result::is_err),
                    other => other.is_err(),
                };
                if !(is_producer && is_refused) {
                    self.model.replies.entry(session).or_default().push(reply.clone());
                }
                expected
            }
        };
        let with_log_id = |answer| match answer {
            Answer::Published { outcomes, .. } => Answer::Published { outcomes, log_id },
            Answer::Committed { appended, .. } => Answer::Committed { appended, log_id },
            other => other,
        };
        assert_eq!(
            reply.map(with_placeholder_errors).map_err(|refusal| refusal.reason()),
            expected.map(with_log_id),
            "{:?}",
            step.envelope.op
        );
        self.compare(&effects);
    }

    /// Applies a compaction or merge, which must not change any observable state.
    fn apply_rewrite(&mut self, step: &Step) {
        let (reply, effects) = self.driver.run_step(step);
        assert_eq!(reply, Ok(Answer::Done));
        self.model.now = self.driver.time;
        self.model.finish_entry();
        self.compare(&effects);
    }

    /// Checks that the compacted topic retains the newest message of each key.
    pub(crate) fn check_newest_per_key(&self) {
        if !is_compacted(0, self.variant) || self.model.auto_created.contains(TOPICS[0]) {
            return;
        }
        let Some((topic, stored)) = self.model.topics.get(TOPICS[0]) else { return };
        let state = self.driver.state();
        for (at, message) in stored.iter().enumerate() {
            let key = message.options.key;
            let newest = key.is_some() && !stored[at + 1..].iter().any(|later| later.options.key == key);
            assert!(!newest || state.locate(*topic, at as u64, 1).len() == 1, "{key:?} lost offset {at}");
        }
    }

    /// Tells the model which messages the topics no longer retain. The model has no blocks, so it cannot compute this.
    fn record_unretained(&mut self) {
        let state = self.driver.state();
        for (topic, stored) in self.model.topics.values() {
            let unretained =
                (0..stored.len() as u64).filter(|offset| state.locate(*topic, *offset, 1).is_empty());
            self.model.unretained.extend(unretained.map(|offset| (*topic, offset)));
        }
    }
}

/// Settings of topic number `which`. Topic `u` retains everything, so subscriptions can start in its past. The
/// forwarding topics may have an alternate topic.
fn topic_config(which: usize, alternate: usize, variant: usize) -> TopicConfig {
    let retention_bytes = (which % 4 == 1).then_some(u64::MAX);
    let to = [None, Some("t"), Some("u"), Some("v"), Some("w")][alternate % 5].filter(|_| which % 4 > 1);
    // Topic `t` has a TTL in every second test case.
    let ttl = (which.is_multiple_of(4) && variant % 2 == 1).then_some(Duration::from_secs(9));
    let alternate_topic = to.map(topic);
    // Topic `u` deduplicates by message id, with a window that can change.
    let windows = [None, Some(2_500), Some(40_000)].map(|ms| ms.map(Duration::from_millis));
    let message_id_window = windows[alternate % 3].filter(|_| which % 4 == 1);
    let compacted = is_compacted(which, variant);
    TopicConfig {
        retention_bytes,
        ttl,
        alternate_topic,
        message_id_window,
        compacted,
        // Topic `w` routes by name in every third test case.
        routing: if which % 4 == 3 && variant % 3 == 1 { Routing::Name } else { Routing::Filters },
        delete_when_unused: (alternate + variant) % 5 == 4,
        ..TopicConfig::default()
    }
}

/// Whether a topic is compacted: only the first topic, in every third test case.
fn is_compacted(which: usize, variant: usize) -> bool {
    which.is_multiple_of(4) && variant.is_multiple_of(3)
}

/// Variant `which` of the subscription settings. Some variants are invalid.
///
/// There are six variants for each kind of subscription, each with and without a backlog limit. Test cases with a
/// compacted topic have no byte limit, because compaction changes a message's share of its block.
fn subscription_config(which: usize, case_variant: usize) -> SubscriptionConfig {
    let mut backlog = backlog_limit(which);
    if is_compacted(0, case_variant) && backlog.bytes_max.take().is_some() {
        backlog.messages_max = backlog.messages_max.or(Some(3));
    }
    let which = which % 24;
    let ms = Duration::from_millis;
    let kind = KINDS.get(which / 6).copied().unwrap_or_default();
    let (max_attempts, backoff, dead) = match which % 6 {
        1 => (Some(2), Backoff::None, Some("u")),
        2 => (Some(3), Backoff::Linear { step: ms(800), max: ms(1_500) }, Some("t")),
        3 => (None, Backoff::Exponential { first: ms(500), max: ms(3_000) }, Some("u")),
        4 => (Some(1), Backoff::Fixed { delay: ms(1_000) }, None),
        5 => (Some(0), Backoff::None, None),
        _ => (None, Backoff::None, None),
    };
    let dead_letter_topic = dead.map(topic);
    // No byte limit with a compacted topic, for the reason above.
    let bytes_max = if is_compacted(0, case_variant) { u64::MAX } else { 3 * MESSAGE_BYTES - 7 };
    let dead_letters = match which % 5 {
        0 => DeadLetterLimits { messages_max: dead.is_some().into(), ..DeadLetterLimits::default() },
        1 => DeadLetterLimits { messages_max: 2, age: ms(7_000), ..DeadLetterLimits::default() },
        2 => DeadLetterLimits { bytes_max, ..DeadLetterLimits::default() },
        _ => DeadLetterLimits::default(),
    };
    SubscriptionConfig {
        // These divisors share no factor with 24, so the settings occur in all combinations with the others.
        lease_timeout: (case_variant % 11 < 9).then_some(ms(LEASE_MS)),
        isolate_last_attempt: case_variant % 7 < 5,
        max_attempts,
        backoff,
        dead_letter_topic,
        dead_letters,
        dead_letter_expired: which % 4 == 3,
        backlog,
        priority_max: if which % 6 == 2 { [4, u8::MAX][case_variant % 5 / 3] } else { 0 },
        kind,
        lifetime: Lifetime::default(),
    }
}

/// Variant `which` of the backlog limit. Some variants are invalid.
fn backlog_limit(which: usize) -> BacklogLimit {
    if which < 24 {
        return BacklogLimit::default();
    }
    let when_full =
        [WhenFull::RejectPublish, WhenFull::DropOldest, WhenFull::DeadLetterOldest][which / 2 % 3];
    let (messages_max, bytes_max) = match which % 7 {
        0 => (Some(1), None),
        1 | 2 => (Some(4), None),
        3 => (None, Some(3 * MESSAGE_BYTES + 5)),
        4 => (Some(3), Some(5 * MESSAGE_BYTES)),
        5 => (Some(9), Some(6 * MESSAGE_BYTES - 1)),
        _ => (None, None),
    };
    BacklogLimit { messages_max, bytes_max, when_full }
}

/// Replaces the errors of single topics, because the model predicts only their reasons.
fn with_placeholder_errors(answer: Answer) -> Answer {
    let Answer::Published { mut outcomes, log_id } = answer else { return answer };
    outcomes
        .iter_mut()
        .filter_map(|o| o.as_mut().err())
        .for_each(|error| *error = placeholder_error(error.reason()));
    Answer::Published { outcomes, log_id }
}
