//! Opens and deletes producers: named sessions that a client can resume after a restart.
//!
//! Operations in a *fenced* session are refused. An *instance* identifies the client that opens the producer,
//! so that a retry of its request does not fence its own session.

use crate::context::Context;
use crate::machine::Machine;
use crate::op::ProducerInstance;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Limit, OpError, refuse_if};
use crate::sessions::SessionKind;
use crate::sessions::owner::SessionOwner;
use crate::sessions::producers::Producer;
use quorate_types::{ProducerName, simulation};
use std::time::Duration;

/// The shortest idle timeout. With less, a producer could expire while its process restarts.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// The longest idle timeout. An abandoned producer occupies memory for its reply cache until it expires.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

impl Machine {
    /// Creates a producer (a named session), or reopens one and fences its previous session. A retry by the instance
    /// that holds the current session receives that session again.
    ///
    /// The timeout is clamped to the allowed range.
    pub(crate) fn open_producer(
        &mut self,
        name: &ProducerName,
        owner: SessionOwner,
        instance: Option<ProducerInstance>,
        timeout: Duration,
        ctx: &mut Context,
    ) -> Reply {
        self.check_has_producers(ctx)?;
        let timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let session = match self.sessions.producer(name) {
            None => {
                self.check_producer_limits(name, owner, ctx)?;
                let (name, first_session) = (name.clone(), self.sessions.next_id());
                let producer =
                    Producer { name, timeout, epoch: 1, instance, first_session, previous: None, owner };
                self.sessions.open(SessionKind::Producer(Box::new(producer)), ctx.now, &mut ctx.dirty)
            }
            Some((_, producer)) if !producer.owner.admits(owner) => {
                return Err(OpError::ProducerOfAnotherUser(name.clone()));
            }
            Some((session, producer)) if instance.is_some() && producer.instance == instance => {
                simulation::reached("producer reopened by the same instance");
                self.sessions.renew(session, ctx.now, &mut ctx.dirty);
                session
            }
            Some((session, producer)) => {
                let (producers, epoch) = (&self.sessions.producers, producer.epoch);
                let was_fenced = instance.is_some_and(|instance| producers.was_fenced(producer, instance));
                refuse_if!(was_fenced, OpError::ProducerInstanceFenced { producer: name.clone(), epoch });
                simulation::reached("producer fenced");
                let (epoch, previous) = (epoch.saturating_add(1), Some((session, producer.instance)));
                let owner = producer.owner.after_takeover_by(owner);
                let producer = Producer { timeout, epoch, instance, previous, owner, ..producer.clone() };
                self.sessions.take_over(session, producer, ctx.now, &mut ctx.dirty)
            }
        };
        let last_sequence = self.sessions.get(session).map_or(0, |session| session.last_sequence);
        let epoch = self.sessions.producer(name).map_or(0, |(_, producer)| producer.epoch);
        Ok(Answer::ProducerOpened { session, epoch, last_sequence })
    }

    /// The producers of the system group publish nothing. Each records that a form of the dashboard was submitted.
    fn check_has_producers(&mut self, ctx: &Context) -> Result<(), OpError> {
        if ctx.version >= 3 { Ok(()) } else { self.require_vhost().map(drop) }
    }

    fn check_producer_limits(
        &self,
        name: &ProducerName,
        owner: SessionOwner,
        ctx: &Context,
    ) -> Result<(), OpError> {
        self.check_session_limit(ctx)?;
        let max = ctx.limits.producers_max;
        refuse_if!(self.sessions.producers.sessions().len() >= max as usize, Limit::Producers { max });
        let (owned, max) = (self.sessions.usage_of(owner).producers, ctx.limits.producers_per_owner_max);
        refuse_if!(owned >= max, Limit::ProducersOfOwner { producer: name.clone(), max });
        Ok(())
    }

    /// Deletes a producer. Later operations in the producer's session are refused.
    pub(crate) fn delete_producer(
        &mut self,
        name: &ProducerName,
        user: Option<SessionOwner>,
        ctx: &mut Context,
    ) -> Reply {
        self.check_has_producers(ctx)?;
        let (session, producer) =
            self.sessions.producer(name).ok_or_else(|| OpError::ProducerNotFound(name.clone()))?;
        refuse_if!(
            user.is_some_and(|user| !producer.owner.admits(user)),
            OpError::ProducerOfAnotherUser(name.clone())
        );

        self.sessions.end(session, &mut ctx.dirty);
        Ok(Answer::Done)
    }
}
