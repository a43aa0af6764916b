//! A plain model of MQTT sessions, wills and retained messages. Times are in seconds.

use super::fixture::{FAR_BEHIND, FOREVER, filter, path};
use quorate_machine::RetainedChange;
use quorate_types::mqtt::{Qos, RetainHandling};
use std::collections::BTreeMap;

/// How many unacknowledged messages a connection holds.
pub(super) const CREDIT: u32 = 2;

/// How many messages may wait in a session that has a limit.
pub(super) const WAITING_MAX: u64 = 2;

/// The absence after which a session is forgotten.
pub(super) const ABSENCE_MAX: u64 = 1;

#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) number: u64,
    pub(super) name: &'static str,
    pub(super) qos: Qos,
    pub(super) retained: RetainedChange,
    pub(super) ttl: Option<u64>,
}

/// A message in a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) number: u64,
    pub(super) granted: Qos,
    /// For the copy of a retained message, the filter and the number of the connection that have asked for it.
    pub(super) copied_for: Option<(&'static str, u32)>,
    expires_at: Option<u64>,
    is_sent: bool,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) filters: BTreeMap<&'static str, Qos>,
    pub(super) deliveries: Vec<Delivery>,
    /// Number of further messages, from floods. With any, the session is far behind.
    pub(super) flooded: u64,
    /// The packet identifiers of the client's messages with QoS 2.
    pub(super) published: BTreeMap<u16, &'static str>,
    /// The positions that wait for `PUBCOMP`.
    pub(super) incomplete: Vec<u64>,
    /// With its delay.
    pub(super) will: Option<(Message, u64)>,
    pub(super) absent_since: Option<u64>,
    /// Set if the session has a limit.
    pub(super) when_full: Option<&'static str>,
    expiry: u32,
    connections: u32,
}

impl Session {
    /// The QoS of the subscription for which the session wants a message.
    fn granted(&self, message: Message) -> Option<Qos> {
        let matching = self.filters.iter().filter(|(text, _)| matches(text, message.name));
        let granted = matching.map(|(_, granted)| *granted).max()?;

        (self.absent_since.is_none() || granted.min(message.qos) > Qos::AtMostOnce).then_some(granted)
    }

    fn credit(&self) -> usize {
        if self.absent_since.is_none() { CREDIT as usize } else { 0 }
    }

    /// The limit counts neither sent messages nor retained ones.
    fn counted(&self) -> u64 {
        self.deliveries
            .iter()
            .skip(self.credit())
            .filter(|delivery| delivery.copied_for.is_none() && !delivery.is_sent)
            .count() as u64
    }

    fn refuses(&self, now: u64) -> bool {
        let is_forgotten = self.absent_since.is_some_and(|since| now >= since + ABSENCE_MAX);

        (is_forgotten && self.flooded > 0)
            || (self.when_full == Some("reject-publish") && self.counted() >= WAITING_MAX)
    }

    fn evict(&mut self) {
        while self.when_full == Some("drop-head")
            && self.counted() > WAITING_MAX
            && let Some(oldest) = self.deliveries.iter().position(|delivery| !delivery.is_sent)
        {
            self.deliveries.remove(oldest);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) now: u64,
    pub(super) sessions: BTreeMap<&'static str, Session>,
    /// Oldest first, each with the time at which it expires.
    pub(super) retained: Vec<(Message, Option<u64>)>,
    pub(super) due_wills: BTreeMap<u64, Message>,
}

impl Model {
    /// Returns whether the session is resumed.
    pub(super) fn connect(
        &mut self,
        client: &'static str,
        clean_start: bool,
        expiry: u32,
        will: Option<(Message, u64)>,
    ) -> bool {
        self.disconnect(client);
        if clean_start {
            self.end_session(client);
        }

        let is_resumed = self.sessions.contains_key(client);
        let session = self.sessions.entry(client).or_default();
        (session.absent_since, session.expiry, session.will) = (None, expiry, will);
        session.connections += 1;
        is_resumed
    }

    pub(super) fn disconnect(&mut self, client: &str) {
        if let Some(session) = self.sessions.get_mut(client) {
            session.absent_since.get_or_insert(self.now);
        }
        self.apply_time();
    }

    pub(super) fn end_session(&mut self, client: &str) {
        let will = self.sessions.remove(client).and_then(|session| session.will);

        self.due_wills.extend(will.map(|(will, _)| (will.number, will)));
    }

    pub(super) fn subscribe(
        &mut self,
        client: &str,
        text: &'static str,
        granted: Qos,
        handling: RetainHandling,
    ) {
        let session = self.sessions.get_mut(client).unwrap();
        let is_new = session.filters.insert(text, granted).is_none();
        if handling == RetainHandling::Never || (handling == RetainHandling::IfNew && !is_new) {
            return;
        }

        for &(Message { number, name, .. }, expires_at) in &self.retained {
            let is_waiting = session.deliveries.iter().any(|copy| {
                (copy.number, copy.granted) == (number, granted)
                    && copy.copied_for.is_some_and(|(filter, connection)| {
                        filter == text && (!copy.is_sent || connection < session.connections)
                    })
            });
            if matches(text, name) && !is_waiting {
                session.deliveries.push(Delivery {
                    number,
                    granted,
                    copied_for: Some((text, session.connections)),
                    expires_at,
                    is_sent: false,
                });
            }
        }
    }

    pub(super) fn publish(&mut self, message: Message) {
        let Message { number, name, retained, ttl, .. } = message;
        let expires_at = ttl.map(|ttl| self.now + ttl);

        for session in self.sessions.values_mut() {
            if let Some(granted) = session.granted(message).filter(|_| !session.refuses(self.now)) {
                session.deliveries.push(Delivery {
                    number,
                    granted,
                    copied_for: None,
                    expires_at,
                    is_sent: false,
                });
            }
        }

        if retained != RetainedChange::None {
            self.delete_retained(name);
        }
        if retained == RetainedChange::Replace {
            self.retained.push((message, expires_at));
        }
    }

    /// Publishes many messages with QoS 1. No session may be connected or have a limit.
    pub(super) fn flood(&mut self, name: &'static str) {
        let message =
            Message { number: 0, name, qos: Qos::AtLeastOnce, retained: RetainedChange::None, ttl: None };

        for session in self.sessions.values_mut() {
            if session.granted(message).is_some() && !session.refuses(self.now) {
                session.flooded += u64::from(FAR_BEHIND);
            }
        }
    }

    pub(super) fn delete_retained(&mut self, text: &str) {
        self.retained.retain(|(message, _)| !matches(text, message.name));
    }

    pub(super) fn purge(&mut self, client: &str) {
        if let Some(session) = self.sessions.get_mut(client) {
            session.deliveries.retain(|delivery| delivery.is_sent);
            session.flooded = 0;
        }
    }

    /// All connections are lost, no will is delayed, each expiry starts again, and no message counts as a repetition.
    pub(super) fn restore(&mut self) {
        for session in self.sessions.values_mut() {
            session.absent_since = Some(self.now);
            session.published.clear();
            self.due_wills.extend(session.will.take().map(|(will, _)| (will.number, will)));
        }
    }

    /// Does all work that needs no request.
    pub(super) fn settle(&mut self) {
        self.apply_time();
        self.sessions.values_mut().for_each(Session::evict);
    }

    /// Removes what has expired, and sends what the credit allows.
    fn apply_time(&mut self) {
        let now = self.now;
        let is_alive = |expires_at: Option<u64>| expires_at.is_none_or(|at| at > now);
        self.retained.retain(|(_, expires_at)| is_alive(*expires_at));

        self.sessions.retain(|_, session| {
            session.deliveries.retain(|delivery| delivery.is_sent || is_alive(delivery.expires_at));

            let Some(since) = session.absent_since else {
                session
                    .deliveries
                    .iter_mut()
                    .take(CREDIT as usize)
                    .for_each(|delivery| delivery.is_sent = true);
                return true;
            };

            let continues = session.expiry == FOREVER || now < since + u64::from(session.expiry);
            let will = session.will.take_if(|(_, delay)| !continues || now >= since + *delay);
            self.due_wills.extend(will.map(|(will, _)| (will.number, will)));
            continues
        });
    }
}

fn matches(text: &str, name: &str) -> bool {
    filter(text).matches(&path(name))
}
