//! Producers in the model. A producer has a name, and keeps the replies to all requests that were sent under it.

use crate::model::case::PRODUCERS;
use crate::model::vhost::{Model, static_name};
use quorate_machine::{Answer, Commit, Op, ProducerInstance, Reply, VhostOp};
use quorate_types::{ProducerName, Reason, SessionId};
use std::collections::BTreeMap;
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;

/// The state of one producer.
#[derive(Clone, Debug)]
pub(crate) struct Producer {
    /// All of the producer's sessions, oldest first, each with the instance that opened it.
    pub(crate) sessions: Vec<(SessionId, Option<ProducerInstance>)>,
    pub(crate) timeout: u64,
    pub(crate) last_active: u64,
}

impl Producer {
    pub(crate) fn session(&self) -> SessionId {
        self.sessions.last().unwrap().0
    }
}

/// The existing producers, and the closed sessions of producers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    pub(crate) by_name: BTreeMap<&'static str, Producer>,
    expired_sessions: Vec<SessionId>,
    /// Sessions that a newer session has replaced.
    fenced: Vec<SessionId>,
}

impl Producers {
    /// The reason with which a request in a session that is not open is refused.
    pub(crate) fn reason(&self, session: SessionId) -> Reason {
        if self.fenced.contains(&session) {
            Reason::ProducerFenced
        } else if self.expired_sessions.contains(&session) {
            Reason::ProducerExpired
        } else {
            Reason::SessionNotFound
        }
    }

    /// Records activity in a session, which postpones the expiry of its producer.
    pub(crate) fn touch(&mut self, session: SessionId, now: u64) {
        self.by_name.values_mut().filter(|p| p.session() == session).for_each(|p| p.last_active = now);
    }
}

impl Model {
    /// Opens a producer. The id of a new session is taken from `actual`, the state machine's reply.
    pub(crate) fn open_producer(
        &mut self,
        name: &'static str,
        instance: Option<ProducerInstance>,
        ms: u64,
        actual: &Reply,
    ) -> Result<Answer, Reason> {
        let (now, timeout) = (self.now, ms.clamp(MINUTE_MS, 365 * 24 * 60 * MINUTE_MS));
        let session = match actual {
            Ok(Answer::ProducerOpened { session, .. }) => *session,
            _ => SessionId::NONE,
        };
        let sessions = Vec::new();
        let producer =
            self.producers.by_name.entry(name).or_insert(Producer { sessions, timeout, last_active: now });
        let mut newest = producer.sessions.iter().rev().map(|(_, by)| instance.is_some() && *by == instance);
        let (same, former) = (newest.next() == Some(true), newest.any(|by| by));
        if former && !same {
            return Err(Reason::ProducerFenced);
        }
        if !same {
            let answers = producer.sessions.last().and_then(|(former, _)| self.replies.remove(former));
            self.producers.fenced.extend(producer.sessions.last().map(|(former, _)| *former));
            let none = self.replies.insert(session, answers.unwrap_or_default());
            assert!(none.is_none() && session != SessionId::NONE, "session {session} is not new");
            producer.sessions.push((session, instance));
            producer.timeout = timeout;
        }
        producer.last_active = now;
        let (session, epoch) = (producer.session(), producer.sessions.len() as u64);
        Ok(Answer::ProducerOpened { session, epoch, last_sequence: self.replies[&session].len() as u64 })
    }

    /// A producer's publish to several topics is applied as a commit.
    pub(crate) fn atomic_for_producer(&self, session: SessionId, op: &Op) -> Op {
        let is_producer = self.producers.by_name.values().any(|producer| producer.session() == session);
        match op {
            Op::Vhost(VhostOp::Publish(publishes)) if is_producer && publishes.count() > 1 => {
                let commit = Commit { settles: Vec::new(), publishes: publishes.clone(), must_store: false };
                VhostOp::Commit(Box::new(commit)).into()
            }
            _ => op.clone(),
        }
    }

    pub(crate) fn delete_producer(&mut self, name: &ProducerName) -> Result<Answer, Reason> {
        let name = static_name(&PRODUCERS, name.as_str());
        let producer = self.producers.by_name.remove(name).ok_or(Reason::ProducerNotFound)?;
        self.replies.remove(&producer.session());
        self.producers.expired_sessions.push(producer.session());
        Ok(Answer::Done)
    }

    pub(crate) fn expire_producers(&mut self) {
        // A producer that is more than 5 s overdue has missed an outage.
        for producer in self.producers.by_name.values_mut() {
            if producer.last_active + producer.timeout + 5_000 < self.now {
                producer.last_active = self.now;
            }
        }

        let is_expired = |p: &Producer| p.last_active + p.timeout <= self.now;
        let names: Vec<&str> =
            self.producers.by_name.iter().filter(|(_, p)| is_expired(p)).map(|(n, _)| *n).collect();
        for name in names {
            self.delete_producer(&ProducerName::parse(name).unwrap()).unwrap();
        }
    }

    /// The name, session, epoch, last sequence number, time of last activity and timeout of each producer.
    pub(crate) fn producer_summaries(&self) -> Vec<(String, SessionId, u64, u64, u64, Duration)> {
        let view = |(name, p): (&&str, &Producer)| {
            let (epoch, last) = (p.sessions.len() as u64, self.replies[&p.session()].len() as u64);
            ((*name).to_owned(), p.session(), epoch, last, p.last_active, Duration::from_millis(p.timeout))
        };
        self.producers.by_name.iter().map(view).collect()
    }
}
