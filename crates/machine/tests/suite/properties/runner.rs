//! Runs a randomly generated scenario on the state machine, and checks the invariants after every entry.

use crate::common::lifetime::{Choices, LifetimeAction};
use crate::common::{self, Driver, SHARD, Step, mark, sub, topic};
use crate::properties::action::{Action, Scenario, annotation_changes, annotations};
use bytes::Bytes;
use quorate_machine::{
    Answer, Applied, BacklogLimit, Backoff, CommitSettle, ConfigureMode, ConsumerIdentity, ConsumerMode,
    DeadLetterLimits, DeadLetterRange, Effect, Envelope, KeyHash, Lifetime, Machine, MessageOptions, Op,
    Origin, Routing, SeekTo, SessionOp, Settlement, ShardOp, Start, SubscriptionConfig, SubscriptionKind,
    SubscriptionView, TopicConfig, Verdict, WhenFull,
};
use quorate_types::{BootId, ConsumerId, Limits, Millis, NodeId, SessionId, ShardPlace, SubscriptionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) const TOPICS: [&str; 3] = ["t0", "t1", "t2"];
pub(crate) const SUBSCRIPTIONS: [&str; 3] = ["s0", "s1", "s2"];
pub(crate) const MARKS: [&str; 3] = ["m0", "m1", "m2"];
pub(crate) const FILTERS: [&str; 6] = ["#", "a.*", "*.b", "a.#", "#{any:k=v}", "a.#{all:k=v&j=w}"];
pub(crate) const KINDS: [SubscriptionKind; 4] = [
    SubscriptionKind::Shared,
    SubscriptionKind::Exclusive,
    SubscriptionKind::Failover,
    SubscriptionKind::KeyShared,
];
pub(crate) const SUBJECTS: [&str; 4] = ["a.b", "a", "c.b", ""];

pub(crate) const PRODUCERS: [&str; 3] = ["p0", "p1", "p2"];

/// Limits that are low enough to be reached: some retries miss the reply cache, and not all producers can exist at
/// once.
pub(crate) fn limits(transitions_max: u32) -> Limits {
    Limits {
        transitions_max,
        reply_cache_entries_max: 20,
        marks_max: 2,
        producers_max: 2,
        message_ids_max: 4,
        keys_max: 4,
        key_window_runs_max: 2,
        page_records_max: 4,
        ..Limits::default()
    }
}

/// Replaces the topic and subject indexes of publishes by names.
fn resolve_names(parts: &[(usize, Vec<(usize, u32)>)]) -> Vec<(&'static str, Vec<(&'static str, u32)>)> {
    let runs = |runs: &[(usize, u32)]| runs.iter().map(|(s, n)| (SUBJECTS[s % SUBJECTS.len()], *n)).collect();
    parts.iter().map(|(t, chosen)| (TOPICS[t % TOPICS.len()], runs(chosen))).collect()
}

pub(crate) fn new_machine(scenario: &Scenario) -> Machine {
    Machine::with_limits(SHARD, limits(scenario.1))
}

/// Derives varied subscription settings from a lease timeout and a variant number.
fn settings(lease_ms: u64, kind: usize) -> SubscriptionConfig {
    let ms = Duration::from_millis;
    let (max_attempts, backoff, dead) = match kind % 5 {
        1 => (Some(2), Backoff::None, Some(1)),
        2 => (Some(3), Backoff::Linear { step: ms(800), max: ms(5_000) }, Some(2)),
        3 => (None, Backoff::Exponential { first: ms(500), max: ms(60_000) }, Some(0)),
        4 => (Some(1), Backoff::Fixed { delay: ms(3_000) }, None),
        _ => (None, Backoff::None, None),
    };
    let dead_letter_topic = dead.map(|pick: usize| topic(TOPICS[pick]));
    let when_full = match kind / 20 % 5 {
        1 => WhenFull::DropOldest,
        2 if dead_letter_topic.is_some() => WhenFull::DeadLetterOldest,
        _ => WhenFull::RejectPublish,
    };
    let (few, bytes) = (lease_ms % 7 + 1, lease_ms % 150 + 20);
    let (messages_max, bytes_max) = match kind / 20 % 5 {
        0 | 4 => (None, None),
        _ if lease_ms.is_multiple_of(5) => (Some(few), Some(bytes)),
        _ if lease_ms.is_multiple_of(2) => (Some(few), None),
        _ => (None, Some(bytes)),
    };
    let backlog = BacklogLimit { messages_max, bytes_max, when_full };
    let lifetime = Lifetime {
        owner: None,
        delete_when_unused: kind % 23 == 7,
        expires_after: (kind % 19 == 5).then(|| ms(lease_ms)),
    };
    let kind = KINDS[kind / 5 % KINDS.len()];
    let dead_letters_min = u64::from(dead_letter_topic.is_some());
    SubscriptionConfig {
        lease_timeout: (lease_ms % 11 != 10).then_some(ms(lease_ms)),
        isolate_last_attempt: lease_ms % 13 < 9,
        max_attempts,
        backoff,
        dead_letter_expired: dead_letter_topic.is_some() && lease_ms.is_multiple_of(2),
        dead_letter_topic,
        dead_letters: DeadLetterLimits {
            age: ms(lease_ms * 3),
            messages_max: [1_000, 3, dead_letters_min, 1_000][usize::try_from(lease_ms % 4).unwrap()],
            bytes_max: 1_000,
        },
        backlog,
        priority_max: if kind != SubscriptionKind::KeyShared && lease_ms.is_multiple_of(3) { 6 } else { 0 },
        kind,
        lifetime,
    }
}

fn dead_letters(first: u64, more: u64) -> Vec<DeadLetterRange> {
    vec![DeadLetterRange { first, last: first.saturating_add(more) }]
}

/// Derives varied message options from a number. Most options are left unset.
fn options(pick: usize) -> MessageOptions {
    let pick = (pick / 4) as u64;
    let has = |bit: u64| pick >> bit & 3 == 1;
    MessageOptions {
        message_id: if has(3) { KeyHash::of(&[u8::try_from(pick % 7).unwrap()]) } else { KeyHash::NONE },
        tombstone: has(1) && pick % 3 == 1,
        key: if has(1) { KeyHash::of(&[u8::try_from(pick % 5).unwrap()]) } else { KeyHash::NONE },
        priority: if has(2) { u8::try_from(pick % 10).unwrap() } else { 0 },
        ttl_ms: if has(5) { 1 + pick % 20_000 } else { 0 },
        deliver_at: Millis::new(if has(6) { pick % 90_000 } else { 0 }),
        delay_ms: if has(7) { pick % 9_000 } else { 0 },
    }
}

/// Turns actions into operations based on the current state, as a node would, and applies them.
pub(crate) struct ScenarioRunner {
    pub(crate) driver: Driver,
    boots: BTreeMap<u64, u64>,
    sent: Vec<Step>,
    /// The identity with which each consumer last attached.
    identities: BTreeMap<ConsumerId, Option<ConsumerIdentity>>,
    /// (subscription, position) pairs with a committed ack.
    acked: BTreeSet<(SubscriptionId, u64)>,
    pub(crate) applied: Vec<Applied>,
    /// All sessions that producers ever had.
    producers: Vec<SessionId>,
    /// The result of the leader's last scan.
    last_scan: Option<Op>,
    /// The compaction that the leader prepared last.
    prepared_compaction: Option<Step>,
    /// The move that the leader prepared last.
    prepared_move: Option<Step>,
}

impl ScenarioRunner {
    pub(crate) fn new(transitions_max: u32, kind: usize) -> Self {
        let mut runner = Self {
            driver: Driver::with_limits(SHARD, limits(transitions_max)),
            boots: BTreeMap::new(),
            sent: Vec::new(),
            identities: BTreeMap::new(),
            acked: BTreeSet::new(),
            applied: Vec::new(),
            producers: Vec::new(),
            last_scan: None,
            prepared_compaction: None,
            prepared_move: None,
        };
        let start = [
            Action::Hello(1),
            Action::CreateTopic(0, (None, None), 0),
            Action::CreateTopic(1, (None, None), 0),
            Action::CreateSubscription(0, 10_000, kind),
            Action::Bind(0, 0, 0, None),
            Action::Attach(0, 1, 0, (5, 0), (1, 0)),
        ];
        start.into_iter().for_each(|action| runner.apply_entry(&[action]));
        runner
    }

    pub(crate) fn apply_entry(&mut self, actions: &[Action]) {
        let steps: Vec<Step> = actions.iter().filter_map(|action| self.step(action)).collect();
        let acked = self.acks(&steps);
        let before = self.consumer_subscriptions();
        let backlogs = self.driver.state().subscriptions();
        let applied = self.driver.apply(&steps);
        self.check_deliveries(&steps, &applied, acked, &before);
        self.driver.check();
        let publishes = |action: &Action| {
            matches!(action, Action::Publish(..) | Action::PublishEach(..) | Action::Commit(..))
        };
        if actions.iter().all(publishes) {
            self.check_limits(&backlogs);
        }
        for reply in &applied.replies {
            let Ok(Answer::ProducerOpened { session, .. }) = reply else { continue };
            // Later operations of the same entry have already used sequence numbers.
            let producer = self.driver.machine.producers().find(|producer| producer.session == *session);
            self.driver.set_last_sequence(*session, producer.map_or(0, |producer| producer.last_sequence));
            self.producers.push(*session);
        }
        self.applied.push(applied);
        self.sent.extend(steps);
    }

    /// Checks that publishes did not push a backlog beyond its limit in messages or bytes. Entries that dead-letter
    /// messages are exempt.
    fn check_limits(&self, before: &[SubscriptionView]) {
        let after = self.driver.state().subscriptions();
        let dead_lettered =
            |all: &[SubscriptionView]| all.iter().map(|s| s.counters.dead_lettered).sum::<u64>();
        if dead_lettered(&after) > dead_lettered(before) {
            return;
        }
        let size = |s: &SubscriptionView| {
            let messages = s.counters.ready + s.counters.leased + s.counters.delayed;
            (messages, s.backlog_bytes.unwrap_or_default())
        };
        for is in &after {
            let Some(was) = before.iter().find(|was| was.id == is.id) else { continue };
            let (was, (messages, bytes), limit) = (size(was), size(is), is.config.backlog);
            assert!(messages <= limit.messages_max.unwrap_or(u64::MAX).max(was.0), "{} overflows", is.name);
            assert!(bytes <= limit.bytes_max.unwrap_or(u64::MAX).max(was.1), "{} overflows", is.name);
        }
    }

    fn session(&self, pick: usize) -> Option<SessionId> {
        let sessions = self.driver.machine.node_sessions();
        (!sessions.is_empty()).then(|| sessions[pick % sessions.len()].session)
    }

    /// Picks a node's session, or a current or former session of a producer.
    fn publisher(&self, pick: usize) -> Option<SessionId> {
        let recent = self.producers.iter().rev().take(4);
        let all: Vec<SessionId> = self.session(pick).into_iter().chain(recent.copied()).collect();
        (!all.is_empty()).then(|| all[pick / 8 % all.len()])
    }

    fn consumers(&self) -> Vec<ConsumerId> {
        let nodes = (1..4).map(NodeId::new);
        nodes.flat_map(|n| self.driver.state().consumers_on_node(n)).map(|c| c.consumer).collect()
    }

    fn consumer_subscriptions(&self) -> BTreeMap<ConsumerId, SubscriptionId> {
        let nodes = (1..4).map(NodeId::new);
        let views = nodes.flat_map(|n| self.driver.state().consumers_on_node(n));
        views.map(|c| (c.consumer, c.subscription)).collect()
    }

    fn consumer(&self, pick: usize) -> Option<ConsumerId> {
        let all = self.consumers();
        (!all.is_empty()).then(|| all[pick % all.len()])
    }

    fn step(&mut self, action: &Action) -> Option<Step> {
        let lead =
            |op| Some(Step { envelope: Envelope { origin: Origin::Unnumbered, op }, fragment: Bytes::new() });
        let config = |(age, bytes): &(Option<u64>, Option<u64>), to: &usize| TopicConfig {
            retention_age: age.map(Duration::from_millis),
            retention_bytes: *bytes,
            ttl: bytes.and(*age).map(Duration::from_millis),
            // About half of the topics have no alternate topic.
            alternate_topic: TOPICS
                .get(to % (2 * TOPICS.len() + 1) / 2)
                .filter(|_| to % 2 == 1)
                .map(|t| topic(t)),
            routing: if to % 11 == 10 { Routing::Name } else { Routing::Filters },
            delete_when_unused: to % 7 == 6,
            compacted: to % 5 > 1,
            message_id_window: Some(Duration::from_millis(1 + (to % 90) as u64 * 100)).filter(|_| to % 4 > 1),
            spread_by_key: false,
        };
        let t = |pick: &usize| topic(TOPICS[pick % TOPICS.len()]);
        let s = |pick: &usize| sub(SUBSCRIPTIONS[pick % SUBSCRIPTIONS.len()]);
        let m = |pick: &usize| mark(MARKS[pick % MARKS.len()]);
        let f = |pick: &usize| common::selector(FILTERS[pick % FILTERS.len()]);
        let op = match action {
            Action::Hello(node) => {
                let boot = self.boots.entry(*node).or_default();
                *boot += 1;
                return lead(Op::Session(SessionOp::OpenNodeSession {
                    node: NodeId::new(*node),
                    boot: BootId::new(*boot),
                }));
            }
            Action::Scan(count, every) => {
                let scan = self.driver.state().scans(None, 1).pop()?;
                let op = common::route_by_message(&scan, *count, |offset| {
                    let options = options(usize::try_from(offset).unwrap());
                    match offset % every {
                        0 => ("a.b", Some(("k", "v")), options),
                        1 => ("a.b", None, options),
                        _ => ("", None, options),
                    }
                });
                self.last_scan = Some(op.clone());
                return lead(op);
            }
            Action::Compact => return common::compaction_proposal(&self.driver),
            Action::PrepareCompact => {
                self.prepared_compaction = common::compaction_proposal(&self.driver);
                return None;
            }
            Action::CompactSparse => return common::sparse_compaction_proposal(&self.driver),
            Action::PrepareSparse => {
                self.prepared_compaction = common::sparse_compaction_proposal(&self.driver);
                return None;
            }
            Action::StaleCompact => return self.prepared_compaction.clone(),
            Action::Move(blocks_max) => return common::move_proposal(&self.driver, *blocks_max),
            Action::PrepareMove(blocks_max) => {
                self.prepared_move = common::move_proposal(&self.driver, *blocks_max);
                return None;
            }
            Action::StaleMove => return self.prepared_move.clone(),
            Action::StaleScan => return lead(self.last_scan.clone()?),
            Action::ExpireNode(pick) => {
                return lead(Op::Session(SessionOp::ExpireNode { session: self.session(*pick)? }));
            }
            Action::OpenClient(ms) => {
                return lead(Op::Session(SessionOp::OpenSession {
                    owner: KeyHash::NONE,
                    timeout: Duration::from_millis(*ms),
                }));
            }
            Action::OpenProducer(pick, who, ms) => {
                return lead(common::open_producer(PRODUCERS[pick % PRODUCERS.len()], *who, *ms));
            }
            Action::CloseClient(pick) => {
                return lead(Op::Session(SessionOp::CloseSession {
                    session: SessionId::new(*pick as u64 % 8),
                }));
            }
            Action::AdvanceTime(ms) => {
                self.driver.time += ms;
                return lead(Op::Tick);
            }
            Action::Retry(pick) => {
                return (!self.sent.is_empty()).then(|| self.sent[pick % self.sent.len()].clone());
            }
            Action::Publish(pick, runs, mandatory) => {
                let session = self.publisher(*pick)?;
                let run = |(s, n): &(usize, u32)| (SUBJECTS[s % SUBJECTS.len()], *n, options(*s));
                let runs: Vec<_> = runs.iter().map(run).collect();
                let mut step = self.driver.publish_with_step(session, TOPICS[pick % TOPICS.len()], &runs);
                if *mandatory {
                    common::make_mandatory(&mut step.envelope.op);
                }
                return Some(step);
            }
            Action::PublishEach(pick, parts) => {
                let session = self.publisher(*pick)?;
                return Some(self.driver.publish_each_step(session, &resolve_names(parts)));
            }
            Action::Commit(pick, held, parts) => {
                let session = self.publisher(*pick)?;
                let settles = held.iter().filter_map(|held| self.commit_settle_for(held)).collect();
                return Some(self.driver.commit_step(session, settles, &resolve_names(parts)));
            }
            Action::Attach(pick, number, subscription, (credit, priority), (who, epoch)) => {
                let session = self.session(*pick)?;
                let consumer = ConsumerId { session, number: *number };
                let identity = common::identity(*who, *epoch);
                self.identities.insert(consumer, identity);
                let (credit, priority) = (*credit, *priority);
                let op = Op::Shard(ShardOp::Attach {
                    consumer,
                    subscription: s(subscription),
                    credit,
                    priority,
                    identity,
                    mode: ConsumerMode::Normal,
                    held: Vec::new(),
                });
                return Some(self.driver.step(session, op));
            }
            Action::Detach(..) | Action::SetCredit(..) | Action::SettleHeld(..) | Action::SettleAny(..) => {
                return self.consumer_step(action);
            }
            Action::CreateTopic(pick, retained, to) => Op::Shard(ShardOp::CreateTopic {
                topic: t(pick),
                config: config(retained, to),
                annotations: annotations(*pick),
            }),
            Action::ConfigureTopic(pick, retained, to) => {
                common::configure_topic(t(pick), config(retained, to))
            }
            Action::BindTopic(from, to, pick) => Op::Shard(ShardOp::BindTopic {
                from: t(from),
                to: t(to),
                filters: vec![f(pick).filter, f(&(pick / 2)).filter],
            }),
            Action::UnbindTopic(from, to, pick) => {
                Op::Shard(ShardOp::UnbindTopic { from: t(from), to: t(to), filter: f(pick).filter })
            }
            Action::DeleteTopic(pick) => Op::Shard(ShardOp::DeleteTopic { topic: t(pick), if_unused: false }),
            Action::CreateSubscription(pick, ms, kind) => {
                let (config, create_topic) = (settings(*ms, *kind), kind % 2 == 0);
                Op::Shard(ShardOp::CreateSubscription {
                    subscription: s(pick),
                    config,
                    create_topic,
                    annotations: annotations(*pick),
                })
            }
            Action::ConfigureSubscription(pick, kind, mask) => {
                let all = (0..).zip(settings(3_000, *kind).into_settings());
                let settings =
                    all.filter(|(bit, _)| mask >> bit & 1 == 1).map(|(_, setting)| setting).collect();
                Op::Shard(ShardOp::ConfigureSubscription {
                    subscription: s(pick),
                    settings,
                    mode: ConfigureMode::AllowDeletion,
                    annotations: annotation_changes(*kind),
                })
            }
            Action::DeleteSubscription(pick) => common::delete_subscription(s(pick).as_str()),
            Action::Lifetime(pick, action) => return self.lifetime_step(*pick, action),
            Action::Bind(a, b, c, start) => {
                let start = start.map_or(Start::Latest, Start::Offset);
                let (topic, subscription) = (t(a), s(b));
                Op::Shard(ShardOp::Bind {
                    topic,
                    subscription,
                    selectors: vec![f(c)],
                    start,
                    create_topic: c % 5 == 0,
                })
            }
            Action::Unbind(a, b, c) => {
                Op::Shard(ShardOp::Unbind { topic: t(a), subscription: s(b), selector: f(c) })
            }
            Action::Cancel(pick, offset) => Op::Shard(ShardOp::Cancel { topic: t(pick), offset: *offset }),
            Action::Redrive(pick, first, more) => common::redrive(s(pick), dead_letters(*first, *more)),
            Action::RedriveToOrigin(pick, first, more) => {
                common::redrive_to_origin(s(pick), dead_letters(*first, *more))
            }
            Action::Discard(pick, first, more) => common::discard(s(pick), dead_letters(*first, *more)),
            Action::DiscardQueued(pick, first, more) => {
                common::discard_queued(s(pick), dead_letters(*first, *more))
            }
            Action::Purge(pick) => Op::Shard(ShardOp::Purge { subscription: s(pick), before: None }),
            Action::PurgeBefore(pick, position) => {
                Op::Shard(ShardOp::Purge { subscription: s(pick), before: Some(*position) })
            }
            Action::Pause(pick) => {
                Op::Shard(ShardOp::SetPaused { subscription: s(pick), paused: true, user: None })
            }
            Action::Resume(pick) => {
                Op::Shard(ShardOp::SetPaused { subscription: s(pick), paused: false, user: None })
            }
            Action::Seek(pick, to) => {
                Op::Shard(ShardOp::Seek { subscription: s(pick), to: self.seek_target(*to) })
            }
            Action::Mark(pick, name) => Op::Shard(ShardOp::Mark { subscription: s(pick), mark: m(name) }),
            Action::DeleteMark(pick, name) => {
                Op::Shard(ShardOp::DeleteMark { subscription: s(pick), mark: m(name) })
            }
            Action::DeleteProducer(pick) => Op::Session(SessionOp::DeleteProducer {
                producer: common::producer(PRODUCERS[pick % PRODUCERS.len()]),
            }),
            Action::Close(revision) => Op::Shard(ShardOp::CloseShard { revision: *revision }),
            Action::Open(revision) => {
                Op::Shard(ShardOp::OpenShard { revision: *revision, place: ShardPlace::ONLY })
            }
        };
        let session = self.session(0)?;
        Some(self.driver.step(session, op))
    }

    fn lifetime_step(&mut self, pick: usize, action: &LifetimeAction) -> Option<Step> {
        let session = self.session(pick)?;
        let choices = Choices { subscriptions: &SUBSCRIPTIONS, config: &|variant| settings(3_000, variant) };
        let op = action.to_op(self.driver.state(), session, &choices);

        if let Op::Shard(ShardOp::Attach { consumer, identity, .. }) = op {
            self.identities.insert(consumer, identity);
        }
        Some(self.driver.step(session, op))
    }

    fn seek_target(&self, (kind, number): (u8, u64)) -> SeekTo {
        match kind {
            0 => SeekTo::Start(Start::Latest),
            1 => SeekTo::Start(Start::Offset(number)),
            2 => SeekTo::Start(Start::Time(Millis::new(self.driver.time.saturating_sub(number * 300)))),
            _ => SeekTo::Mark(mark(MARKS[usize::try_from(number).unwrap() % MARKS.len()])),
        }
    }

    /// Builds a commit's settlement for part of an existing lease. Returns `None` if the consumer has no identity or no
    /// lease.
    fn commit_settle_for(
        &self,
        (pick, which, skip, verdict): &(usize, usize, u64, Verdict),
    ) -> Option<CommitSettle> {
        let consumer = self.consumer(*pick)?;
        let token = self.identities.get(&consumer).copied().flatten()?.token;
        let leases = self.driver.state().leases_of(consumer);
        let lease = leases.get(which.checked_rem(leases.len())?)?;
        let (first, last) = (lease.position + skip % lease.count, lease.position + lease.count - 1);
        let settlements = vec![Settlement { first, last, attempt: lease.attempt, verdict: *verdict }];
        let owner = *self.consumer_subscriptions().get(&consumer)?;
        let name = self.driver.state().subscriptions().into_iter().find(|s| s.id == owner)?.name.clone();
        Some(CommitSettle { subscription: name, token, epoch: 0, settlements })
    }

    fn consumer_step(&mut self, action: &Action) -> Option<Step> {
        let (Action::Detach(pick, _)
        | Action::SetCredit(pick, _)
        | Action::SettleHeld(pick, ..)
        | Action::SettleAny(pick, ..)) = action
        else {
            return None;
        };
        let consumer = self.consumer(*pick)?;
        let settle = |settlement| Op::Shard(ShardOp::Settle { consumer, settlements: vec![settlement] });
        let op = match *action {
            Action::Detach(_, written) => Op::Shard(ShardOp::Detach { consumer, written }),
            Action::SetCredit(_, credit) => Op::Shard(ShardOp::SetCredit { consumer, credit }),
            Action::SettleAny(_, first, last, attempt, verdict) => {
                settle(Settlement { first, last, attempt, verdict })
            }
            Action::SettleHeld(_, lease, skip, verdict) => {
                let leases = self.driver.state().leases_of(consumer);
                let lease = leases.get(lease.checked_rem(leases.len())?)?;
                let (first, last) = (lease.position + skip % lease.count, lease.position + lease.count - 1);
                settle(Settlement { first, last, attempt: lease.attempt, verdict })
            }
            _ => return None,
        };
        Some(self.driver.step(consumer.session, op))
    }

    /// For each step, the positions that it would ack, given the leases before the entry.
    fn acks(&self, steps: &[Step]) -> Vec<Vec<(SubscriptionId, u64)>> {
        let owners = self.consumer_subscriptions();
        let of = |step: &Step| {
            let asked: Vec<(ConsumerId, &[Settlement])> = match &step.envelope.op {
                Op::Shard(ShardOp::Settle { consumer, settlements }) => vec![(*consumer, settlements)],
                Op::Shard(ShardOp::Commit(commit)) => {
                    let holder = |s: &CommitSettle| {
                        let of = self.driver.state().subscription(&s.subscription)?.id;
                        let token =
                            |c| self.identities.get(c).copied().flatten().map(|identity| identity.token);
                        let same = |(c, id): &(_, &_)| **id == of && token(*c) == Some(s.token);
                        owners.iter().find(same).map(|(c, _)| *c)
                    };
                    commit.settles.iter().filter_map(|s| Some((holder(s)?, &s.settlements[..]))).collect()
                }
                _ => return Vec::new(),
            };
            asked
                .into_iter()
                .flat_map(|(consumer, settlements)| self.acked_positions(&owners, consumer, settlements))
                .collect()
        };
        steps.iter().map(of).collect()
    }

    /// The positions held by a consumer that the settlements would ack.
    fn acked_positions(
        &self,
        owners: &BTreeMap<ConsumerId, SubscriptionId>,
        consumer: ConsumerId,
        settlements: &[Settlement],
    ) -> Vec<(SubscriptionId, u64)> {
        let Some(subscription) = owners.get(&consumer) else { return Vec::new() };
        let leases = self.driver.state().leases_of(consumer);
        let acks = settlements.iter().filter(|s| s.verdict == Verdict::Ack);
        let hit = |s: &Settlement| {
            let (first, last, attempt) = (s.first, s.last, s.attempt);
            leases
                .iter()
                .filter(move |l| l.attempt == attempt)
                .flat_map(|l| l.position..l.position + l.count)
                .filter(move |p| (first..=last).contains(p))
                .map(|p| (*subscription, p))
                .collect::<Vec<_>>()
        };
        acks.flat_map(hit).collect()
    }

    fn check_deliveries(
        &mut self,
        steps: &[Step],
        applied: &Applied,
        acked: Vec<Vec<(SubscriptionId, u64)>>,
        before: &BTreeMap<ConsumerId, SubscriptionId>,
    ) {
        // Record acks only from entries with one operation, where no other operation can end the lease first. Skip
        // retries, whose replies are old.
        if let ([step], [acked], [Ok(answer)]) = (steps, &acked[..], &applied.replies[..])
            && self.sent.iter().all(|sent| sent.envelope != step.envelope)
            && match answer {
                Answer::Settled { results } => {
                    results.iter().map(|r| r.settled).sum::<u64>() == acked.len() as u64
                }
                Answer::Committed { .. } => true,
                _ => false,
            }
        {
            self.acked.extend(acked);
        }
        // If a consumer number was reused in this entry, its deliveries belong to the new consumer.
        let mut owners = before.clone();
        owners.extend(self.consumer_subscriptions());
        for effect in &applied.effects {
            let Effect::Deliver(deliver) = effect else { continue };
            let Some(subscription) = owners.get(&deliver.consumer) else { continue };
            for run in &deliver.runs {
                for position in run.position..run.position + run.count {
                    assert!(
                        !self.acked.contains(&(*subscription, position)),
                        "an acked message was redelivered"
                    );
                }
            }
        }
        self.check_leases();
    }

    /// Checks that no message is leased twice, that each consumer's count of outstanding messages is right, and that
    /// every leased message has a block.
    fn check_leases(&self) {
        let state = self.driver.state();
        let mut seen: BTreeSet<(SubscriptionId, u64)> = BTreeSet::new();
        for node in (1..4).map(NodeId::new) {
            for view in state.consumers_on_node(node) {
                let leases = state.leases_of(view.consumer);
                assert_eq!(leases.iter().map(|l| l.count).sum::<u64>(), view.outstanding);
                for lease in leases {
                    for position in lease.position..lease.position + lease.count {
                        assert!(seen.insert((view.subscription, position)), "leased twice");
                    }
                    let retained: u64 = state
                        .locate(lease.topic, lease.offset, lease.count)
                        .iter()
                        .map(|s| u64::from(s.count))
                        .sum();
                    assert_eq!(retained, lease.count, "a leased message has no block");
                }
            }
        }
    }
}
