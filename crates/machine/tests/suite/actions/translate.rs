//! Turns actions into operations based on the current state, as a node or the leader would.

use super::{
    Action, ConsumerChoice, LeaseChoice, Name, NewConsumer, OwnerChoice, Publication, RewriteKind,
    ScannedMessage, SeekChoice, Sender,
};
use crate::common::{self, Driver, Step, queue_name};
use bytes::Bytes;
use quorate_machine::{
    Answer, CommitSettle, ConsumerIdentity, ConsumerMode, ConsumerView, Declare, DeleteConditions, Envelope,
    KeyHash, NodeFailure, Op, Origin, Publish, Reply, SessionOp, SessionOwner, Settlement, Start, VhostOp,
};
use quorate_topology::Owner;
use quorate_types::{BootId, ConsumerId, Millis, NodeId, SessionId};
use std::collections::BTreeMap;
use std::time::Duration;

/// An identity that no consumer has.
const UNKNOWN_IDENTITY: ConsumerIdentity =
    ConsumerIdentity { token: [9; ConsumerIdentity::TOKEN_BYTES], epoch: 0 };

/// Builds the step for each action. It remembers the things that nodes, clients and the leader would remember.
#[derive(Default)]
pub(crate) struct Translator {
    /// The number of starts of each node.
    boots: BTreeMap<u64, u64>,
    /// All steps that were recorded.
    sent: Vec<Step>,
    /// The identity with which each consumer last attached.
    identities: BTreeMap<ConsumerId, Option<ConsumerIdentity>>,
    /// All sessions that producers ever had, newest first.
    producer_sessions: Vec<SessionId>,
    last_scan: Option<Step>,
    last_dead_letters: Option<Step>,
    prepared_compaction: Option<Step>,
    prepared_move: Option<Step>,
}

impl Translator {
    /// Returns `None` if the action proposes no operation, or needs a session, consumer or lease that does not exist.
    pub(crate) fn translate(&mut self, driver: &mut Driver, action: &Action) -> Option<Step> {
        match *action {
            Action::AdvanceTime { ms } => {
                driver.time += ms;
                Some(unnumbered(Op::Tick))
            }
            Action::StartNode { node_id } => Some(self.start_node(node_id)),
            Action::ExpireNode { node } => {
                Some(unnumbered(SessionOp::ExpireNode { session: node_session(driver, node)? }))
            }
            Action::SetNodeFailure { node, missed_entries, has_exited } => {
                let applied = driver.machine.applied()?.index;
                let failure = missed_entries
                    .map(|missed| NodeFailure { last_index: applied.saturating_sub(missed), has_exited });
                Some(unnumbered(SessionOp::SetNodeFailure { session: node_session(driver, node)?, failure }))
            }
            Action::OpenClient { timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                Some(unnumbered(SessionOp::OpenSession {
                    owner: SessionOwner::Address(KeyHash::NONE),
                    timeout,
                }))
            }
            Action::CloseClient { session_id } => {
                Some(unnumbered(SessionOp::CloseSession { session: SessionId::new(session_id) }))
            }
            Action::OpenProducer { producer, instance, timeout_ms } => {
                Some(unnumbered(common::open_producer(producer, instance, timeout_ms)))
            }
            Action::Retry { operation } => choose(&self.sent, operation).cloned(),

            Action::Publish { sender, ref publications } => {
                let session = self.sender_session(driver, sender)?;
                let (op, fragment) = common::publish_each(publishes(driver, publications));
                Some(Step { fragment, ..driver.step(session, op) })
            }
            Action::Commit { sender, ref leases, ref publications, must_store } => {
                let session = self.sender_session(driver, sender)?;
                let settles = leases.iter().filter_map(|lease| self.commit_settle(driver, lease)).collect();

                let (mut op, fragment) = common::commit(settles, publishes(driver, publications));
                if let Op::Vhost(VhostOp::Commit(commit)) = &mut op {
                    commit.must_store = must_store;
                }
                Some(Step { fragment, ..driver.step(session, op) })
            }

            Action::Scan { count, ref messages } => {
                self.last_scan = Some(scan(driver, count, messages)?);
                self.last_scan.clone()
            }
            Action::Rewrite { kind } => rewrite(driver, kind),
            Action::PrepareRewrite { kind: kind @ RewriteKind::Move { .. } } => {
                self.prepared_move = rewrite(driver, kind);
                None
            }
            Action::PrepareRewrite { kind } => {
                self.prepared_compaction = rewrite(driver, kind);
                None
            }
            Action::StaleScan => self.last_scan.clone(),
            Action::MoveDeadLetters { count, ref messages } => {
                self.last_dead_letters = Some(move_dead_letters(driver, count, messages)?);
                self.last_dead_letters.clone()
            }
            Action::StaleDeadLetters => self.last_dead_letters.clone(),
            Action::StaleCompaction => self.prepared_compaction.clone(),
            Action::StaleMove => self.prepared_move.clone(),

            _ => node_request(driver, action),
        }
    }

    /// Remembers an applied step and its reply, so that later actions can refer to them.
    pub(crate) fn record(&mut self, step: Step, reply: &Reply) {
        match (&step.envelope.op, reply) {
            (Op::Vhost(VhostOp::Attach { consumer, identity, .. }), Ok(_)) => {
                self.identities.insert(*consumer, *identity);
            }
            (_, Ok(Answer::ProducerOpened { session, .. })) => self.producer_sessions.insert(0, *session),
            _ => {}
        }

        self.sent.push(step);
    }

    pub(crate) fn sent(&self) -> &[Step] {
        &self.sent
    }

    /// The identity with which the consumer last attached.
    pub(crate) fn identity(&self, consumer: ConsumerId) -> Option<ConsumerIdentity> {
        self.identities.get(&consumer).copied().flatten()
    }

    fn start_node(&mut self, node_id: u64) -> Step {
        let boot = self.boots.entry(node_id).or_default();
        *boot += 1;

        unnumbered(SessionOp::OpenNodeSession { node: NodeId::new(node_id), boot: BootId::new(*boot) })
    }

    fn sender_session(&self, driver: &Driver, sender: Sender) -> Option<SessionId> {
        match sender {
            Sender::Node(node) => node_session(driver, node),
            Sender::Producer(index) => {
                choose(&self.producer_sessions, index).copied().or_else(|| node_session(driver, 0))
            }
        }
    }

    /// A consumer without an identity gets an unknown token, so its commit is refused.
    fn commit_settle(&self, driver: &Driver, lease: &LeaseChoice) -> Option<CommitSettle> {
        let (holder, settlement) = settle_lease(driver, lease)?;
        let identity = self.identity(holder.consumer).unwrap_or(UNKNOWN_IDENTITY);

        Some(CommitSettle {
            queue: holder.queue_name,
            token: identity.token,
            epoch: identity.epoch,
            settlements: vec![settlement],
        })
    }
}

/// Translates a request that a node sends in its session.
fn node_request(driver: &mut Driver, action: &Action) -> Option<Step> {
    let mut session = node_session(driver, sending_node(action))?;

    let op = if let Some(op) = topic_op(action).or_else(|| queue_op(action, session)) {
        op
    } else if let Some(op) = backlog_op(action, driver.time) {
        op
    } else {
        let (consumer, op) = consumer_op(driver, action, session)?;
        session = consumer.session;
        op.into()
    };

    Some(driver.step(session, op))
}

/// The first node sends the requests for which the sender makes no difference.
fn sending_node(action: &Action) -> usize {
    match *action {
        Action::CreateQueue { node, .. }
        | Action::DeleteQueue { node, .. }
        | Action::Attach { node, .. }
        | Action::MakePassive { node, .. }
        | Action::Pull { node, .. } => node,
        _ => 0,
    }
}

/// Translates the actions on topics, producers and the whole virtual host. Returns `None` for other actions.
fn topic_op(action: &Action) -> Option<Op> {
    let op = match *action {
        Action::CreateTopic { topic, ref config, ref annotations } => {
            common::declare_topic(topic, config, annotations).into()
        }
        Action::ConfigureTopic { topic, ref config } => {
            return Some(common::configure_topic(common::topic(topic), config.clone()));
        }
        Action::DeleteTopic { topic, if_unused } => {
            VhostOp::DeleteTopic { topic: common::topic(topic), if_unused }
        }
        Action::BindTopic { from, to, ref filters } => VhostOp::BindTopic {
            from: common::topic(from),
            to: common::topic(to),
            selectors: filters.iter().copied().map(common::selector).collect(),
        },
        Action::UnbindTopic { from, to, filter } => VhostOp::UnbindTopic {
            from: common::topic(from),
            to: common::topic(to),
            selector: common::selector(filter),
        },
        Action::DeleteProducer { producer } => {
            return Some(
                SessionOp::DeleteProducer { producer: common::producer(producer), user: None }.into(),
            );
        }
        Action::CloseForRestore { revision } => VhostOp::CloseForRestore { revision, dry_run: false },
        Action::Close { revision } => VhostOp::Close { revision },
        Action::Open { revision } => VhostOp::Open { revision },
        _ => return None,
    };

    Some(op.into())
}

/// Translates the actions on queues and their bindings. Returns `None` for other actions.
fn queue_op(action: &Action, session: SessionId) -> Option<Op> {
    let op = match *action {
        Action::CreateQueue { queue, ref config, owner, create_topic, ref annotations, .. } => {
            let mut config = config.clone();
            config.lifetime.owner = resolve_owner(owner, session);

            Declare { create_topics: create_topic, ..common::declare_queue(queue, &config, annotations) }
                .into()
        }
        Action::ConfigureQueue { queue, ref changes } => common::configure_queue(queue, changes.clone()),
        Action::DeleteQueue { queue, if_unused, if_empty, owner, .. } => {
            let conditions = DeleteConditions { if_unused, if_empty, owner: resolve_owner(owner, session) };
            VhostOp::DeleteQueue { queue: queue_name(queue), conditions }
        }
        Action::RenewQueue { queue } => VhostOp::RenewQueue { queue: queue_name(queue), is_poll: false },
        Action::Bind { topic, queue, filter, start_offset, create_topic } => VhostOp::Bind {
            topic: common::topic(topic),
            queue: queue_name(queue),
            selectors: vec![common::selector(filter)],
            start: start_offset.map_or(Start::Latest, Start::Offset),
            create_topic,
        },
        Action::Unbind { topic, queue, filter } => VhostOp::Unbind {
            topic: common::topic(topic),
            queue: queue_name(queue),
            selector: common::selector(filter),
        },
        Action::SetPaused { queue, paused } => {
            VhostOp::SetPaused { queue: queue_name(queue), paused, user: None }
        }
        _ => return None,
    };

    Some(op.into())
}

/// Translates the actions on the messages of a queue. Returns `None` for other actions.
fn backlog_op(action: &Action, now_ms: u64) -> Option<Op> {
    let op = match *action {
        Action::Purge { queue, before } => VhostOp::Purge { queue: queue_name(queue), before }.into(),
        Action::Redrive { queue, ref ranges } => common::redrive(queue_name(queue), ranges.clone()),
        Action::RedriveToOrigin { queue, ref ranges } => {
            common::redrive_to_origin(queue_name(queue), ranges.clone())
        }
        Action::Discard { queue, ref ranges } => common::discard(queue_name(queue), ranges.clone()),
        Action::DiscardQueued { queue, ref ranges } => {
            common::discard_queued(queue_name(queue), ranges.clone())
        }
        Action::Cancel { topic, offset } => VhostOp::Cancel { topic: common::topic(topic), offset }.into(),
        Action::Seek { queue, to } => {
            VhostOp::Seek { queue: queue_name(queue), to: seek_target(to, now_ms) }.into()
        }
        _ => return None,
    };

    Some(op)
}

/// Translates the action of a consumer. Returns `None` if the chosen consumer or lease does not exist.
fn consumer_op(driver: &Driver, action: &Action, session: SessionId) -> Option<(ConsumerId, VhostOp)> {
    match *action {
        Action::Attach { queue, consumer: ref new, .. } => {
            let consumer = ConsumerId { session, number: new.number };
            Some((consumer, attach(consumer, queue, new)))
        }
        Action::MakePassive { consumer, .. } => {
            let consumer = consumer_in_mode(driver, session, consumer, ConsumerMode::Normal);
            Some((consumer, VhostOp::MakePassive { consumer }))
        }
        Action::Pull { consumer, .. } => {
            let consumer = consumer_in_mode(driver, session, consumer, ConsumerMode::Passive);
            Some((consumer, VhostOp::Pull { consumer }))
        }
        Action::SetCredit { consumer, credit } => {
            let consumer = resolve_consumer(driver, session, consumer)?;
            Some((consumer, VhostOp::SetCredit { consumer, credit }))
        }
        Action::ReportSent { consumer, sent } => {
            let consumer = resolve_consumer(driver, session, consumer)?;
            Some((consumer, VhostOp::ReportSent { consumer, sent }))
        }
        Action::ResizeWindow { consumer, takes_bursts } => {
            let consumer = resolve_consumer(driver, session, consumer)?;
            let size = quorate_machine::WindowSize { messages: u32::MAX, takes_bursts };
            Some((consumer, VhostOp::ResizeWindow { consumer, sent: 0, size }))
        }
        Action::Detach { consumer, written } => {
            let consumer = resolve_consumer(driver, session, consumer)?;
            Some((consumer, VhostOp::Detach { consumer, written, is_lost: false }))
        }
        Action::Settle { consumer, ref settlements } => {
            let consumer = resolve_consumer(driver, session, consumer)?;
            Some((consumer, VhostOp::Settle { consumer, settlements: settlements.clone() }))
        }
        Action::SettleHeld { ref lease } => {
            let (ConsumerView { consumer, .. }, settlement) = settle_lease(driver, lease)?;
            Some((consumer, VhostOp::Settle { consumer, settlements: vec![settlement] }))
        }
        _ => panic!("no translation for {action:?}"),
    }
}

fn attach(consumer: ConsumerId, queue: Name, new: &NewConsumer) -> VhostOp {
    VhostOp::Attach {
        consumer,
        queue: queue_name(queue),
        credit: new.credit,
        priority: new.priority,
        identity: common::identity(new.identity, new.epoch),
        mode: new.mode,
        held: new.held.clone(),
    }
}

/// Builds each publish with its fragment.
fn publishes(driver: &Driver, publications: &[Publication]) -> impl Iterator<Item = (Publish, Bytes)> {
    publications.iter().map(|publication| {
        let runs: Vec<_> =
            publication.runs.iter().map(|run| (run.routing_key, run.count, run.options.into())).collect();
        let (publish, fragment) = common::publish_with_bodies(publication.topic, &runs, driver.bodies);

        (Publish { mandatory: publication.mandatory, ..publish }, fragment)
    })
}

fn scan(driver: &Driver, count: u64, messages: &[ScannedMessage]) -> Option<Step> {
    let scan = driver.state().scans(None, 1).pop()?;
    let op = common::route_by_message(&scan, count, |offset| {
        let message = choose(messages, usize::try_from(offset).unwrap()).unwrap();
        (message.routing_key, message.has_header.then_some(("k", "v")), message.options.into())
    });

    Some(unnumbered(op))
}

fn move_dead_letters(driver: &Driver, count: u64, messages: &[ScannedMessage]) -> Option<Step> {
    let op = common::move_dead_letters(driver.state(), count, |_, offset| {
        let message = choose(messages, usize::try_from(offset).unwrap()).unwrap();
        (message.routing_key.to_owned(), message.options.into())
    });

    op.map(unnumbered)
}

fn rewrite(driver: &Driver, kind: RewriteKind) -> Option<Step> {
    match kind {
        RewriteKind::Compaction => common::compaction_proposal(driver),
        RewriteKind::SparseCompaction => common::sparse_compaction_proposal(driver),
        RewriteKind::Move { blocks_max } => common::move_proposal(driver, blocks_max),
    }
}

/// Returns the chosen consumer and a settlement for one of its leases, if it has any.
fn settle_lease(driver: &Driver, choice: &LeaseChoice) -> Option<(ConsumerView, Settlement)> {
    let holder = choose(&driver.consumers(), choice.consumer)?.clone();
    let leases = driver.state().leases_of(holder.consumer);
    let lease = choose(&leases, choice.lease)?;

    let settlement = Settlement {
        first: lease.position + choice.skip % lease.count,
        last: lease.position + lease.count - 1 + choice.beyond,
        attempt: lease.attempt + u32::from(!choice.correct_attempt),
        verdict: choice.verdict,
        failure: choice.failure.parse().ok(),
    };
    Some((holder, settlement))
}

fn resolve_consumer(driver: &Driver, session: SessionId, choice: ConsumerChoice) -> Option<ConsumerId> {
    match choice {
        ConsumerChoice::Attached(index) => choose(&driver.consumers(), index).map(|view| view.consumer),
        ConsumerChoice::Number(number) => Some(ConsumerId { session, number }),
    }
}

/// A consumer of the session that has this mode. Falls back to an arbitrary consumer number.
fn consumer_in_mode(driver: &Driver, session: SessionId, index: usize, mode: ConsumerMode) -> ConsumerId {
    let mut matching = driver.consumers();
    matching.retain(|view| view.consumer.session == session && view.mode == mode);

    match choose(&matching, index) {
        Some(view) => view.consumer,
        None => ConsumerId { session, number: index as u64 % 3 },
    }
}

fn resolve_owner(owner: OwnerChoice, session: SessionId) -> Option<Owner> {
    match owner {
        OwnerChoice::None => None,
        OwnerChoice::Connection(connection) => Some(Owner { session, connection }),
        OwnerChoice::Unknown => Some(Owner { session: SessionId::new(1_000_000), connection: 0 }),
    }
}

fn seek_target(choice: SeekChoice, now_ms: u64) -> Start {
    match choice {
        SeekChoice::Latest => Start::Latest,
        SeekChoice::Offset(offset) => Start::Offset(offset),
        SeekChoice::MillisAgo(ms) => Start::Time(Millis::new(now_ms.saturating_sub(ms))),
    }
}

fn node_session(driver: &Driver, index: usize) -> Option<SessionId> {
    choose(&driver.machine.node_sessions(), index).map(|node| node.session)
}

/// The candidate at `index` modulo their number, or `None` if there are no candidates.
fn choose<T>(candidates: &[T], index: usize) -> Option<&T> {
    candidates.get(index.checked_rem(candidates.len())?)
}

/// A step that is not sent in a session.
fn unnumbered(op: impl Into<Op>) -> Step {
    Step { envelope: Envelope { origin: Origin::Unnumbered, op: op.into() }, fragment: Bytes::new() }
}
